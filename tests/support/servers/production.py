"""The setup that the guides recommend: TLS only, a login with a password for each task, and a synchronous standby."""

import shutil
import socket
from contextlib import contextmanager
from dataclasses import dataclass

import psycopg

from devkit import devserver
from devkit.demo.ports import free_port
from devkit.devbinaries import debian_bin, own
from devkit.devserver import Server
from runnerkit import eventually
from servers.certificates import self_signed
from servers.cluster import OPTIONS, debian_server, make_base, missing

PASSWORD = "correct-horse"
# The socket is for the test's own superuser.
HBA = """
local all postgres trust
local replication postgres trust
hostssl all all 127.0.0.1/32 scram-sha-256
"""


@dataclass(frozen=True)
class Production:
    primary: Server
    standby: Server
    down_port: int  # of a third node, which is not running

    def dsn(self, login, password=PASSWORD, ports=None, query="target_session_attrs=read-write&connect_timeout=30"):
        """The failover guide's DSN, with a timeout that a busy machine meets."""
        ports = ports or (self.standby.port, self.primary.port, self.down_port)
        hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
        return f"postgresql://{login}:{password}@{hosts}/{devserver.DATABASE}?{query}"


@contextmanager
def production():
    """Start the servers. Their empty database belongs to the login `installer`, which may create roles."""
    if debian_bin() is None:
        missing("tls", "only Debian's server supports TLS: apt-get install postgresql-15")
    with debian_server() as first, socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with psycopg.connect(first.dsn(), autocommit=True) as conn:
            conn.execute(f"create role installer login createrole password '{PASSWORD}'")
            conn.execute(f"alter database {devserver.DATABASE} owner to installer")
        devserver.stop(first)
        (first.data / "pg_hba.conf").write_text(HBA)
        certificate, key = self_signed(first.base)
        own(certificate)
        own(key)
        options = OPTIONS | {
            "listen_addresses": "127.0.0.1",
            "ssl": "on",
            "ssl_cert_file": str(certificate),
            "ssl_key_file": str(key),
            "synchronous_commit": "on",
            "synchronous_standby_names": "ANY 1 (db1, db2, db3)",
        }
        base = make_base()
        shutil.copytree(first.data, base / "data")
        (base / "data" / "standby.signal").touch()
        for path in base.rglob("*"):
            own(path)
        primary = devserver.start(first.base, first.bin, options, port=free_port())
        follows = f"host={primary.socket_dir} port={primary.port} user=postgres application_name=db2"
        standby = devserver.start(base, first.bin, options | {"primary_conninfo": follows}, port=free_port())
        try:
            with psycopg.connect(primary.dsn(), autocommit=True) as conn:
                eventually(lambda: conn.execute("select from pg_stat_replication where sync_state = 'quorum'").rowcount)
            yield Production(primary, standby, unused.getsockname()[1])
        finally:
            devserver.stop(standby)
            shutil.rmtree(base)
