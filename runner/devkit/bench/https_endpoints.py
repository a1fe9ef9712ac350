"""Webhook consumers with TLS, each on its own loopback port. Arguments: certificate, key, number, seconds to answer.

Prints the ports as JSON. Then it answers each line of its input with the posts and connections so far.
"""

import asyncio
import json
import resource
import ssl
import sys
from collections import Counter
from contextlib import suppress

from endpoint import read_post


async def serve(certificate: str, key: str, endpoints: int, answer_seconds: float) -> None:
    """Answer 204 to every post until the input ends."""
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    counts = Counter(posts=0, connections=0)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        counts["connections"] += 1
        with suppress(asyncio.IncompleteReadError, OSError):
            while True:
                await read_post(reader)
                await asyncio.sleep(answer_seconds)
                counts["posts"] += 1
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    servers = [await asyncio.start_server(answer, "127.0.0.1", 0, ssl=tls) for _ in range(endpoints)]
    print(json.dumps([server.sockets[0].getsockname()[1] for server in servers]), flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        print(json.dumps(counts), flush=True)


if __name__ == "__main__":
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    asyncio.run(serve(sys.argv[1], sys.argv[2], int(sys.argv[3]), float(sys.argv[4])))
