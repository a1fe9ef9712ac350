"""Gives our stand-ins the shapes of a usual platform: soft deletion, and types for each tenant."""

from uuid import UUID

from factories.jobs import Connection, value

SOFT_TYPES = """
    alter table mdm.ddm_entity_type add tenant_id uuid, add deleted_at timestamptz,
      drop constraint ddm_entity_type_type_key_key;
    create unique index on mdm.ddm_entity_type (tenant_id, type_key) where deleted_at is null;
    alter table mdm.ddm_entity_type_attribute add deleted_at timestamptz,
      drop constraint uq_ddm_entity_type_attribute_key;
    create unique index on mdm.ddm_entity_type_attribute (entity_type_id, attribute_key) where deleted_at is null"""
SOFT_ENTITIES = "alter table mdm.ddm_entity add deleted_at timestamptz"
LIVE_KEYS = """
    alter table mdm.ddm_entity drop constraint uq_ddm_entity_key;
    create unique index live_keys on mdm.ddm_entity (tenant_id, entity_type_id, entity_key) where deleted_at is null"""


def own_type(conn: Connection, tenant_id: UUID | None, type_key: str = "city") -> UUID:
    """Register a type of a tenant, or a shared one."""
    query = "insert into mdm.ddm_entity_type (tenant_id, type_key) values (%s, %s) returning id"
    type_id: UUID = value(conn, query, tenant_id, type_key)
    return type_id


def delete_type(conn: Connection, type_id: UUID) -> None:
    conn.execute("update mdm.ddm_entity_type set deleted_at = now() where id = %s", (type_id,))


def delete_attribute(conn: Connection, key: str) -> None:
    conn.execute("update mdm.ddm_entity_type_attribute set deleted_at = now() where attribute_key = %s", (key,))


def delete_entities(conn: Connection, *keys: str) -> None:
    conn.execute("update mdm.ddm_entity set deleted_at = now() where entity_key = any (%s)", (list(keys),))


def names(conn: Connection) -> list[tuple[str, str | None, bool]]:
    """Return the key and name of each entity, and whether it is live."""
    query = """select entity_key, attributes ->> 'name', deleted_at is null
               from mdm.ddm_entity order by entity_key collate "C", 3"""
    return conn.execute(query).fetchall()
