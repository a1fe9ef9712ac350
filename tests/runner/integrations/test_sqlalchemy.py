"""The private names of SQLAlchemy that we rely on, and our way of adding listeners."""

import ast
import inspect
from importlib import import_module

import pytest
from sqlalchemy import Column, Integer, create_engine, event
from sqlalchemy.orm import Session, declarative_base, sessionmaker

from jobrunner.integrations.sqlalchemy.listeners import listen_to_class, listen_to_instance
from jobrunner.util.lost_connection import SQLALCHEMY_FLUSH_CHECKS
from servers.cluster import ROOT

INTEGRATIONS = ROOT / "runner" / "jobrunner" / "integrations"


class Row(declarative_base()):
    __tablename__ = "row"
    id = Column(Integer, primary_key=True)


# By name, a function that gets the name's owner from a session.
OWNERS = {
    "_clslevel": lambda session: Session.dispatch.before_flush,
    "_collection_to_key": lambda session: event.registry,
    "_commit_impl": Session.connection,
    "_commit_twophase_impl": Session.connection,
    "_connections": Session.get_transaction,
    "_empty_listener_reg": lambda session: Session.dispatch,
    "_flushing": lambda session: session,
    "_invalidate": lambda session: session.bind.pool,
    "_is_autocommit_isolation": Session.connection,
    "_previous_nested": lambda session: session.connection().begin_nested(),
    "_release_savepoint_impl": Session.connection,
    "_rollback_exception": Session.get_transaction,
    "_rollback_to_savepoint_impl": Session.connection,
    "_savepoint": lambda session: session.connection().begin_nested(),
    "_trans_context_manager": lambda session: session,
    "committed_state": lambda session: Row()._sa_instance_state,
    "listeners": lambda session: session.dispatch.after_commit,
    "local": lambda session: session.connection().dispatch.rollback,
    "parent_listeners": lambda session: session.dispatch.after_commit,
}


@pytest.fixture
def session():
    engine = create_engine("sqlite://")
    with Session(engine) as session, session.begin():
        yield session
    engine.dispose()


@pytest.mark.parametrize("name", OWNERS)
def test_private_name_exists(session, name):
    assert hasattr(OWNERS[name](session), name)


def test_every_private_name_is_tested():
    used = set()
    for path in (*(INTEGRATIONS / "sqlalchemy").glob("*.py"), INTEGRATIONS / "flask.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            match node:
                case ast.Attribute(value=ast.Name(id="self" | "sys")):
                    continue
                case ast.Attribute(attr=name) | ast.Constant(value=str(name)) if name.isidentifier():
                    used.add(name)
    assert {name for name in used if name.startswith("_") and not name.endswith("__")} <= OWNERS.keys()


def test_session_describes_each_connection_with_four_values(session):
    connection = session.connection()
    assert session.get_transaction()._connections[connection] == (connection, connection.get_transaction(), True, True)


@pytest.mark.parametrize(("function", "variable"), SQLALCHEMY_FLUSH_CHECKS.items())
def test_function_that_reports_a_failed_flush_has_its_variable(function, variable):
    module, name = function.rsplit(".", 1)
    classes = [each for each in vars(import_module(module)).values() if inspect.isclass(each)]
    assert any(variable in getattr(each, name).__code__.co_varnames for each in classes if name in vars(each))


def test_listener_added_during_an_event_reaches_every_session_and_disturbs_none():
    sessions = sessionmaker()
    plain, with_own = sessions(), sessions()
    calls = []

    def theirs(session):
        if not calls:
            listen_to_class(sessions.class_, "after_commit", lambda _: calls.append("ours"))
        calls.append("theirs")

    event.listen(sessions, "after_commit", theirs)
    event.listen(with_own, "after_commit", lambda _: None)
    plain.commit()
    assert calls == ["theirs"]
    event.remove(sessions, "after_commit", theirs)
    event.listen(sessions, "after_commit", lambda _: calls.append("first"), insert=True)
    for each in (plain, with_own, sessions()):
        each.commit()
    assert calls == ["theirs", *["first", "ours"] * 3]


def test_listener_added_during_an_event_of_one_session_disturbs_nothing():
    session = Session()
    calls = []
    event.listen(session, "after_commit", lambda _: listen_to_instance(session, "after_commit", calls.append))
    session.commit()
    session.commit()
    assert calls == [session]
