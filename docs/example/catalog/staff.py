"""The login for staff. `python -m catalog.staff NAME`, run as the owner, gives a person a new password."""

import asyncio
import secrets
import sys

from fastapi import HTTPException, Request
from fastapi.security import HTTPBasic
from sqlalchemy import delete

from catalog.db import Session, Staff, digest, engine


async def staff_name(request: Request) -> str:
    """Return the name for the audit log, or make the browser ask for a password. Put your own login here."""
    if given := await HTTPBasic(realm="staff")(request):
        async with Session() as session:
            person = await session.get(Staff, digest(given.password))
        if person and person.name == given.username:
            return person.name
    raise HTTPException(401, "wrong name or password", {"WWW-Authenticate": 'Basic realm="staff"'})


async def reset_password(name: str) -> None:
    password = secrets.token_urlsafe()
    async with Session.begin() as session:
        await session.execute(delete(Staff).filter_by(name=name))
        session.add(Staff(name=name, password_hash=digest(password)))
    await engine.dispose()
    print(f"Staff login: {name}, with the password {password}")


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:  # psycopg refuses the default of Windows
        runner.run(reset_password(sys.argv[1]))
