"""The newest checklist is all that a user follows, and its queries run before the upgrade."""

import re

from releases.versions import RELEASED
from servers.cluster import ROOT


def test_queries_of_the_checklist_run_on_the_last_release(server_of, released, connect):
    checklists = (ROOT / "docs/operate/upgrades.md").read_text(encoding="utf-8").partition("\n## Checklists\n")[2]
    assert checklists
    conn = connect(dsn=server_of(released(RELEASED[-1])).dsn())
    conn.execute("set default_transaction_read_only = on")
    for query in re.findall(r"`(?:postgresql\n)?(select [^`]+)`", checklists.partition("\n## ")[0]):
        conn.execute(query)


def test_checklist_names_the_sections_of_the_changelog_that_ask_for_action():
    release = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1]
    checklist = (ROOT / "docs/operate/upgrades.md").read_text(encoding="utf-8").split("\n### To ")[1]
    sections = re.findall(r"^### (Correct your copies|Security)$", release, re.MULTILINE)
    assert [name for name in sections if f'"{name}"' not in " ".join(checklist.split())] == []
