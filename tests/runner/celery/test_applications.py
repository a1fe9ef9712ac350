"""Several Celery applications in one database."""

import logging
import re
from contextlib import ExitStack

import pytest
from celery import Celery
from celery.schedules import crontab
from psycopg.conninfo import make_conninfo

from celerykit import fates, shop_of
from factories.jobs import call, value
from factories.schedules import FAR_MONTH
from jobrunner.celery import attach
from jobrunner.cli.commands.kinds import show_registered
from jobrunner.deploy.registration import log_outcome, register
from jobrunner.model.selection import choose
from servers.cluster import ROOT

CLEANUP = "beat:celery.backend_cleanup"


@pytest.fixture
def deploy(dsn, tmp_path):
    """Registers an application. It has a task of its own, which it sends nightly, and the task `mail` of a library."""
    with ExitStack() as stack:

        def deploy(name, namespace=None, *, tasks=None, cleans_up=False, mode="deploy", **settings):
            shop = stack.enter_context(shop_of(dsn, name=name, namespace=namespace))
            shop.ran = []
            tasks = tasks or [f"{name}.report"]
            nightly = {"task": tasks[0], "schedule": crontab(0, 0, "*", 1, FAR_MONTH)}
            backend = f"file://{tmp_path}" if cleans_up else None
            shop.conf.update(beat_schedule={"nightly": nightly}, result_backend=backend, **settings)
            for task in tasks:
                shop.task(name=task, bind=True)(lambda self: shop.ran.append(self.name))
            shop.task(name="mail", job_settings={"max_running": 2})(lambda: shop.ran.append("mail"))
            shop.registered = register(dsn, shop.jobs, mode=mode)
            return shop

        yield deploy


def reported(shop, words="another Celery application"):
    return {kind for kind, outcome in shop.registered if words in outcome}


def schedules(conn):
    return value(conn, "select array(select name from mdm.aa_job_schedule)")


@pytest.mark.parametrize("namespace", [None, "billing"])
def test_namespace_keeps_tasks_queues_and_periodic_tasks_apart(deploy, conn, namespace):
    billing = deploy("billing", namespace)
    crm = deploy("crm", "crm")
    assert {outcome for _, outcome in crm.registered} == {"registered", "registered; scheduled"}
    assert {outcome for _, outcome in deploy("billing", namespace).registered} == {"unchanged"}
    for name in schedules(conn):
        call(conn, "run_schedule", name=name)
    for task in "billing.report", "mail":
        billing.app.send_task(task)
        billing.app.send_task(task, queue="bulk")
    crm.work()
    billing.work()
    assert crm.ran == ["crm.report"]
    assert sorted(billing.ran) == ["billing.report"] * 3 + ["mail"] * 2


def test_undeclared_queue_is_registered_in_the_namespace(deploy, dsn, conn):
    crm = deploy("crm", "crm")
    register(dsn, choose(dict(crm.jobs), (), ["bulk"]), mode="start")
    for task in "crm.report", "mail":
        crm.app.send_task(task, queue="bulk")
    crm.work("bulk")
    assert fates(conn) == [("celery:crm::bulk", "done"), ("crm::mail:bulk", "done")]


def test_call_can_name_another_namespace(deploy):
    billing = deploy("billing")
    crm = deploy("crm", "crm")
    there = billing.app.signature("crm.report", options={"job_options": {"namespace": "crm"}})
    back = billing.app.signature("mail", immutable=True, options={"job_options": {"namespace": None}})
    result = (there | back).delay()
    crm.work()
    billing.work()
    assert crm.ran == ["crm.report"]
    assert billing.ran == ["mail"]
    assert result.successful()


def test_inspect_sees_only_its_own_namespace(deploy, conn):
    shops = {"billing": deploy("billing", tasks=["Old::report"]), "crm": deploy("crm", "crm")}
    for host, shop in shops.items():
        call(conn, "announce_runner", runner_id=f"{host}/1/x", kinds=list(shop.jobs))
        shop.app.send_task(shop.conf.beat_schedule["nightly"]["task"])
    for host, shop in shops.items():
        assert list(shop.app.control.inspect().ping()) == [f"celery@{host}"]
        with shop.app.connection_for_read() as broker:
            assert broker.channel().queue_declare("celery", passive=True).message_count == 1
    assert {"crm.report", "mail"} <= set(shops["crm"].app.control.inspect().registered()["celery@crm"])


@pytest.mark.parametrize("namespace", ["", "a b", "a:b", "celery", "x" * 51, 7])
def test_invalid_namespace_is_refused(namespace):
    with pytest.raises(ValueError, match="namespace must be"):
        attach(Celery(set_as_current=False), namespace=namespace)


@pytest.mark.parametrize("mode", ["deploy", "start"])
def test_registration_warns_of_the_kinds_that_another_application_declares(deploy, caplog, mode):
    assert not reported(deploy("billing", task_default_queue="billing"))
    crm = deploy("crm", task_default_queue="crm", mode=mode)
    assert reported(crm, "billing (queue billing), another") >= {"beat:nightly", "celery:celery.other", "mail"}
    assert reported(crm).isdisjoint({"celery:crm", "crm.report"})
    assert reported(deploy("billing", task_default_queue="billing"), "(queue crm), another") == reported(crm)
    for entry in crm.registered:
        log_outcome(entry)
    assert {each.fields["job_kind"] for each in caplog.records if each.levelno == logging.WARNING} == reported(crm)


