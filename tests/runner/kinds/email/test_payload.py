"""enqueue_email and the runner accept the same payloads."""

import re

import pytest

from factories.jobs import call, job, refused
from jobrunner.errors import PermanentError
from jobrunner.kinds.email.payload import KEYS, read_payload
from servers.cluster import ROOT

GOOD = {"to": ["a@example.org"], "subject": "s", "text": "t"}
FILE = {"filename": "secret.pdf", "content_type": "application/pdf", "content": "secretAA"}
NOT_LINES = [
    7, ["secret"], "secret\r\nBcc: x@example.net", "secret\n", "a\u2028b", "secret" * 151, "=?utf-8?Q?a=0Ab?=",
    "=?utf-8?b?eA0KQg?=",
]  # fmt: skip


def files(key, *values):
    return [{"attachments": [FILE | {key: value}]} for value in values]


VALID = [
    {"from": "b@example.net"},
    {"from": {"address": "b@example.net", "name": "Bé, <B>"}},
    {"attachments": [], "headers": {}},
    {"attachments": [FILE] * 100},
    {"subject": "=?utf-8?b?w6Q=?= =?utf-8?b?w?="},
    {"to": ["a@example.org", {"address": "A@example.org"}], "unsubscribe_url": "HTTPS://example.org/U?a[]=%20"},
    {"headers": {"x-a": "", "X-" + "b" * 74: "ü", "list-id": "News <n.example.org>", "References": "<a@b> <c@d>"}},
    *files("content", "", "YQ==", "YW\r\nI=\n"),
    *files("content_type", "image/svg+xml", 'text/calendar; method=REQUEST;charset="utf-8"'),
    *files("content_id", "logo", "logo.png@example.org"),
    *files("filename", "😀" * 255),
]
INVALID = [
    {"cc": []},
    {"html": 7},
    {"to": "a@example.org"},
    {"to": [["a@example.org"]]},
    {"reply_to": {"address": "a@example.org"}},
    {"to": ["a@example.org", "b@example.org"], "unsubscribe_url": "https://example.org/secret"},
    *({"unsubscribe_url": url} for url in (7, "http://example.org/secret", "https:///secret", "https://a/secret>")),
    *({"from": one} for one in ("", 7, {}, ["a@b"], "A <a@b>", {"address": "a@b", "nmae": "A"})),
    *({"from": {"address": "a@b", "name": name}} for name in NOT_LINES),
    *({"attachments": given} for given in (FILE, "secret", ["secret"], [None], [[]], [FILE] * 101)),
    {"attachments": [FILE | {"content_id": "secret"}] * 2},
    *files("path", "secret"),
    *files("filename", None, "", "x" * 256, *NOT_LINES),
    *files("content", None, 1234, "secret", "secret-_", "YQ==YQ==", "Y===", "YQ =", "ääää"),
    *files("content_type", None, "pdf", "Message/rfc822", "multipart/mixed", "a/b; c", "a/ä", *NOT_LINES),
    *files("content_id", "", "<secret>", "ä", *NOT_LINES),
    *({"headers": given} for given in ([], "secret", {"X-A": "", "x-a": ""}, {f"X-{n}": "" for n in range(101)})),
    *({"headers": {name: "secret"}} for name in ("Bcc", "From", "X-", "X-A: b", "X-A\n", "X-ä", "X-" + "a" * 75)),
    *({"headers": {"X-A": value}} for value in NOT_LINES),
    *({"headers": {"List-Id": value}} for value in ("", " ", "secretä", "=?utf-8?q?secret?=", *NOT_LINES)),
]


def test_both_accept_a_valid_payload(conn, tenant):
    for changed in VALID:
        read_payload(GOOD | changed)
        [row] = call(conn, "enqueue_email", tenant_id=tenant, payload=GOOD | changed)
        assert job(conn, row["enqueue_email"])["payload"] == GOOD | changed


def test_both_refuse_an_invalid_payload_without_quoting_its_secrets(conn, tenant):
    for changed in INVALID:
        with pytest.raises(PermanentError, match=r"^(?!.*secret)"):
            read_payload(GOOD | changed)
        with refused("MJ005") as caught:
            call(conn, "enqueue_email", tenant_id=tenant, payload=GOOD | changed)
        assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("changed", "remedy"),
    [
        ({"attachments": [{"filename": "a", "content": ""}]}, "application/octet-stream"),
        ({"headers": {"list-unsubscribe": "<https://example.org>"}}, "unsubscribe_url"),
    ],
)
def test_both_name_the_remedy(conn, tenant, changed, remedy):
    with pytest.raises(PermanentError, match=remedy):
        read_payload(GOOD | changed)
    with refused("MJ005") as caught:
        call(conn, "enqueue_email", tenant_id=tenant, payload=GOOD | changed)
    assert remedy in caught.value.diag.message_hint


def test_send_email_accepts_an_encoded_word_that_only_seems_to_have_a_line_break(conn, tenant):
    subject = "=?utf-16be?b?Tgo=?="  # U+4E0A
    [row] = call(conn, "send_email", tenant_id=tenant, to=["a@example.org"], subject=subject, text="t")
    assert read_payload(job(conn, row["send_email"])["payload"]).subject == subject


def test_the_manual_lists_the_keys_that_both_know():
    reference = (ROOT / "docs/built-in-jobs/email.md").read_text().split("## Email payload")[1].split("\n\n")[1]
    assert set(re.findall(r"^\| `(\w+)`", reference, re.MULTILINE)) == KEYS
    [in_sql] = re.findall(r"c_keys constant .*{(.*)}", (ROOT / "sql/kinds/email/_payload.sql").read_text())
    assert set(in_sql.split(",")) == KEYS
