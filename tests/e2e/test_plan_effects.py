"""The file of `jobrunner migrate --plan` changes nothing about the application's writes that it does not ask about."""

import re
from collections import Counter

import psycopg
import pytest

from devkit.plan_answers import accept_suggestions
from hostplatform.effects import Recorder, differences, tables_of
from hostplatform.planned import SHAPES, unplanned_platform
from jobrunner.schema.plan import plan
from runnerkit import run
from servers.cluster import ROOT


def install(platform):
    """Run the file as a reader would, who knows which statuses the application writes."""
    file = plan(platform.dsn("installer"))
    platform.execute("installer", accept_suggestions(file.replace("<labels>", "'delivered', 'bounced', 'opened'")))
    return file


@pytest.mark.parametrize("quirks", [["quirks.sql"], []], ids=["with_quirks", "plain"])
@pytest.mark.parametrize("name", SHAPES)
def test_writes_of_the_application_have_the_same_effects_before_and_after_the_file(name, quirks):
    with unplanned_platform(name, *quirks) as platform:
        tables = tables_of(platform)
        before = Recorder(platform.copy("before"), tables)
        install(platform)
        after = Recorder(platform, tables)
        assert differences(before.stored, after.stored) == []

        builds = ("--kinds", "index_sync,gin_backfill", "--drain")
        code, _, log = run(platform.dsn("runner"), *builds, JOBRUNNER_DDL_DSN=platform.dsn("indexer"))
        assert code == 0, log
        expected = before.effects()
        # Otherwise a mistake in the writes would leave nothing to compare.
        refused = [write for write, effects in expected.items() if any(it.startswith("refused") for it in effects)]
        assert len(refused) == (2 if quirks else 3), refused
        assert not {"UPDATE 0", "DELETE 0"} & {each for effects in expected.values() for each in effects}
        found = differences(expected, after.effects())
        assert not found, "\n".join(found)
        code, out, _ = run(platform.dsn("installer"), "doctor")
        assert code == 0, out


def test_platform_with_policies_needs_at_most_twelve_statements_by_hand():
    with unplanned_platform("policy") as platform:
        file = install(platform)
    # Each statement inside a block counts. The lines that are only deleted do not.
    uncommented = Counter(accept_suggestions(file).splitlines()) - Counter(file.splitlines())
    statements = [line for line in uncommented.elements() if line.endswith(";")]
    assert "<labels>" not in file
    assert 3 < len([*statements, "the installer", "the runner's password", "the indexer's password"]) <= 12


def test_second_login_writes_entities_once_it_has_the_role_that_the_manual_names():
    page = (ROOT / "docs/operate/troubleshooting.md").read_text(encoding="utf-8")
    [(message, role)] = re.findall(r"`(permission denied for function _search_vector)` \| Grant `(\w+)`", page)
    with unplanned_platform("policy") as platform:
        install(platform)
        platform.execute(None, "create role second login")
        platform.execute(
            "plat_owner", "grant usage on schema mdm to second; grant all on all tables in schema mdm to second"
        )
        with psycopg.connect(platform.dsn("second"), options=platform.shape.settings, autocommit=True) as second:
            edit = """update mdm.ddm_entity set attributes = '{"city": "Kiel"}' returning search_vector, version"""
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match=message):
                second.execute(edit)
            platform.execute("installer", f"grant {role} to second")
            assert set(second.execute(edit)) == {("'kiel':1", 2)}
