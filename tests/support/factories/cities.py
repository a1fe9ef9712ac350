"""Files of cities, and the steps that import them for the tenant Acme."""

import io
from pathlib import Path
from typing import Any
from uuid import UUID

from openpyxl import Workbook

from factories.entities import make_type
from factories.jobs import Connection, claim_one, make_tenant, value
from factories.uploads import add_attribute, outcomes
from handlers.context import run
from jobrunner.kinds.bulk_import import ReadOptions, db, import_file
from jobrunner.kinds.bulk_import.export import export_rejects
from jobrunner.kinds.bulk_import.handler import bulk_import

HEADER = ["code", "name", "area_km2", "founded", "capital"]
ENTITIES = {
    "01067": dict(zip(HEADER, ["01067", "Größe, Süd", 1328.5, "2024-03-31", True], strict=True)),
    "80331": dict(zip(HEADER, ["80331", "Two\nlines", None, "2024-06-04", False], strict=True)),
}
CLEAN = ",".join(HEADER) + '\n01067,"Größe, Süd",1328.5,2024-03-31,true\n80331,"Two\nlines",,2024-06-04,false\n'


def workbook(**sheets: list[list[Any]]) -> bytes:
    book = Workbook()
    for title, lines in sheets.items():
        sheet = book.create_sheet(title)
        for line in lines:
            sheet.append(line)
        for cell in sheet["A"]:
            cell.number_format = "00000"
    out = io.BytesIO()
    book.save(out)
    return out.getvalue()


def register_cities(conn: Connection) -> UUID:
    city = make_type(conn, "city")
    for key, data_type in zip(HEADER, ["text", "text", "number", "date", "boolean"], strict=True):
        add_attribute(conn, city, key, data_type, required=key == "name")
    return make_tenant(conn, "Acme")


def stage(
    conn: Connection,
    file: Any,
    key: str | list[str] = "code",
    *,
    merge: bool | None = None,
    exact_keys: bool = False,
    **options: Any,
) -> UUID:
    source = io.BytesIO(file) if isinstance(file, bytes) else file
    settings = {"key": key, "merge": merge, "exact_keys": exact_keys, "options": ReadOptions(**options)}
    return import_file(conn, source, tenant="Acme", entity_type="city", **settings).import_id


def imported(conn: Connection, file: Any, **options: Any) -> list[str | None]:
    """Import a file and return the error of each row."""
    import_id = stage(conn, file, **options)
    run(bulk_import, conn, claim_one(conn, "bulk_import"))
    return [error for _, error in outcomes(conn, import_id)]


def corrected_rejects(conn: Connection, folder: Path, wrong: bytes, right: bytes) -> bytes:
    """The rejects file of the latest import, with a text replaced."""
    [latest] = db.list_imports(conn)
    export_rejects(conn, latest, folder / "rejects.csv")
    return (folder / "rejects.csv").read_bytes().replace(wrong, right)


def stored(conn: Connection, attribute: str) -> dict[str, str]:
    """The JSON text of an attribute, by entity key."""
    return dict(conn.execute("select entity_key, (attributes -> %s)::text from mdm.ddm_entity", (attribute,)))


def nothing_is_stored(conn: Connection) -> bool:
    return value(conn, "select not exists (select from mdm.aa_import union all select from mdm.aa_job)")
