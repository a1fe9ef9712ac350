"""A redacted value stays hidden however a text spells or cuts it, and the rest of the text stays readable."""

import json
import random
import re
from urllib.parse import quote, quote_plus

import pytest

from factories.jobs import call, claim_one, enqueue, job, make_kind, value
from jobrunner import Snooze
from jobrunner.execution.outcome import TRACEBACK_CHARACTERS, clean
from jobrunner.util.free_retry_count import FreeRetry
from jobrunner.util.secret_values import Secrets
from runnerkit import drain

KIND = "signup"
LETTERS = "GHJKLMNPQRSTWXYZ"
ODD = " \"'\\/\n\t\x08\x7f%+&=@:?\xa0üЖ€\u200b😀\U000e0001"
SPELLINGS = [
    str,
    lambda text: json.dumps(text)[1:-1],
    lambda text: json.dumps(text, ensure_ascii=False)[1:-1],
    lambda text: json.dumps(text)[1:-1].replace("/", "\\/").replace("&", "\\u0026"),
    lambda text: repr(text)[1:-1],
    lambda text: ascii(text)[1:-1],
    lambda text: repr(text.encode())[2:-1],
    quote,
    quote_plus,
    lambda text: quote(text, safe="/@:+&='"),
    lambda text: re.sub("%..", lambda match: match[0].lower(), quote(text, safe="")),
]


def secret(rng, length):
    odd = rng.sample(ODD, rng.randrange(4))
    inner = "".join(rng.choice(odd if odd and rng.random() < 0.3 else LETTERS) for _ in range(length - 2))
    return rng.choice(LETTERS) + inner + rng.choice(LETTERS)


@pytest.fixture(params=["database", "bulk call"])
def redact(request, conn):
    make_kind(conn, KIND, redact=["secret"])

    def remove(secrets, texts):
        payload = {"user": [{"secret": secrets}]}
        if request.param == "bulk call":  # the values are those of another job, which the database does not know
            shared = Secrets(["secret"], [json.dumps(payload)])
            return [shared.remove_from(text) for text in texts]
        return value(conn, "select mdm.redact_texts(%s, %s)", enqueue(conn, KIND, payload), texts)

    return remove


def test_whole_value_is_hidden_in_every_spelling(redact):
    rng = random.Random(1)
    for _ in range(20):
        first = secret(rng, rng.choice([3, 4, 9, 32]))
        texts = [f"{spell(first)}: bad <{spell(first)}> (50% of a\\b+c)" for spell in SPELLINGS]
        assert set(redact([first], texts)) == {"[redacted]: bad <[redacted]> (50% of a\\b+c)"}, first


def test_values_that_overlap_or_contain_each_other_are_all_hidden(redact):
    rng = random.Random(2)
    for _ in range(20):
        whole = secret(rng, rng.choice([20, 50, 200]))
        secrets = [whole[:12], whole[7:], whole[9:14], whole[2:4], f"GG{rng.choice(SPELLINGS)(whole[:12])}HH"]
        texts = [f"bad <{spell(each)}>" for spell in SPELLINGS for each in (whole, secrets[-1])]
        assert set(redact(secrets, texts)) <= {"bad <[redacted]>", "bad <[redacted]"}, secrets


def test_long_value_that_a_handler_shortened_is_hidden(redact):
    rng = random.Random(3)
    for _ in range(10):
        first = secret(rng, 100)
        texts = [f"bad <{spell(first[: rng.randrange(32, 99)])}...>" for spell in SPELLINGS]
        assert set(redact([first], texts)) == {"bad <[redacted]"}, first


def test_value_at_which_a_traceback_or_error_was_cut_is_hidden(redact):
    rng = random.Random(4)
    for spell in SPELLINGS:
        first = "GHJK" + secret(rng, rng.choice([30, 300, 30_000])) + "WXYZ"
        spelled = spell(first)
        left_over = rng.choice([4, 20, rng.randrange(4, min(len(spelled), 7000))])
        traceback = (spelled + "> is bad".ljust(TRACEBACK_CHARACTERS - left_over, "."))[-TRACEBACK_CHARACTERS:]
        error = "bad <".rjust(8192 - left_over, ".") + spelled
        shown = redact([first], [clean(traceback), clean(error)])
        assert shown[0].startswith("[redacted]> is bad..."), (first, left_over)
        assert shown[1].endswith("...bad <[redacted]"), (first, left_over)


def test_traceback_that_lost_both_ends_of_a_value_is_hidden(redact):
    first = "".join(random.Random(5).choices("абвгдежз", k=20_000))
    assert redact([first], [clean(first[-TRACEBACK_CHARACTERS:])]) == ["[redacted]"]


def test_text_without_a_value_is_unchanged_whatever_its_escapes(redact):
    rng = random.Random(6)
    parts = (
        r"\ \u \ud83d \ude00 \u0000 \x00 \xed\xa0\x80 \U00110000 \U0000d800 % %00 %C0%80 %ED%A0%80 %F4%90%80%80 %C3 +"
    )
    texts = ["".join(rng.choices([*parts.split(), "a", "0", " "], k=12)) for _ in range(100)]
    texts += ["", "timed out " * 900]
    assert redact(["GHJK", "Z", "it timed out again"], texts) == texts


