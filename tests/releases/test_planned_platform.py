"""A platform that has run the file of 0.19.0's `migrate --plan` follows the checklist, and gets its behaviour back."""

import json
import re
import subprocess

import pytest

from devkit.plan_answers import accept_suggestions
from hostplatform.effects import Recorder, differences, tables_of
from hostplatform.planned import unplanned_platform
from installed import program
from releases.versions import CHECKOUT, execute
from runnerkit import run
from servers.cluster import ROOT

FIRST_PLANNER = "a83764ad"
CHECKLISTS = ("docs/operate/upgrades.md", "docs/reference/older-upgrades.md")
MEND = r"do \$mend\$.*"


def quoted_in_item(title):
    """Return what an item of the checklist has in backticks, by its first word."""
    text = "".join((ROOT / page).read_text(encoding="utf-8") for page in CHECKLISTS)
    [item] = re.findall(rf"(?ms)^\*\*{title}.*?(?=\n\n\*\*|\n#)", text)
    return {each.split()[0]: each for each in re.findall(r"`+(?:postgresql\n)?([^`]+)`+", item)}


def filled(statement, **blanks):
    return re.sub("|".join(blanks), lambda blank: blanks[blank[0]], statement)


def run_old_file(platform, released):
    file = accept_suggestions(released(FIRST_PLANNER).run(platform.dsn("installer"), "migrate", "--plan"))
    platform.execute("installer", file)
    return file


def upgrade(platform, how="migrate"):
    """Return what the installer has printed."""
    dsn = platform.dsn("installer")
    if how == "migrate":
        code, _, log = run(dsn, "migrate")
    else:
        source, script = ROOT / "sql/install.sql", None
        if how == "sql":
            source, script = "-", CHECKOUT.run(dsn, "migrate", "--sql")
        command = [program(platform.server, "psql"), "-Xq", "-v", "ON_ERROR_STOP=1", "-d", dsn, "-f", source]
        done = subprocess.run(command, input=script, capture_output=True, encoding="utf-8")
        code, log = done.returncode, done.stderr
    assert code == 0, log
    return log


def doctors_findings(platform):
    platform.execute(None, "drop role if exists ops; create role ops login in role mdm_monitor")
    return [each for each in json.loads(run(platform.dsn("ops"), "doctor", "--json")[1]) if each["check"] == "triggers"]


@pytest.mark.parametrize("how", ["migrate", "psql", "sql"])
def test_writes_have_their_former_effects_after_the_remedies(released, how):
    with unplanned_platform("policy", "quirks.sql") as platform:
        tables = tables_of(platform)
        expected = Recorder(platform.copy("before"), tables).effects()
        run_old_file(platform, released)
        assert differences(expected, Recorder(platform.copy("unmended"), tables).effects()) != []

        paths, times, enums = map(quoted_in_item, ("Functions whose", "Timestamps that", "Text columns that"))
        with platform.connect("installer") as conn:
            routines = [name for name, _ in conn.execute(paths["select"])]
            assert sorted(routines) == ["mdm.check_word()", "mdm.log_change()"]
            assert conn.execute(times["select"]).fetchall() == [("aa_email_log", "sent_at")]
            labels = {(table, column): rest for table, column, *rest in conn.execute(enums["select"])}
            enum, present = labels["mdm.aa_email_log", "status"]
            assert "opened" not in present
        with platform.connect("plat_app") as app, app.transaction(force_rollback=True):
            right_time = filled(times["COLUMN"], COLUMN="sent_at", ZONE="Europe/Berlin")
            inserted = app.execute(f"""insert into aa_email_log (tenant_id, recipient, subject, status)
                values (current_tenant(), 'a@example.org', 'late', 'sent')
                returning sent_at = now(), {right_time} = now()""")
            assert inserted.fetchall() == [(False, True)]
        platform.execute(
            "plat_owner",
            *(filled(paths["alter"], NAME=name) for name in routines),
            filled(times["alter"], TABLE="aa_email_log", COLUMN="sent_at"),
            *(filled(enums["alter"], TYPE=enum, VALUE=each) for each in {"bounced", "opened"} - set(present)),
        )

        statements = re.findall(MEND, upgrade(platform, how))
        findings = doctors_findings(platform)
        assert {each["found"].split()[1]: each["state"] for each in findings} == {
            "entity_before": "fail",
            "tally": "fail",
            "entity_after_update": "warn",
            "log_change_update": "warn",
        }
        assert sorted(statements) == sorted(re.search(MEND, each["remedy"])[0] for each in findings)
        platform.execute("plat_owner", *statements)
        assert doctors_findings(platform) == []
        assert differences(expected, Recorder(platform, tables).effects()) == []

        platform.execute(None, "update mdm.ddm_entity set search_vector = null")
        platform.execute("plat_app", "select mdm.request_reindex(current_tenant())")
        with platform.connect() as conn:
            facts = "select count(search_vector), sum(edits), (select count(*) from change_log) from mdm.ddm_entity"
            _, *history = conn.execute(facts).fetchone()
            code, _, log = run(platform.dsn("runner"), "--kinds", "reindex", "--drain")
            assert code == 0, log
            vectors, *history_now = conn.execute(facts).fetchone()
        assert vectors >= 20
        assert history_now == history


def test_trigger_that_a_restore_has_lost_comes_back_and_survives_the_next_one(released, tmp_path):
    def restored(database, name):
        execute(program(database.server, "pg_dump"), "-f", tmp_path / name, database.superuser_dsn)
        copy = database.copy(name, template="template0")
        execute(program(database.server, "psql"), "-Xq", "-f", tmp_path / name, copy.superuser_dsn)
        with copy.connect("installer") as conn:
            return copy, [name for (name,) in conn.execute(quoted_in_item("Such a database")["select"])]

    with unplanned_platform("policy") as platform:
        file = run_old_file(platform, released)
        platform.execute("plat_owner", "alter table mdm.ddm_entity add one int generated always as (1) stored")
        copy, triggers = restored(platform, "first")
        assert "entity_before" not in triggers

        [statement] = re.findall(r"create or replace trigger entity_before [^;]*;", file)
        copy.execute("plat_owner", re.sub(r"(?m)^when .*", "", statement))
        log = upgrade(copy)
        assert "fires these update triggers: entity_before on" in log
        copy.execute("plat_owner", *re.findall(MEND, log))
        copy, triggers = restored(copy, "second")
        assert "entity_before" in triggers
        with copy.connect("plat_app") as app:
            edited = app.execute("""update ddm_entity set attributes = '{"city": "Kiel"}' returning version""")
            assert set(edited) == {(2,)}
