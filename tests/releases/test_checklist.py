"""The queries of the newest checklist run before the upgrade, and so must fit the last release's schema."""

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
