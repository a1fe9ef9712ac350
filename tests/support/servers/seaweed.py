"""A real S3 server for tests: SeaweedFS on loopback, with telemetry off."""

import json
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from devkit.demo.ports import free_port
from runnerkit import eventually
from servers.cluster import missing

ACCESS_KEY = "test-key"
SECRET_KEY = "test-secret"
LISTENERS = [f"{part}.{port}" for part in ("master", "volume", "filer", "s3") for port in ("port", "port.grpc")]


@contextmanager
def running_s3(folder: Path) -> Iterator[str]:
    """Run the server with its data in `folder`, and yield its endpoint."""
    if shutil.which("weed") is None:
        missing("seaweedfs", "weed is not on the PATH (conda-forge: seaweedfs)")
    credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
    identity = {"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    numbers: set[int] = set()
    while len(numbers) < len(LISTENERS):
        numbers.add(free_port())
    ports = dict(zip(LISTENERS, numbers, strict=True))
    command = [
        "weed", "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
        "-master.peers=none", "-master.volumeSizeLimitMB=16", "-volume.max=32", "-filer.localSocket=filer.sock",
        "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock",
        *(f"-{name}={port}" for name, port in ports.items()),
    ]  # fmt: skip
    with (folder / "log").open("wb") as log, subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as server:

        def is_listening() -> bool:
            assert server.poll() is None, (folder / "log").read_text()[-2000:]
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", ports["s3.port"])) == 0

        try:
            eventually(is_listening, 120)
            yield f"http://127.0.0.1:{ports['s3.port']}"
        finally:
            server.kill()
            for name, port in ports.items():  # no option moves these sockets
                Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{port}.sock").unlink(missing_ok=True)
