"""Which posts go through a proxy. No test asks a name server, and every URL has a port that the test has bound."""

import asyncio
import errno
import socket

import pytest

from devkit.demo.hooks import SECRET, hooks
from jobrunner.errors import UsageError
from jobrunner.execution.environment import able
from jobrunner.kinds.outbox.handler import outbox_dispatch
from jobrunner.kinds.outbox.http import HttpPoster
from jobrunner.kinds.outbox.webhook import Answer, WebhookSettings
from runnerkit import jobrunner
from servers.certificates import company_signed
from servers.squid import squid

DELIVERED = Answer(204, None)


@pytest.fixture
def server():
    """Both a consumer and a proxy that forwards nothing. As a proxy, it gets a whole URL instead of a path."""
    with hooks() as server:
        yield server


def internal_dns(host, port):
    if host not in ("erp.example", "127.0.0.1"):
        raise socket.gaierror("unknown name")
    return ["127.0.0.1"]


def post_all(urls, resolve=internal_dns, **variables):
    async def run():
        environ = {f"JOBRUNNER_WEBHOOK_{name}": str(value) for name, value in variables.items()}
        poster = HttpPoster(WebhookSettings.from_environ(environ), resolve)
        return [await poster.post(url, SECRET, "evt_1", "{}") for url in urls]

    return asyncio.run(run())


def post(server, *hosts, **variables):
    urls = [server.url(host=host) for host in hosts]
    return post_all(urls, **{"PROXY": server.url("", "runner:hidden@127.0.0.1"), **variables})


def routes(server):
    return ["direct" if request.path == "/ok" else "proxy" for request in server.received]


def test_unknown_name_is_refused_by_default_and_the_error_names_the_setting(server):
    [result] = post(server, "shop.example")
    assert result.error.startswith("ConnectError: cannot resolve shop.example")
    assert "JOBRUNNER_WEBHOOK_PROXY_RESOLVES=true" in result.error
    assert server.received == []


def test_unknown_names_are_left_to_a_proxy_that_resolves(server):
    hosts = ["shop.example", "Shop.Example.", "1.a-b.example", "a_b.example", "faß.example", "notlocalhost.example"]
    assert post(server, *hosts, PROXY_RESOLVES="true") == [DELIVERED] * len(hosts)
    assert routes(server) == ["proxy"] * len(hosts)


@pytest.mark.parametrize("resolves", ["true", "false"])
def test_proxy_gets_no_forbidden_address_localhost_or_malformed_name(server, resolves):
    hosts = [
        "127.0.0.1", "erp.example", "127.0.0.1.", "127.1.", "2130706433.", "0x7f000001.", "127.0.0.0x1",
        "%31%32%37.0.0.1", "127.0.0.%31", "127.0.0.1%00.example", "127.0.0.1%2f.example", "127.0.0.1 .example",
        "[::ffff:127.0.0.1%25x]", "localhost", "LocalHost.", "localhost..", "app.localhost", "l%6fcalhost",
        "ｌocalhost", "localhost.localdomain", "ip6-localhost", ".", ".example", "a..example", "-a.example",
        "a-.example", "a" * 64 + ".example", "a." * 124 + "example", "127。0。0。1。",
    ]  # fmt: skip
    for host, result in zip(hosts, post(server, *hosts, PROXY_RESOLVES=resolves), strict=True):
        assert result.status is None, host
        assert "PROXY_RESOLVES" not in result.error, host
    assert server.received == []


def test_name_is_not_left_to_the_proxy_if_the_lookup_could_not_start(server):
    def exhausted(host, port):
        raise OSError(errno.EMFILE, "Too many open files")

    [result] = post(server, "erp.example", resolve=exhausted, PROXY_RESOLVES="true")
    assert "Too many open files" in result.error


def test_proxy_rules_have_no_effect_without_a_proxy(server):
    rules = {"PROXY_RESOLVES": "true", "NO_PROXY": "127.0.0.2"}
    known, unknown = post(server, "erp.example", "shop.example", PROXY="", ALLOW="127.0.0.1", **rules)
    assert known == DELIVERED
    assert unknown.error == "ConnectError: cannot resolve shop.example: unknown name"


def test_listed_networks_are_reached_directly_and_without_the_proxys_password(server):
    hosts = ["shop.example", "erp.example", "127.0.0.1"] * 2
    post(server, *hosts, ALLOW="127.0.0.1", NO_PROXY="::1, 127.0.0.0/8", PROXY_RESOLVES="true")
    assert routes(server) == ["proxy", "direct", "direct"] * 2
    assert ["proxy-authorization" in request.headers for request in server.received] == [True, False, False] * 2


