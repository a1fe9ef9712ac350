"""An error that a driver causes by encoding JSON text again names that cause."""

import pytest

from factories.jobs import KIND, call, make_job, refused

CALLS = [
    "select mdm.enqueue_job(%(kind)s, {})",
    "select mdm.enqueue_jobs({})",
    "select mdm.enqueue_jobs(jsonb_build_array(jsonb_build_object('job_kind', %(kind)s::text, 'payload', {})))",
    "select mdm.wait_for_jobs(%(id)s, %(lease_no)s, 'w', {})",
    "select mdm.put_signal('s', '1', {})",
    "select mdm.stop_jobs({})",
    "select mdm.set_job_kind(%(kind)s, {})",
    "select mdm.alter_schedule('s', {})",
    "call mdm.heartbeat('w', array[%(kind)s], p_options => {})",
]


@pytest.mark.parametrize("statement", CALLS)
@pytest.mark.parametrize(("text", "is_json"), [('{"a": 1}', True), (" [1]", True), ("Ada", False)])
def test_hint_names_double_encoding(conn, statement, text, is_json):
    call(conn, "set_schedule", name="s", cron="1 hour", job_kind=KIND)
    arguments = {**make_job(conn, "running"), "kind": KIND, "text": text}
    with refused("MJ005") as raised:
        conn.execute(statement.format("to_jsonb(%(text)s::text)"), arguments)
    assert ("encoded twice" in raised.value.diag.message_hint) is is_json
