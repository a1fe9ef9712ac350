"""Each installer adds the optional audit actions if it may, and otherwise does without them."""

import psycopg
import pytest

from factories.jobs import value
from installed import hand_to_plain_owner, try_install
from jobrunner import schema

LABELS = """
    select array(
      select enumlabel::text from pg_enum
      where enumtypid = 'mdm.audit_action'::regtype and enumlabel in ('attachment_scanned', 'email_suppressed')
      order by 1)
"""


def upgrade(server, dsn, how, caplog):
    """Return the installer's warnings."""
    if how == "psql":
        code, errors = try_install(server, dsn)
        assert code == 0, errors
        return errors
    if how == "migrate":
        caplog.clear()
        schema.migrate(dsn)
        return caplog.text
    warnings = []
    with psycopg.connect(dsn, autocommit=True) as conn:
        conn.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        conn.execute(schema.plain_sql().encode())
    return "\n".join(warnings)


@pytest.mark.parametrize("how", ["migrate", *(pytest.param(how, marks=pytest.mark.release) for how in ("psql", "sql"))])
def test_missing_label_is_added_once_the_installer_may(own_server, how, caplog):
    admin_dsn = own_server.dsn()
    dsn = hand_to_plain_owner(admin_dsn, attributes="createrole")
    upgrade(own_server, dsn, how, caplog)
    with psycopg.connect(admin_dsn, autocommit=True) as admin:
        assert value(admin, LABELS) == ["attachment_scanned", "email_suppressed"]
        admin.execute("create role acme; alter type mdm.audit_action owner to acme")
        admin.execute("alter type mdm.audit_action rename value 'email_suppressed' to 'login'")
        assert "email_suppressed" in upgrade(own_server, dsn, how, caplog)
        assert value(admin, LABELS) == ["attachment_scanned"]

        admin.execute("alter type mdm.audit_action owner to mdm_platform")
        assert "email_suppressed" not in upgrade(own_server, dsn, how, caplog)
        assert value(admin, LABELS) == ["attachment_scanned", "email_suppressed"]
