"""dlt merges a CSV file into the table article: rows FILE | arrow FILE. It keeps its state beside the file."""

import csv
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

lazy import dlt  # type: ignore[import-not-found]
lazy from pyarrow.csv import read_csv  # type: ignore[import-not-found]

TYPES: Final = frozendict(integer="bigint", boolean="bool")  # the others have the same names


def rows(path: Path) -> Iterator[dict[str, str | None]]:
    with path.open(newline="") as file:
        for row in csv.DictReader(file):
            yield {name: value or None for name, value in row.items()}


def main(reader: str, path: Path) -> None:
    os.environ["RUNTIME__DLTHUB_TELEMETRY"] = "false"  # before dlt is loaded
    os.environ["DLT_DATA_DIR"] = str(path.parent)
    # dlt insists on a password and a host. The socket's directory in the query overrides that host.
    url = urlsplit(os.environ["BENCH_DSN"])
    destination = dlt.destinations.postgres(url._replace(netloc=f"{url.username}:unused@unused.invalid").geturl())
    source: dict[str, Any]
    if reader == "arrow":
        source = {"data": read_csv(path)}
    else:
        columns = json.loads(os.environ["BENCH_COLUMNS"])
        types = {name: {"data_type": TYPES.get(kind, kind)} for name, kind in columns.items()}
        source = {"data": rows(path), "columns": types}
    pipeline = dlt.pipeline("nightly", destination=destination, dataset_name="shop")
    pipeline.run(
        **source, table_name="article", primary_key="number", write_disposition="merge", loader_file_format="csv"
    )


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
