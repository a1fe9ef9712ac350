"""People at the dashboard in a real browser, who notice what is wrong with a page."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from axe_playwright_python.base import AXE_SCRIPT
from playwright.sync_api import Browser, ConsoleMessage, Page, sync_playwright

from browser import PASSWORD
from servers.cluster import missing

FOCUSED = """() => {
  const at = document.activeElement;
  return at.matches(':focus-visible') ? (at.labels?.[0] ?? at).innerText.trim() || at.ariaLabel || '' : '';
}"""
AXE = """async () => {
  const alike = ['tr:nth-child(n+4)', 'svg g'];
  const found = await axe.run({exclude: alike});
  return found.violations.flatMap(broken => broken.nodes.map(node => `${broken.id}: ${node.target}`));
}"""
WIDER = "() => document.documentElement.scrollWidth > innerWidth"


@contextmanager
def chromium(*arguments: str) -> Iterator[Browser]:
    """Debian's browser. The headless shell has the same engine, and spends no time on a window of its own."""
    binary = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    if binary is None:
        missing("chromium", "there is no program of this name")
    root = [] if os.geteuid() else ["--no-sandbox"]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=binary, args=[*root, *arguments])
        yield browser
        browser.close()


class Person:
    """Somebody with a window of their own, and a keyboard."""

    def __init__(self, browser: Browser, address: str, **looks: Any) -> None:
        self.page: Page = browser.new_context(base_url=address, **looks).new_page()
        self.complaints: list[str] = []
        self.page.on("pageerror", lambda error: self.complaints.append(str(error)))
        self.page.on("console", self._hear)

    def _hear(self, message: ConsoleMessage) -> None:
        # a page that is answered with 401 is a page all the same
        if message.type in ("error", "warning") and "status of" not in message.text:
            self.complaints.append(message.text)

    def log_in(self, user: str) -> Person:
        """Log in, by the keyboard: the cursor is where it is needed."""
        self.page.goto("/")
        self.write(user)
        self.page.keyboard.press("Tab")
        self.submit(PASSWORD)
        self.page.wait_for_selector("header")
        return self

    def write(self, text: str) -> None:
        """Type; a new page takes a moment to put the cursor where it belongs."""
        self.page.wait_for_selector(":is(input, textarea):focus")
        self.page.keyboard.type(text)

    def submit(self, text: str) -> None:
        """Type, press Enter, and wait for the next page. Until it has loaded, the action may not have happened."""
        self.write(text)
        with self.page.expect_navigation():
            self.page.keyboard.press("Enter")

    def press(self, name: str) -> None:
        """Go on to the next link, button or field of this name, where the focus can be seen, and press Enter."""
        for _ in range(100):
            self.page.keyboard.press("Tab")
            if self.page.evaluate(FOCUSED).startswith(name):
                leads = self.page.evaluate("document.activeElement.matches('a, button')")
                with self.page.expect_navigation() if leads else nullcontext():
                    self.page.keyboard.press("Enter")
                return
        raise AssertionError(f"the keyboard does not come to {name!r} on {self.page.url}")

    def reads(self, text: str) -> None:
        """Wait until the page says this."""
        self.page.wait_for_function("text => document.body.innerText.includes(text)", arg=text)

    def findings(self) -> list[str]:
        """What axe has against the page, whether it is wider than the window, and the complaints of the browser."""
        self.page.evaluate(AXE_SCRIPT)
        wider = [f"wider than {self.page.viewport_size}"] if self.page.evaluate(WIDER) else []
        found = [*self.page.evaluate(AXE), *wider, *self.complaints]
        self.complaints.clear()
        return found
