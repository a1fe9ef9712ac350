"""A dashboard that serves in a thread of this process, and a client that behaves as a browser does."""

import re
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from html import unescape
from typing import Any
from urllib.parse import urlencode

import httpx
import uvicorn

from jobrunner.web.app import Dashboard
from jobrunner.web.logins import Logins
from runnerkit import eventually

ADMIN, MONITOR, PRODUCER = "test_mdm_admin", "test_mdm_monitor", "test_mdm_producer"
PASSWORD = "open sesame"
PAGES = ("/", "/jobs", "/dead", "/kinds", "/kinds/reindex", "/tenants", "/schedules", "/runners", "/webhooks")
_clients: list[httpx.Client] = []


class Browser:
    """Follows links and sends forms; keeps its cookies."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.client = httpx.Client(base_url=address, timeout=30, verify=False)  # plain HTTP: skip loading CAs
        _clients.append(self.client)  # closed with the dashboard

    def get(self, path: str, **headers: str) -> httpx.Response:
        """Open a page."""
        return self.client.get(path, headers={"sec-fetch-site": "same-origin", **headers})

    def text(self, path: str) -> str:
        """The text of a page that has to be there, without its tags."""
        answer = self.get(path)
        assert answer.status_code == 200, answer.text
        return " ".join(unescape(re.sub(r"<[^>]*>", " ", answer.text)).split())

    def post(self, path: str, **fields: Any) -> httpx.Response:
        """Send a form of one of our pages. For an action, open its confirmation first, unless `form_id` is given."""
        if "/act/" in path and "form_id" not in fields:
            query = {name: text for name, text in fields.items() if name not in ("value", "reason")}
            fields = self.form(f"{path}?{urlencode(query, doseq=True)}") | fields
        headers = {"origin": self.address, "sec-fetch-site": "same-origin"}
        return self.client.post(path, data=fields, headers=headers)

    def form(self, path: str) -> dict[str, str]:
        """Open a confirmation, and return the hidden fields of its form."""
        return hidden_fields(self.get(path).text)

    def log_in(self, user: str, password: str = PASSWORD) -> Browser:
        """Log in; it has to succeed."""
        answer = self.post("/login", user=user, password=password, back="/")
        assert answer.status_code == 303, answer.text
        return self


def hidden_fields(page: str) -> dict[str, str]:
    found = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.partition("<main")[2])
    return {name: unescape(text) for name, text in found}


def href(browser: Browser, path: str, label: str) -> str:
    [target] = re.findall(rf'href="([^"]*)">{label}<', browser.get(path).text)
    return unescape(target)


def listed(browser: Browser, path: str) -> list[int]:
    return [int(job_id) for job_id in re.findall(r'<tr id="job-(\d+)"', browser.get(path).text)]


def confirm(browser: Browser, path: str) -> str:
    """Submit the form of a confirmation page and return the text of the page that follows."""
    response = browser.post(path.partition("?")[0], **browser.form(path))
    assert response.status_code == 303, response.text
    return browser.text(response.headers["location"])


def close_browsers() -> None:
    """Close their connections, which a server would wait for."""
    while _clients:
        _clients.pop().close()


@contextmanager
def serving(dsn: str, *, changes: bool = False, root: str = "", **options: Any) -> Iterator[str]:
    """Serve a dashboard for the time of a with block; gives its address."""
    with hosting(lambda address: Dashboard(Logins(dsn, **options), [address], changes=changes, root=root).app) as found:
        yield found


@contextmanager
def hosting(make_app: Callable[[str], Any]) -> Iterator[str]:
    """Serve the ASGI application that is made for an address; gives that address."""
    with socket.socket(proto=socket.IPPROTO_TCP) as listener:  # only where it is named, asyncio sends answers at once
        listener.bind(("127.0.0.1", 0))
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = uvicorn.Server(uvicorn.Config(make_app(address), log_level="warning", access_log=False, ws="none"))
        thread = threading.Thread(target=server.run, kwargs={"sockets": [listener]})
        thread.start()
        try:
            eventually(lambda: server.started)
            yield address
        finally:
            close_browsers()
            server.should_exit = True
            thread.join(30)
