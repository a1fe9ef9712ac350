"""The handlers that come with the package, by job kind. Other packages bring theirs by entry point."""

from jobrunner.kinds.bulk_import.handler import bulk_import
from jobrunner.kinds.cleanup.handler import cleanup_jobs
from jobrunner.kinds.email.handler import email_send
from jobrunner.kinds.index.handler import build_index
from jobrunner.kinds.outbox.handler import outbox_dispatch
from jobrunner.kinds.reindex.handler import reindex
from jobrunner.kinds.scan.handler import virus_scan
from jobrunner.model.job import Handler

HANDLERS: dict[str, Handler] = {
    "bulk_import": bulk_import,
    "cleanup_jobs": cleanup_jobs,
    "email_send": email_send,
    "gin_backfill": build_index,
    "index_sync": build_index,
    "outbox_dispatch": outbox_dispatch,
    "reindex": reindex,
    "virus_scan": virus_scan,
}
