"""The kind bulk_import, and `import_file`, which stages a file for it."""

from jobrunner.kinds.bulk_import.options import ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.staging import ImportPreview, StagedImport, import_file, preview_file

__all__ = ["ImportFileError", "ImportPreview", "ReadOptions", "StagedImport", "import_file", "preview_file"]
