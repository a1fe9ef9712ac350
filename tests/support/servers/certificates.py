"""Certificates for the TLS servers of tests."""

import shutil
import ssl
import subprocess
from pathlib import Path

from servers.cluster import missing

NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
SIGNING = """
[ca]
default_ca = company
[company]
database = issued
new_certs_dir = .
rand_serial = yes
default_md = sha256
copy_extensions = copy
policy = names
[names]
commonName = supplied
"""


def self_signed(folder: Path) -> tuple[Path, Path]:
    """A certificate for localhost that signs itself, and its key."""
    _openssl(folder, "req -x509 -keyout key.pem -out cert.pem", *NEW_KEY, *_subject("localhost"))
    return folder / "cert.pem", folder / "key.pem"


def company_signed(folder: Path, name: str, expiry_year: int = 2100) -> tuple[Path, ssl.SSLContext]:
    """An authority that strict X.509 checks refuse, and the context of a server with a certificate from it."""
    (folder / "signing.cnf").write_text(SIGNING)
    (folder / "issued").write_text("")
    _openssl(folder, "req -x509 -keyout ca.key -out ca.pem -subj /CN=Acme -addext basicConstraints=CA:TRUE", *NEW_KEY)
    _openssl(folder, "req -keyout server.key -out server.csr", *NEW_KEY, *_subject(name))
    _openssl(
        folder,
        "ca -batch -config signing.cnf -cert ca.pem -keyfile ca.key -in server.csr -out server.pem "
        f"-startdate 20000101000000Z -enddate {expiry_year}0101000000Z",
    )
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(folder / "server.pem", folder / "server.key")
    return folder / "ca.pem", server


def _subject(name: str) -> tuple[str, ...]:
    return "-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}"


def _openssl(folder: Path, command: str, *more: str) -> None:
    if shutil.which("openssl") is None:
        missing("openssl", "no certificate can be made")
    subprocess.run(["openssl", *command.split(), *more], cwd=folder, check=True, capture_output=True)
