"""Create the application's tables."""

import sqlalchemy as sa
from alembic import op

revision = "0001"
down_revision = None


def upgrade() -> None:
    op.create_table(
        "accounts",
        sa.Column("id", sa.Uuid(), primary_key=True),
        sa.Column("name", sa.String(), nullable=False),
        sa.Column("token_hash", sa.String(), nullable=False, unique=True),
        sa.Column("plan", sa.String(), nullable=False),
    )
    op.create_table(
        "products",
        sa.Column("account_id", sa.Uuid(), sa.ForeignKey("accounts.id", ondelete="cascade"), primary_key=True),
        sa.Column("sku", sa.String(), primary_key=True),
        sa.Column("cents", sa.Integer(), nullable=False),
        sa.Column("version", sa.Integer(), nullable=False),
        sa.Column("stock", sa.Integer()),
    )
    op.create_table(
        "exports",
        sa.Column("account_id", sa.Uuid(), sa.ForeignKey("accounts.id", ondelete="cascade"), primary_key=True),
        sa.Column("job_id", sa.BigInteger(), primary_key=True),
        sa.Column("csv", sa.String(), nullable=False),
    )
    op.create_table(
        "staff",
        sa.Column("password_hash", sa.String(), primary_key=True),
        sa.Column("name", sa.String(), nullable=False, unique=True),
    )
