"""The application's own tables. Each process takes its database and login from the PG* variables."""

import hashlib
from uuid import UUID

from sqlalchemy import BigInteger, ForeignKey, select
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

engine = create_async_engine("postgresql+psycopg://", pool_pre_ping=True)
Session = async_sessionmaker(engine)


def digest(secret: str) -> str:
    """Hash a long random secret. A password that a person chooses would need a slow hash, such as Argon2."""
    return hashlib.sha256(secret.encode()).hexdigest()


class Base(DeclarativeBase):
    pass


class Account(Base):
    """A customer. Its ID is also that of its tenant in the queue."""

    __tablename__ = "accounts"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    name: Mapped[str]
    token_hash: Mapped[str] = mapped_column(unique=True)
    plan: Mapped[str] = mapped_column(default="free")


# Requests and handlers lock the account before they write. Only closing it conflicts with this lock.
hold_account = select(Account.id).with_for_update(read=True, key_share=True)


class Product(Base):
    __tablename__ = "products"
    account_id: Mapped[UUID] = mapped_column(ForeignKey(Account.id, ondelete="cascade"), primary_key=True)
    sku: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]
    version: Mapped[int]
    stock: Mapped[int | None]


class Export(Base):
    __tablename__ = "exports"
    account_id: Mapped[UUID] = mapped_column(ForeignKey(Account.id, ondelete="cascade"), primary_key=True)
    job_id: Mapped[int] = mapped_column(BigInteger, primary_key=True)
    csv: Mapped[str]


class Staff(Base):
    __tablename__ = "staff"
    password_hash: Mapped[str] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)
