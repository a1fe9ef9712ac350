"""A squid of the test's own, on 127.0.0.1. It asks no name server, and forwards only to the test's servers."""

import shutil
import socket
import subprocess
from contextlib import ExitStack, contextmanager

from devkit.demo.ports import free_port
from devkit.devbinaries import own, server_user
from runnerkit import eventually
from servers.cluster import make_base, missing

# The helper accepts the login runner:hidden. With -n, squid does not look up the name of an address.
CONFIG = """
http_port 127.0.0.1:{port}
udp_incoming_address 127.0.0.1
dns_nameservers 127.0.0.1
hosts_file {base}/hosts
auth_param basic program /bin/sh {base}/login
acl known_name dstdomain -n {name}
acl known_port port {ports}
acl logged_in proxy_auth REQUIRED
http_access deny !known_name
http_access deny !known_port
http_access allow logged_in
http_access deny all
visible_hostname localhost
pinger_enable off
cache deny all
access_log none
cache_log /dev/null
netdb_filename none
pid_filename none
max_filedescriptors 4096
shutdown_lifetime 0 seconds
"""
LOGIN = 'while read -r login; do [ "$login" = "runner hidden" ] && echo OK || echo ERR; done'


@contextmanager
def squid(name, *ports):
    """Yields its URL, with the login. It resolves `name` to 127.0.0.1, and refuses other hosts and ports."""
    path = shutil.which("squid") or shutil.which("squid", path="/usr/sbin")
    if path is None:
        missing("squid", "it is not installed: apt-get install squid")
    port = free_port()
    with ExitStack() as stack:
        base = make_base()
        stack.callback(shutil.rmtree, base)
        (base / "hosts").write_text(f"127.0.0.1 localhost {name}\n")
        (base / "login").write_text(LOGIN)
        (base / "conf").write_text(CONFIG.format(port=port, base=base, name=name, ports=" ".join(map(str, ports))))
        for each in (base, *base.iterdir()):
            own(each)
        user = server_user()
        drop = {} if user is None else {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        # Its shared memory is named after the service.
        command = [path, "-N", "-d1", "-n", f"test{port}", "-f", base / "conf"]
        process = stack.enter_context(subprocess.Popen(command, cwd=base, **drop))
        stack.callback(process.terminate)
        eventually(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
        yield f"http://runner:hidden@127.0.0.1:{port}"
