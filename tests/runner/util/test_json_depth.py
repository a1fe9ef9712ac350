"""JSON from outside that is nested too deeply is refused on every version of Python."""

import json

import pytest

from jobrunner.admin.display_json import load_for_display
from jobrunner.admin.formatting import signal_value
from jobrunner.cli.payloads import read_payload, read_payloads
from jobrunner.errors import UsageError
from jobrunner.util.json_depth import MAX_DEPTH, check_depth


def nested(depth):
    return '{"a": ' + "[" * (depth - 1) + "]" * (depth - 1) + "}"


def test_only_nesting_counts():
    check_depth(nested(MAX_DEPTH))
    check_depth(json.dumps([{"a": []}] * MAX_DEPTH))
    check_depth(json.dumps(["\\", '"' + "[{" * MAX_DEPTH]))
    with pytest.raises(RecursionError):
        check_depth(nested(MAX_DEPTH + 1))
    with pytest.raises(RecursionError):
        check_depth(f'["\\\\", "{"]" * MAX_DEPTH}", {nested(MAX_DEPTH)}]')


def test_deep_payloads_and_signals_are_refused(tmp_path):
    deep = nested(MAX_DEPTH + 1)
    (tmp_path / "payloads").write_text(f"{{}}\n{deep}\n")
    for read, given in ((read_payload, deep), (read_payloads, str(tmp_path / "payloads")), (signal_value, deep)):
        with pytest.raises(UsageError, match="nested too deeply"):
            read(given)


def test_deep_value_is_shown_as_truncated_text():
    assert load_for_display(nested(MAX_DEPTH)).endswith("(truncated)")
    assert load_for_display(nested(500)) == json.loads(nested(500))
