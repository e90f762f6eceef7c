"""Takes pictures of the demo's page, large and light, small and dark, to look at after a change.

    python -m tests.console.demo_pictures DIRECTORY [--nodes 5] [--seconds 30]

`docs/images/demo.png` is `5-split-1920.png`.
"""

import argparse
import asyncio
import tempfile
from pathlib import Path

from chaos.demo.server import start_demo
from chaos.faults.fault import Fault
from tests.console.browser import chromium
from tests.console.demo_tab import FULL_HD, SMALL, DemoTab
from tests.support.processes import free_base_port


async def main(directory, data, nodes, scene_s):
    base_port = free_base_port(nodes)
    async with start_demo(data, nodes=nodes, base_port=base_port) as demo, chromium() as browser:
        tab = DemoTab(await browser.new_page(), demo.url)

        async def take(scene, after_s):
            await asyncio.sleep(after_s)
            for size, scheme in ((FULL_HD, "light"), (SMALL, "dark")):
                await tab.page.emulate_media(color_scheme=scheme)
                await tab.page.set_viewport_size(size)
                await tab.page.screenshot(path=directory / f"{nodes}-{scene}-{size['width']}.png")

        await tab.open()
        await take("healthy", scene_s)
        await tab.do("Start the tour", "Split the network", "Gossip a change")
        await tab.do("Add milk", "Add tea", "Read strictly")
        await take("split", scene_s)
        await tab.click("Heal the network")
        await tab.page.locator(".traveller .hints").first.wait_for()
        await take("healing", 0.3)
        await tab.do("Read the cart")
        await take("siblings", 3)
        await tab.do("Merge the siblings", "Try a sign-up", "Sign up twice")
        await take("two-winners", 2)
        await tab.do("Sign up consistently")
        await take("one-winner", 2)
        await tab.do("Heal and try again", "End the tour", "wipe n2", "fill-disk n4")
        await demo.cluster.inject(Fault.parse("cut n1 n3 --one-way"))
        await take("down", scene_s / 3)
        assert tab.errors == [], tab.errors


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=30)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(asked.directory, Path(temporary) / "data", asked.nodes, asked.seconds))
