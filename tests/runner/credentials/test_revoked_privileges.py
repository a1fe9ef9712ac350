"""A runner that may claim jobs but not finish them slows its claims."""

import pytest

from factories.jobs import enqueue, enqueue_many, value
from rotation import ending
from runnerkit import eventually, said, serving

pytestmark = pytest.mark.slow

COMPLETIONS = "select string_agg(oid::regprocedure::text, ', ') from pg_proc where starts_with(proname, 'finish_job')"


def write(job, ctx):
    ctx.write("select 1")


def connection(job, ctx):
    ctx.connection()


def chunk(job, ctx):
    with ctx.chunk() as last:
        last.finish()


@pytest.mark.parametrize("handler", [write, connection, chunk])
def test_claims_are_slow_until_the_privilege_is_back(admin, login, lines, handler):
    privilege = f"execute on function {value(admin, COMPLETIONS)}"
    with serving(login.dsn, {"connects": handler}, concurrency=4) as served:
        admin.execute(f"revoke {privilege} from mdm_worker")
        try:
            enqueue_many(admin, "connects", 3)
            [line] = eventually(lambda: said(lines, "claims_stopped"))
            assert "permission denied for function finish_job" in line["error"]
            assert not served.pool.ready
        finally:
            admin.execute(f"grant {privilege} to mdm_worker")
        assert ending(admin, enqueue(admin, "connects")) == "done"
        eventually(lambda: said(lines, "claims_resumed") and served.pool.ready)
