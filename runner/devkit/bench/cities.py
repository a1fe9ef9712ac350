"""Real cities as the entities of a benchmark."""

import json
from collections.abc import Collection, Iterator, Mapping
from itertools import cycle, islice
from typing import Final
from uuid import UUID

from tables import Connection

from devkit.demo.data import TYPES, entities
from devkit.demo.load import SEARCHABLE

TYPE: Final = "city"


def register(
    conn: Connection,
    type_key: str = TYPE,
    data_types: Mapping[str, str] = TYPES[TYPE],
    searchable: Collection[str] = SEARCHABLE[TYPE],
) -> tuple[UUID, UUID]:
    """Create a tenant, and a type with its attributes: by default, that of the cities. Return their IDs."""
    [(tenant,)] = conn.execute("insert into mdm.aa_tenant (id) values (gen_random_uuid()) returning id").fetchall()
    [(type_id,)] = conn.execute(
        "insert into mdm.ddm_entity_type (type_key) values (%s) returning id", (type_key,)
    ).fetchall()
    with conn.cursor() as cursor:
        cursor.executemany(
            """insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable)
               values (%s, %s, %s, %s)""",
            [(type_id, key, data_type, key in searchable) for key, data_type in data_types.items()],
        )
    return tenant, type_id


def numbered_cities(count: int) -> Iterator[tuple[int, str]]:
    """Yield a number from 1 and a city's attributes as JSON. The cities repeat."""
    texts = [json.dumps(one.attributes) for one in entities() if one.type_key == TYPE]
    return islice(enumerate(cycle(texts), 1), count)