@pytest.mark.parametrize(
    ("secrets", "text", "shown"),
    [
        (["GHJK", 500], "got GHJK500.", "got [redacted]."),
        (["ann@example.org"], "to=Ann%40Example.org&x=1", "to=[redacted]&x=1"),
        (["Zoë"], "Zo%C3%AB and Zo%C3%ABs", "[redacted] and Zo%C3%ABs"),
        (["G" * 40 + "+H"], f"key {'G' * 40}+H has expired", "key [redacted] has expired"),
        (["Subject: hello"], "Subject: hello is bad", "[redacted] is bad"),
        (["Иван"], json.dumps("ЖИванЖ, Пётр"), r'"\u0416[redacted]\u0416, \u041f\u0451\u0442\u0440"'),
        (["жя李明"], quote("жжя李明明"), f"{quote('ж')}[redacted]{quote('明')}"),
        (["a.*(b", "[a-z]+"], "axx(b, a.*(b and word", "axx(b, [redacted] and word"),
        (["abc4711"], "user_abc4711: checking", "user_[redacted]: checking"),
    ],
)
def test_examples(redact, secrets, text, shown):
    assert redact(secrets, [text]) == [shown]


def test_shortened_value_is_hidden_although_it_begins_with_another(redact):
    [shown] = redact(["G" * 40, "G" * 40 + "HJKLMN", "G" * 40 + "Z"], [f"bad {'G' * 40}HJK..."])
    assert shown.rstrip(".") == "bad [redacted]"


def test_bulk_call_keeps_the_text_after_a_value_that_begins_like_others():
    urls = [f"https://files.example.org/exports/{number}" for number in (1, 12, 123, 2)]
    shared = Secrets(["url"], [json.dumps({"url": url}) for url in urls])
    assert shared.remove_from(f"{urls[1]} is gone") == "[redacted] is gone"


def test_part_of_an_address_is_hidden_in_the_case_that_a_whole_one_has(conn):
    address = "Annabelle.Featherstonehaugh@Mail.Example.org"
    lower = address.lower()
    texts = [f"{quote(lower)}: {lower[:35]}...", f"bad {lower[:35]}...\nDETAIL: {lower}", "." * 8000 + lower[:20]]
    make_kind(conn, KIND, redact=["secret"])
    shown = value(conn, "select mdm.redact_texts(%s, %s)", enqueue(conn, KIND, {"secret": address}), texts)
    assert shown == ["[redacted]: [redacted]", "bad [redacted]", "." * 8000 + "[redacted]"]


def test_number_is_hidden_as_a_worker_prints_it(conn):
    make_kind(conn, KIND, redact=["secret"])
    job_id = enqueue(conn, KIND)
    conn.execute("""update mdm.aa_job set payload = '{"secret": 12.50}'""")
    assert value(conn, "select mdm.redact_texts(%s, '{12.5 of 12}')", job_id) == ["[redacted] of 12"]


@pytest.mark.parametrize("name", ["HandlerTimeout", *(f"{cause.value}_1" for cause in FreeRetry)])
def test_name_that_runners_read_is_kept(conn, name):
    make_kind(conn, KIND, redact=["secret"])
    job_id = enqueue(conn, KIND, {"secret": name})
    call(conn, "release_job", job_id=job_id, lease_no=claim_one(conn, KIND)["lease_no"], reason=f"{name}: {name}")
    assert job(conn, job_id)["last_error"] == f"released: {name}: [redacted]"


def test_operator_sees_no_value_in_what_a_runner_stores(conn, dsn, connect):
    def handler(job, ctx):
        first = job.payload["secret"]
        ctx.progress(1, 2, "GHJK471: checking")
        if first == "GHJK471":
            raise Snooze(600, f"{first}: busy")
        raise ValueError(f"{json.dumps(job.payload)} {job.payload} /?q={quote_plus(first)}")

    make_kind(conn, KIND, max_attempts=1, redact=["secret"])
    secrets = ["GHJK471", "GHJü \"'\nKLM", secret(random.Random(7), 20_000)]
    job_ids = [enqueue(conn, KIND, {"secret": each}) for each in secrets]
    drain(dsn, {KIND: handler})
    monitor = connect(role="mdm_monitor")
    snoozed, short, long = (call(monitor, "show_job", job_id=job_id)[0] for job_id in job_ids)
    assert snoozed["last_error"] == "released: [redacted]: busy"
    assert snoozed["progress"]["note"] == "[redacted]: checking"
    assert short["last_error"] == """ValueError: {"secret": "[redacted]"} {'secret': '[redacted]'} /?q=[redacted]"""
    assert short["traceback"].endswith(short["last_error"])
    assert (long["last_error"], long["traceback"]) == ('ValueError: {"secret": "[redacted]', "[redacted]")


@pytest.mark.parametrize(
    ("secrets", "expected"),
    [
        ([0, 1, "42"], "0 1 42 123 Wu 李明"),
        ({"visits": 0, "house": {"number": "42"}}, "0 1 42 123 Wu 李明"),
        ({"code": 123, "names": ["Wu", "李明"]}, "0 1 42 [redacted] [redacted] [redacted]"),
        (42, "0 1 [redacted] 123 Wu 李明"),
        ("1", "0 [redacted] 42 123 Wu 李明"),
        ([{"Secret": 42, "visits": 1}], "0 1 [redacted] 123 Wu 李明"),
    ],
)
def test_one_or_two_digits_are_a_secret_only_directly_under_a_redacted_key(redact, secrets, expected):
    assert redact(secrets, ["0 1 42 123 Wu 李明"]) == [expected]
