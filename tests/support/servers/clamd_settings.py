"""The settings of clamd, as Debian installs it and as the guide changes it."""

import re

from servers.cluster import ROOT

GUIDE = (ROOT / "docs/built-in-jobs/virus-scans.md").read_text()
CONFIGURATION = dict(line.split() for line in re.search(r"/clamd\.conf\n(.*?)```", GUIDE, re.DOTALL)[1].splitlines())
# The guide's lines replace those of Debian's file, whose limits are lower than clamd's defaults.
DEBIAN = {
    "MaxFileSize": "25M",
    "PCREMaxFileSize": "25M",
    "MaxEmbeddedPE": "10M",
    "MaxHTMLNormalize": "10M",
    "MaxHTMLNoTags": "2M",
    "MaxScriptNormalize": "5M",
    "MaxRecursion": "16",
}
AS_INSTALLED = DEBIAN | {
    "MaxScanSize": "100M",
    "StreamMaxLength": "25M",
    "AlertExceedsMax": "no",
    "AlertEncrypted": "no",
}
