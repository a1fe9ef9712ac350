"""SQLModel's sessions, whose `execute` is deprecated. Warnings are errors in these tests."""

import asyncio
import sys
from importlib import import_module
from types import ModuleType
from warnings import deprecated

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine

from factories.jobs import make_kind, status
from jobrunner import Jobs
from libraries import add_to_path
from orms import url_of


class LikeSqlModel(AsyncSession):
    async def exec(self, statement, *, params=None):
        return await super().execute(statement, params)

    @deprecated("use exec")
    async def execute(self, *args, **kwargs):
        return await super().execute(*args, **kwargs)


@pytest.fixture(params=["imitated", pytest.param("sqlmodel", marks=pytest.mark.release)])
def session_class(request, tmp_path, monkeypatch):
    if request.param == "imitated":
        monkeypatch.setitem(sys.modules, "sqlmodel", ModuleType("sqlmodel"))
        return LikeSqlModel
    add_to_path(monkeypatch, tmp_path, "sqlmodel")
    return import_module("sqlmodel.ext.asyncio.session").AsyncSession


def test_enqueue_gives_no_deprecation_warning(conn, dsn, session_class):
    ship = Jobs().handler(make_kind(conn, "ship"))(lambda: None)

    async def enqueue():
        engine = create_async_engine(url_of(dsn, "asyncpg"))
        sessions = async_sessionmaker(engine, class_=session_class)
        job_ids = []
        for session in (sessions(), async_scoped_session(sessions, asyncio.current_task)):
            job_ids.append(await ship.enqueue(session))
            await session.commit()
            await session.close()
        await engine.dispose()
        return job_ids

    assert [status(conn, job_id) for job_id in asyncio.run(enqueue())] == ["pending", "pending"]
