"""Takes screenshots of the demo page, to inspect after a change and to illustrate the manual.

    python -m tests.console.demo_pictures DIRECTORY [--nodes 5] [--seconds 30]
    python -m tests.console.demo_pictures DIRECTORY --diagrams

The first command captures the tour. `docs/images/demo.png` is its `5-split-1920.png`. The second
captures the sequence diagrams. Copy its `sequence-*.png` files to `docs/images/`.
"""

import argparse
import asyncio
import tempfile
from pathlib import Path

from chaos.demo.server import start_demo
from chaos.faults.fault import Fault
from tests.console.browser import chromium
from tests.console.demo_scenes import SCENES
from tests.console.demo_tab import FULL_HD, LAPTOP, DemoTab
from tests.support.processes import free_base_port


async def capture_diagrams(directory, data):
    async with start_demo(data, base_port=free_base_port(5)) as demo, chromium() as browser:
        page = await browser.new_page(device_scale_factor=1.5, reduced_motion="reduce")
        tab = DemoTab(page, demo.url)
        await tab.open()
        await page.set_viewport_size(LAPTOP)
        for scene in SCENES:
            await scene(tab, demo.cluster)
            name = scene.__name__.replace("_", "-")
            for scheme in ("dark", "light"):
                await page.emulate_media(color_scheme=scheme)
                await page.screenshot(path=directory / f"page-{name}-{scheme}.png", scale="css")
            box = await page.locator(".diagram").bounding_box()
            last_row = await page.locator(".step").last.bounding_box()
            box["height"] = last_row["y"] + last_row["height"] + 6 - box["y"]
            box |= {"x": box["x"] - 4, "y": box["y"] - 4, "width": box["width"] + 8}
            await page.screenshot(path=directory / f"sequence-{name}.png", clip=box)
            await tab.do("Heal")
        assert tab.errors == [], tab.errors


async def capture_tour(directory, data, nodes, scene_s):
    base_port = free_base_port(nodes)
    async with start_demo(data, nodes=nodes, base_port=base_port) as demo, chromium() as browser:
        tab = DemoTab(await browser.new_page(), demo.url)

        async def take(scene, after_s):
            await asyncio.sleep(after_s)
            for size, scheme in ((FULL_HD, "light"), (LAPTOP, "dark")):
                await tab.page.emulate_media(color_scheme=scheme)
                await tab.page.set_viewport_size(size)
                await tab.page.screenshot(path=directory / f"{nodes}-{scene}-{size['width']}.png")

        await tab.open()
        await take("healthy", scene_s)
        await tab.do("Start the tour", "Add jam", "Split the network", "Watch gossip")
        await take("gossip", 2)
        await tab.do("Add milk", "Add tea")
        await take("sloppy-write", 2)
        await tab.do("Read strictly", "Ring")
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
        await tab.click("Previous request")
        await take("one-winner-previous", 2)
        await tab.do("Heal and try again", "End the tour", "wipe n2", "fill-disk n4")
        await demo.cluster.inject(Fault.parse("cut n1 n3 --one-way"))
        await take("down", scene_s / 3)
        assert tab.errors == [], tab.errors


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--diagrams", action="store_true")
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        data = Path(temporary) / "data"
        if asked.diagrams:
            asyncio.run(capture_diagrams(asked.directory, data))
        else:
            asyncio.run(capture_tour(asked.directory, data, asked.nodes, asked.seconds))
