"""A column's name can be pasted from a message into an option."""

import re
import shlex

import pytest

import incli
from factories.cities import register_cities, workbook

NAMES = ["Price\n(net)", 'Owner\'s "own" $HOME', "Net\xa0price\u200e", "a\\b\tc", "A long question? " * 10 + "Yes"]


@pytest.fixture
def command(conn, dsn, tmp_path):
    register_cities(conn)

    def dry_run(rows, options="--key code"):
        path = tmp_path / "in.xlsx"
        path.write_bytes(workbook(one=rows))
        flags = shlex.split(f"--tenant Acme --type city --dry-run {options}")
        code, _, err = incli.run(dsn, "import", str(path), *flags)
        return code, err

    return dry_run


@pytest.mark.parametrize("name", NAMES, ids=range(len(NAMES)))
def test_name_in_a_message_works_in_each_option(command, name):
    rows = [[name, "code", "name"], [7, "a", "A"]]  # the 7 has the format 00000
    [pasted] = re.findall("no attribute matches column (.*): the type has", command(rows)[1])
    assert command(rows, f"--key code --ignore {pasted}")[0] == 0
    assert command(rows, f"--key code --rename {pasted}=area_km2")[0] == 0

    code, err = command(rows, f"--key {pasted}")
    assert code == 0
    [advice] = re.findall("to store plain numbers, pass (.*)", err)
    assert "note" not in command(rows, f"--key {pasted} {advice}")[1]


def test_advice_for_a_repeated_column_can_be_pasted(command):
    rows = [["code", "name", "Area\nkm2", "Area\nkm2"], ["a", "A", 1, 2]]
    [advice] = re.findall("if that is right, pass (.*), and", command(rows, "--key code --ignore-unknown")[1])
    assert command(rows, f"--key code {advice}")[0] == 0
