"""A reader with an empty database, and nothing but what the pages say, reaches the effect of every built-in job."""

import re
from contextlib import closing

import pytest

from doclogins import reader_logins
from docpages import Session, blocks, pages
from docservices import Services
from servers.cluster import ROOT

FOLDER = ROOT / "docs/built-in-jobs"
GUIDES = (
    "email", "email-support", "imports", "search", "reindexing", "webhooks", "virus-scans", "index-builds",
    "../reference/built-in-jobs",
)  # fmt: skip
NEEDS = re.compile(r"You need the built-in jobs, which `(.+?)` installs.*? \[the logins? .+?\]\((.+?)#(.+?)\)")


class Reader:
    """Follows pages in one database. Its only login at first is that database's owner."""

    def __init__(self, services, folder):
        self.services = services
        self._page = folder / "page.md"
        self._has_logins = False

    def follow(self, path):
        for block in blocks(path):
            if not block.needs_cron:
                self.services.run(block)

    def follow_guide(self, name):
        path = FOLDER / f"{name}.md"
        [(install, page, anchor)] = NEEDS.findall(" ".join(path.read_text(encoding="utf-8").split()))
        if not self._has_logins:
            logins = section(path.parent / page, anchor)
            self._page.write_text(f"<!-- as installer -->\n```console\n$ {install}\n```\n{logins}", encoding="utf-8")
            self.follow(self._page)
            self._has_logins = True
        self.follow(path)


def section(path, anchor):
    [text] = [
        text
        for text in path.read_text(encoding="utf-8").split("\n## ")
        if text.partition("\n")[0].lower().replace(" ", "-") == anchor
    ]
    return text


@pytest.fixture
def reader(own_server, tmp_path):
    logins = reader_logins(own_server)
    with (
        closing(Session(logins, own_server.bin, tmp_path)) as session,
        Services(session, logins.uri, tmp_path) as services,
    ):
        yield Reader(services, tmp_path)


@pytest.mark.parametrize(
    "guides",
    [pytest.param(GUIDES, id="forwards"), pytest.param(GUIDES[::-1], id="backwards", marks=pytest.mark.release)],
)
def test_readme_and_then_every_guide_work_in_one_database(reader, guides):
    reader.follow(ROOT / "README.md")
    for name in guides:
        reader.follow_guide(name)

    # The pages themselves show the effects in the database.
    assert "Welcome" in [mail["Subject"] for mail in reader.services.box.mails]
    assert [hook.body["data"] for hook in reader.services.consumer.received] == [{"name": "Acme GmbH"}]


@pytest.mark.release  # test_pages.py runs each guide in a database that has the built-in jobs
@pytest.mark.parametrize("name", GUIDES)
def test_guide_works_in_an_empty_database(reader, name):
    reader.follow_guide(name)


@pytest.mark.quick
def test_pages_give_the_tenant_acme_one_id():
    """find_tenant refuses a name that two tenants have."""
    manual = "".join(path.read_text(encoding="utf-8") for path in pages())
    assert set(re.findall(r"create_tenant\((\S+), 'Acme'\)", manual)) == {"'11111111-1111-1111-1111-111111111111'"}
