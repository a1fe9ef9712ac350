"""find_tenant: people name a tenant by its name or id, and find their own only."""

from collections.abc import Callable

from factories.jobs import Connection, make_tenant, refused, value


def test_find_tenant_by_name_and_id(conn: Connection) -> None:
    acme = make_tenant(conn, "Acme")
    make_tenant(conn, "acme")
    for text in ("Acme", str(acme), str(acme).upper()):
        assert value(conn, "select mdm.find_tenant(%s)", text) == acme


def test_find_tenant_refuses_what_is_none_or_several(conn: Connection) -> None:
    twins = sorted(str(make_tenant(conn, "Twin")) for _ in range(2))
    with refused("MJ005", match="several") as raised:
        conn.execute("select mdm.find_tenant('Twin')")
    assert ", ".join(twins) in str(raised.value.diag.message_hint)
    for text in ("Globex", "", None, "00000000-0000-0000-0000-000000000000"):
        with refused("MJ005", match="no tenant"):
            conn.execute("select mdm.find_tenant(%s)", (text,))


def test_find_tenant_of_a_bound_login_is_its_own(conn: Connection, connect: Callable[..., Connection]) -> None:
    ours, theirs = make_tenant(conn, "Ours"), make_tenant(conn, "Theirs")
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_monitor') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (ours,),
    )
    monitor = connect(role="mdm_monitor")
    assert value(monitor, "select mdm.find_tenant('Ours')") == ours
    for text in ("Theirs", str(theirs)):
        with refused("MJ005", match="no tenant"):
            monitor.execute("select mdm.find_tenant(%s)", (text,))


def test_name_chosen_at_sign_up_cannot_hide_the_id_of_another_tenant(conn: Connection) -> None:
    acme = make_tenant(conn, "Acme")
    make_tenant(conn, str(acme))
    assert value(conn, "select mdm.find_tenant(%s)", str(acme)) == acme
