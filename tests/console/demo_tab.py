"""A tab on the demo's page."""

import re

from playwright.async_api import expect

from tests.console.browser import Tab

FULL_HD = {"width": 1920, "height": 1080}
LAPTOP = {"width": 1366, "height": 768}
SMALL = {"width": 1280, "height": 720}
PHONE = {"width": 390, "height": 844}
_IN_FAULT_MENU = re.compile(r"(?:kill|pause|wipe|fill-disk|throttle|delay|heal \S+) (n\d+)")


class DemoTab(Tab):
    async def open(self):
        await self.page.set_viewport_size(FULL_HD)
        await self.page.goto(self.url)
        await self.shows("partition", ".place")

    async def do(self, *buttons):
        """Click each button, and wait until its command has ended."""
        for name in buttons:
            if fault := _IN_FAULT_MENU.match(name):
                await self.click(f"Faults of {fault[1]}")
            await self.click(name)
            await self.idle()

    async def idle(self):
        await expect(self.page.locator("[aria-disabled]")).to_have_count(0, timeout=60_000)

    async def send(self, button, node, mode="sloppy", value=""):
        """Click Get or Put for the watched key, and return the request's trace."""
        await self.page.get_by_role("combobox", name="through").select_option(node)
        await self.page.get_by_role("combobox", name="as", exact=True).select_option(mode)
        await self.idle()
        await self.page.get_by_label("Value", exact=True).fill(value)
        async with self.page.expect_response("**/page/key") as response:
            await self.do(button)
        return (await (await response.value).json())["trace"]

    async def switch(self, name, *, is_enabled):
        control = self.page.get_by_role("switch", name=name)
        await control.click()
        await self.idle()
        await expect(control).to_be_checked(checked=is_enabled)

    def row(self, node):
        return self.page.locator(f"tr:has(th .chip:text-is('{node}'))")

    def link(self, source, target):
        return self.page.get_by_role("switch", name=f"Link between {source} and {target}")
