"""The SQL and the commands of the guide for an existing platform, taken from its pages."""

import re
from dataclasses import replace

import pytest

from doclogins import INSTALLER
from docpages import blocks
from jobrunner import schema
from jobrunner.errors import SchemaError
from servers.cluster import ROOT

PAGES = ROOT / "docs/built-in-jobs"


def sections(page, *headings):
    """Return the blocks under these headings."""
    lines = page.read_text(encoding="utf-8").splitlines()
    found = {}
    for block in blocks(page):
        heading = next(line for line in reversed(lines[: block.line]) if line.startswith("#"))
        found.setdefault(heading.lstrip("# "), []).append(block)
    return [block for heading in headings for block in found[heading]]


def guide(*headings):
    return sections(PAGES / "platform-tables.md", *headings)


def recipes(*headings):
    return sections(PAGES / "platform-recipes.md", *headings)


def search_vectors():
    """Return the manual's vector function and its registration, each in the file that the guide names."""
    [block] = sections(PAGES / "reindexing.md", "Use your own search vectors")
    create, register = block.text.replace("public.", "mdm.").split("\n\n")
    return [replace(block, lines=("-- prepare.sql", create)), replace(block, lines=("-- connect.sql", register))]


def upload_grants():
    [block] = sections(PAGES / "imports.md", "Privileges")
    return replace(block, lines=("-- connect.sql", block.text.replace("shop", "platform_app")))


ROLES = guide("Create the roles")
CHECK, MIGRATE = guide("Remove the obstacles, and install")
SWITCH = guide("Switch production")[0].lines
[PREPARE] = re.findall(r"`(psql .* prepare\.sql)`", (PAGES / "platform-tables.md").read_text(encoding="utf-8"))
# For a platform that has copied these functions from an earlier guide.
DROP_OWN_FEED = "drop function if exists mdm.feed_outbox(), mdm.report_dispatch() cascade;\n"
ADOPTION = [
    upload_grants(),
    *(
        block
        for block in blocks(PAGES / "platform-tables.md")
        if block.lines[0] in {"-- prepare.sql", "-- aside.sql", "-- connect.sql"}
    ),
]


class Files:
    """The files that a reader collects. A block's first line names its file."""

    def __init__(self, steps):
        self.texts = {}
        for block in steps:
            if block.language == "sql":
                name = block.lines[0].removeprefix("-- ")
                assert name.endswith(".sql"), f"line {block.line} names no file"
                self.texts[name] = self.texts.get(name, "") + block.text

    def replace(self, name, old, new):
        assert old in self.texts[name]
        self.texts[name] = self.texts[name].replace(old, new)

    def leave_out(self, name, pattern):
        """Remove the statements that match. They must contain no semicolon."""
        self.texts[name], count = re.subn(rf"(?m)^(?=[a-z])[^;]*?(?:{pattern})[^;]*;\n", "", self.texts[name])
        assert count

    def write(self, platform):
        for name, text in self.texts.items():
            (platform.folder / name).write_text(text, encoding="utf-8")

    def rehearse(self, platform):
        """Follow the guide from top to bottom, and add the SQL of the report to prepare.sql."""
        self.write(platform)
        platform.shell(PREPARE)
        if "aside.sql" in self.texts:
            platform.shell(SWITCH[0])
        platform.follow([CHECK])
        self.texts["prepare.sql"] += remove_obstacles(platform)
        platform.follow([MIGRATE])
        self.write(platform)
        platform.shell(SWITCH[2])


def statements_of(report):
    return re.findall(r"^  (\w.*;)$", str(report), re.MULTILINE)


def remove_obstacles(platform):
    """Run the SQL of the report, and return it."""
    with pytest.raises(SchemaError) as raised:
        schema.check(platform.dsn(INSTALLER))
    text = "\n".join(["reset lock_timeout;", *statements_of(raised.value)])
    platform.psql("platform", text)
    return text


def go_back(platform, files, *, is_installed=True):
    """Follow the way back, and check that it deletes no row of the platform or of a stand-in."""
    before = {oid: len(each) for oid, each in platform.contents().items() if each}
    if is_installed:
        platform.psql(INSTALLER, files.texts["hand-back.sql"], "--single-transaction")
        platform.follow([block for block in guide("Go back") if block.language == "console"])
    platform.psql(INSTALLER, files.texts["restore.sql"], "--single-transaction")
    after = platform.contents()
    assert [oid for oid, count in before.items() if len(after.get(oid, ())) < count] == []
