"""Doing what an error about a column advises erases no stored value."""

import re
import shlex

import pytest

import incli
from factories.cities import CLEAN, imported, register_cities, stored
from factories.jobs import claim_one
from handlers.context import run
from jobrunner.kinds.bulk_import.handler import bulk_import


@pytest.fixture
def command(conn, dsn, tmp_path):
    register_cities(conn)
    imported(conn, CLEAN.encode())

    def run_import(text, *flags):
        (tmp_path / "in.csv").write_text(text)
        file = str(tmp_path / "in.csv")
        return incli.run(dsn, "import", file, "--tenant", "Acme", "--type", "city", "--key", "code", *flags)

    return run_import


@pytest.mark.parametrize(
    ("text", "choices"),
    [
        (CLEAN.replace("area_km2", "Surface"), 3),
        (CLEAN.replace("area_km2", ""), 1),
        ("code,name,founded,capital,\n01067,Dresden,,,1328.5\n80331,Munich,,,\n", 1),
    ],
    ids=["renamed", "without a header", "without a header, at the end"],
)
def test_no_advised_option_erases_the_attribute_of_a_column(conn, command, text, choices):
    before = stored(conn, "area_km2")
    code, out, err = command(text, "--dry-run")
    advised = re.findall(r"--(?:rename COLUMN=ATTRIBUTE|ignore COLUMN|ignore-unknown)", out + err)
    assert code != 0
    assert len(set(advised)) == choices
    for options in set(advised):
        flags = shlex.split(options.replace("COLUMN", "Surface").replace("ATTRIBUTE", "area_km2"))
        assert command(text, *flags)[0] == 0
        run(bulk_import, conn, claim_one(conn, "bulk_import"))
        assert stored(conn, "area_km2") == before
    assert before["01067"] == "1328.5"
