"""A certificate for the servers that the benchmarks start."""

import subprocess
from pathlib import Path


def make_certificate(folder: Path) -> tuple[Path, Path]:
    """Write a self-signed certificate for this machine as server.pem, and its key as key.pem. Return both paths."""
    command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out server.pem -subj /CN=localhost"
    names = "-addext=subjectAltName=DNS:localhost,IP:127.0.0.1"
    subprocess.run([*command.split(), names], cwd=folder, check=True, capture_output=True)
    return folder / "server.pem", folder / "key.pem"