@pytest.mark.parametrize(
    "proxy",
    [
        *(f"http://runner:hidden{character}@127.0.0.1:3128" for character in "[\\/?#@ "),
        "http://runner:1/hidden@127.0.0.1:3128",
        "http://runner:hidden@127.0.0.1:99999",
        "runner:hidden@127.0.0.1:3128",
        "socks5://proxy",
    ],
)
def test_malformed_proxy_is_refused_without_quoting_its_password(proxy):
    with pytest.raises(UsageError, match=r"JOBRUNNER_WEBHOOK_PROXY .* percent-encode") as refused:
        post_all([], PROXY=proxy)
    assert "hidden" not in str(refused.value)


def test_no_proxy_allows_nothing(server):
    for result in post(server, "erp.example", "127.0.0.1", NO_PROXY="127.0.0.1"):
        assert "not a public address" in result.error
    assert server.received == []


@pytest.mark.usefixtures("second_loopback")
def test_name_with_an_unlisted_address_goes_through_the_proxy(server):
    addresses = ["127.0.0.1", "127.0.0.2"]
    with socket.create_server(("127.0.0.2", server.port)):
        post(server, "erp.example", resolve=lambda *_: addresses, ALLOW="127.0.0.0/8", NO_PROXY="127.0.0.1")
    assert routes(server) == ["proxy"]


@pytest.mark.usefixtures("second_loopback")
@pytest.mark.parametrize(
    ("allowed", "direct", "error"),
    [("127.0.0.0/8", "127.0.0.2", "only through the proxy"), ("127.0.0.2", "127.0.0.0/8", "not a public address")],
)
def test_name_that_changes_its_address_bypasses_neither_proxy_nor_guard(server, allowed, direct, error):
    lookups = [["127.0.0.2"], ["127.0.0.1"]]
    with socket.create_server(("127.0.0.2", server.port)):
        [result] = post(server, "erp.example", resolve=lambda *_: lookups.pop(0), ALLOW=allowed, NO_PROXY=direct)
    assert error in result.error
    assert server.received == []


@pytest.mark.parametrize(
    ("name", "value"), [("NO_PROXY", "127.0.0.1,.example"), ("NO_PROXY", "*"), ("PROXY_RESOLVES", "maybe")]
)
def test_invalid_proxy_rule_is_refused_at_the_start(name, value):
    with pytest.raises(UsageError, match=f"JOBRUNNER_WEBHOOK_{name}"):
        able({"outbox_dispatch": outbox_dispatch}, {f"JOBRUNNER_WEBHOOK_{name}": value}, named=False)


@pytest.mark.parametrize("environ", [{}, {"JOBRUNNER_WEBHOOK_PROXY_RESOLVES": " "}, {"JOBRUNNER_WEBHOOK_ALLOW": "erp"}])
def test_runner_without_proxy_rules_starts(environ):
    handlers = {"outbox_dispatch": outbox_dispatch}
    assert able(handlers, environ, named=True) == handlers


@pytest.mark.slow
def test_runner_exits_if_no_proxy_has_a_host_name(dsn):
    with jobrunner(dsn, JOBRUNNER_WEBHOOK_NO_PROXY="erp.example") as runner:
        assert runner.end() == 2
        assert "not host names: 'erp.example'" in runner.log


@pytest.mark.slow
def test_one_poster_serves_internal_and_outside_consumers_behind_squid(server, tmp_path):
    ca_file, tls = company_signed(tmp_path, "shop.example")
    with hooks(tls) as secure, squid("shop.example", server.port, secure.port) as proxy:
        internal = server.url(host="erp.example")
        urls = [internal, server.url(host="shop.example"), f"https://shop.example:{secure.port}/ok"]
        variables = {"PROXY": proxy, "ALLOW": "127.0.0.1", "CA_FILE": ca_file}
        assert [result.status for result in post_all(urls, **variables)] == [403, None, None]
        assert post_all(urls * 2, NO_PROXY="127.0.0.1", PROXY_RESOLVES="true", **variables) == [DELIVERED] * 6
    assert ["via" in request.headers for request in server.received] == [False, True] * 2
    for request in server.received + secure.received:
        assert request.headers.keys().isdisjoint({"authorization", "proxy-authorization"})
