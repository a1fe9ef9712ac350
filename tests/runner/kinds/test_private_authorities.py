"""Mail and webhooks trust a company's authority that Python's strict X.509 checks would refuse."""

import asyncio
import ssl
from email.headerregistry import Address
from functools import partial
from ipaddress import ip_network

import pytest

from devkit.demo.hooks import SECRET, hooks
from devkit.demo.postbox import postbox
from jobrunner.kinds.email.mail import MailUnavailable
from jobrunner.kinds.email.message import compose
from jobrunner.kinds.email.sessions import SessionPool
from jobrunner.kinds.email.settings import SmtpSettings
from jobrunner.kinds.outbox import http
from jobrunner.kinds.outbox.webhook import WebhookSettings
from servers.certificates import company_signed, self_signed

SENDER = Address("MDM", "mdm", "example.org")


def error_of_mail(tls, server, ca_file):
    [mail] = compose({"to": ["a@example.org"], "subject": "s", "text": "t"}, SENDER)
    with postbox(**{"ssl_context" if tls == "tls" else "tls_context": server}) as (box, port):
        try:
            with SessionPool().session(SmtpSettings("localhost", port, SENDER, tls, ca_file=ca_file)) as session:
                session.send(mail)
        except MailUnavailable as error:
            return str(error)
    assert box.addressees == ["a@example.org"]
    return None


def error_of_webhook(server, ca_file):
    settings = WebhookSettings(30.0, 8, (ip_network("127.0.0.1"),), ca_file)
    poster = http.HttpPoster(settings, lambda *_: ["127.0.0.1"])
    with hooks(server) as consumer:
        return asyncio.run(poster.post(f"https://localhost:{consumer.port}/", SECRET, "evt_1", "{}")).error


@pytest.fixture(params=["starttls", "tls", "webhook"])
def error_of(request):
    return error_of_webhook if request.param == "webhook" else partial(error_of_mail, request.param)


@pytest.fixture(params=["our CA file", "the system"])
def trust(request, monkeypatch):
    """Trust an authority in one of two ways, and return the setting of our CA file."""
    if request.param == "our CA file":
        return str
    return lambda authority: monkeypatch.setenv("SSL_CERT_FILE", str(authority))


def test_trusted_authority_is_accepted(error_of, trust, tmp_path):
    ca_file, server = company_signed(tmp_path, "localhost")
    assert error_of(server, trust(ca_file)) is None


def test_wrong_name_is_refused(error_of, trust, tmp_path):
    ca_file, server = company_signed(tmp_path, "other.example")
    assert "Hostname mismatch" in error_of(server, trust(ca_file))


def test_expired_certificate_is_refused(error_of, trust, tmp_path):
    ca_file, server = company_signed(tmp_path, "localhost", expiry_year=2001)
    assert "certificate has expired" in error_of(server, trust(ca_file))


def test_unknown_authority_is_refused(error_of, trust, tmp_path):
    _, server = company_signed(tmp_path, "localhost")
    assert "unable to get local issuer" in error_of(server, trust(self_signed(tmp_path)[0]))


def test_only_the_strict_flag_is_cleared():
    expected = ssl.create_default_context().verify_flags & ~ssl.VERIFY_X509_STRICT
    assert SmtpSettings("localhost", 587, SENDER).tls_context().verify_flags == expected
    assert http._tls(None).verify_flags == expected
