"""The system's Chromium, and a tab that notes errors and requests."""

import re
import shutil
from contextlib import asynccontextmanager

from playwright.async_api import async_playwright, expect

WIDE = {"width": 1440, "height": 900}
WAIT_MS = 20_000
_PENDING = re.compile("Connecting to|Loading…")
_TTL = re.compile(r"(?<=ttl_s=)[1-9][\d.]*")
expect.set_options(timeout=WAIT_MS)


@asynccontextmanager
async def chromium(*extra_flags):
    path = shutil.which("chromium") or shutil.which("chromium-browser")
    assert path, "the console's tests need `chromium` on PATH (Debian: apt-get install chromium)"
    async with async_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", *extra_flags]
        async with await playwright.chromium.launch(executable_path=path, args=flags) as browser:
            yield browser


class Tab:
    """A page of a node.

    Attributes:
        errors: what the browser logged as an error, and uncaught exceptions.
        excused: parts of errors that the test causes on purpose.
        requests: all that the page sent.
    """

    def __init__(self, page, url):
        self.page, self.url = page, url
        self.errors, self.excused, self.requests = [], [], []
        self.dialog = page.get_by_role("dialog")
        page.set_default_timeout(WAIT_MS)
        self._listeners = {
            "console": lambda message: message.type == "error" and self.errors.append(message.text),
            "pageerror": lambda error: self.errors.append(error.stack),
            "request": lambda request: self.requests.append(request),
        }
        for event, listener in self._listeners.items():
            page.on(event, listener)

    async def leave(self):
        """Make the page as new."""
        for event, listener in self._listeners.items():
            self.page.remove_listener(event, listener)
        await self.page.goto("about:blank")
        await self.page.unroute_all(behavior="ignoreErrors")
        await self.page.emulate_media(color_scheme="light")
        await self.page.set_viewport_size(WIDE)

    async def open(self, view):
        """Go to a view, and wait until it has all its answers."""
        await self.page.goto(f"{self.url}/console#{view}")
        await self.shows(view.partition("/")[0].title(), "nav [aria-current]")
        await expect(self.page.locator("main")).not_to_contain_text(_PENDING)

    async def shows(self, text, selector="main", **how):
        await expect(self.page.locator(selector)).to_contain_text(text, **how)

    async def click(self, name):
        await self.page.get_by_role("button", name=name, exact=True).click()

    async def confirm(self, name):
        """Agree to the dialog, and check that it showed the request that is sent."""
        shown = await self.dialog.locator("pre").first.inner_text()
        async with self.page.expect_request(lambda request: request.method != "GET") as waiting:
            await self.click(name)
        sent = await waiting.value
        first, *headers = shown.partition("\n\n")[0].splitlines()
        line = f"{sent.method} {sent.url.removeprefix(self.url)}"
        assert _TTL.sub("", first) == _TTL.sub("", line)
        for shown_s, sent_s in zip(_TTL.findall(first), _TTL.findall(line), strict=True):
            assert -1 <= float(shown_s) - float(sent_s) <= WAIT_MS / 1000  # it counts down
        for header, _, text in (line.partition(": ") for line in headers):
            assert text in sent.headers[header.lower()]
        await expect(self.dialog).to_be_hidden()

    async def can(self, path, answer, status=200):
        """Answer a path in place of the node."""
        await self.page.route(f"**{path}", lambda route: route.fulfill(json=answer, status=status))
