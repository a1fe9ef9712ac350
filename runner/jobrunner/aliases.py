"""Import paths of earlier releases, and the modules that they lead to today."""

import sys
from importlib import import_module
from typing import Final

MOVED: Final = {
    "jobrunner.handlers": {
        "bulk_import": "bulk_import.handler",
        "cleanup_jobs": "cleanup.handler",
        "email_send": "email.handler",
        "index_builds": "index.handler",
        "outbox_dispatch": "outbox.handler",
        "reindex": "reindex.handler",
        "virus_scan": "scan.handler",
    },
    "jobrunner.providers": {"clamd": "scan.clamd", "scanner": "scan.scanner", "storage": "scan.storage"},
}


def add_submodules(old_package: str) -> None:
    """Make the modules that moved from `old_package` to jobrunner.kinds importable under their old names."""
    for old_name, new_name in MOVED[old_package].items():
        module = import_module(f"jobrunner.kinds.{new_name}")
        sys.modules[f"{old_package}.{old_name}"] = module
        setattr(sys.modules[old_package], old_name, module)