def test_commands_print_the_whole_outcome(deploy, capsys):
    deploy("billing")
    task = "crm.reports.tasks.send_nightly_summary_to_account_managers"
    crm = deploy("crm", tasks=[task])
    show_registered(crm.registered, as_json=False)
    assert f"#several-applications-in-one-database; description changed to Sends {task}" in capsys.readouterr().out


def test_applications_without_a_name_differ_in_their_default_queue(deploy):
    deploy(None, tasks=["charge"], task_default_queue="billing")
    assert "beat:nightly" in reported(deploy(None, tasks=["call"], task_default_queue="crm"))


def test_cleanup_stays_until_no_application_declares_it(deploy, conn):
    deploy("billing", cleans_up=True)
    call(conn, "run_schedule", name=CLEANUP)
    for cleans_up in False, True, False, False:
        deploy("crm", cleans_up=cleans_up)
        assert CLEANUP in schedules(conn)
    assert fates(conn) == [(CLEANUP, "pending")]
    deploy("billing")
    assert CLEANUP not in schedules(conn)


@pytest.mark.parametrize("namespace", [None, "ours"])
def test_renaming_an_application_causes_no_warning_of_a_second_application(deploy, conn, namespace):
    deploy("shop", namespace, tasks=["report"], cleans_up=True)
    assert not reported(deploy("store", namespace, tasks=["report", "new"]))
    assert not reported(deploy("shop", namespace, tasks=["report"], cleans_up=True, mode="start"))
    assert not any("cleanup" in name for name in schedules(conn))


def test_application_may_replace_its_tasks(deploy):
    deploy("shop", tasks=["old"])
    assert not reported(deploy("shop", tasks=["new"]))


def test_application_that_is_renamed_with_its_tasks_is_warned_once(deploy):
    deploy("shop")
    assert reported(deploy("store"))
    assert not reported(deploy("store"))


def test_move_to_a_namespace_reports_the_old_schedules(deploy):
    deploy("crm")
    for _ in range(2):
        assert reported(deploy("crm", "crm"), "has no handler") == {"beat:nightly"}


def test_move_to_a_namespace_ends_the_warnings(deploy):
    deploy("billing")
    deploy("crm")
    assert not reported(deploy("crm", "crm"), "has no handler")
    assert not reported(deploy("billing"))


def test_same_code_can_be_deployed_in_two_namespaces(deploy, conn):
    deploy("shop", "eu")
    assert not reported(deploy("shop", "us"), "has no handler")
    assert value(conn, "select applications from mdm.v_job_kind where job_kind = 'eu::mail'") == ["eu::shop"]


def test_application_without_a_record_sees_its_own_queue(deploy, conn):
    shop = deploy("shop", "eu")
    conn.execute("update mdm.aa_job_declaration set applications = '{}'")
    shop.app.send_task("mail")
    with shop.app.connection_for_read() as broker:
        assert broker.channel().queue_declare("celery", passive=True).message_count == 1


@pytest.mark.parametrize("names", [("billing", "crm"), (None, None)])
def test_applications_with_the_same_tasks_differ_in_their_default_queue(deploy, conn, names):
    deploy(names[0], tasks=["report"], task_default_queue="billing", cleans_up=True)
    assert reported(deploy(names[1], tasks=["report"], task_default_queue="crm"))
    assert CLEANUP in schedules(conn)


def test_application_may_change_its_default_queue(deploy, conn):
    deploy("shop", cleans_up=True)
    assert not reported(deploy("shop", task_default_queue="main"))
    assert CLEANUP not in schedules(conn)


def test_former_name_that_is_deployed_again_is_another_application(deploy, conn):
    deploy("billing", tasks=["report"], cleans_up=True)
    deploy("crm", tasks=["report"])
    assert reported(deploy("billing", tasks=["report"], cleans_up=True))
    assert reported(deploy("crm", tasks=["report"]))
    deploy("crm", tasks=["report"])
    assert CLEANUP in schedules(conn)


def test_old_and_new_runners_may_restart_during_a_rename(deploy):
    for name in "shop", "store", "shop", "store":
        assert not reported(deploy(name, tasks=["report"], mode="start"))
    assert not reported(deploy("store", tasks=["report"]))


def test_statement_in_the_manual_forgets_a_former_name(deploy, conn):
    deploy("shop", tasks=["shop.report"], cleans_up=True)
    assert "mail" in reported(deploy("store"))
    assert CLEANUP in schedules(conn)
    [statement] = re.findall(r"`(select mdm.describe_application.*?)`", (ROOT / "docs/reference/celery.md").read_text())
    conn.execute(statement)
    deploy("store")
    assert CLEANUP not in schedules(conn)


def test_login_that_may_not_record_applications_still_registers(fresh_dsn, connect):
    connect(dsn=fresh_dsn).execute("revoke execute on function mdm.describe_application from mdm_admin")
    with shop_of(fresh_dsn) as shop:
        registered = register(make_conninfo(fresh_dsn, user="test_mdm_admin"), shop.jobs)
    assert {outcome for _, outcome in registered} == {"registered"}
