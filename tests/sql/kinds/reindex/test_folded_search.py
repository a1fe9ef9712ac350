"""What mdm.folded_query finds in the vectors of mdm.folded_vector."""

import string
import unicodedata

import psycopg
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from psycopg.types.json import Jsonb

from factories.jobs import value
from jobrunner.schema.files import text_of

VECTOR = "mdm.folded_vector(jsonb_populate_record(null::mdm.ddm_entity, %s), '{description, name}')"
MUELLER = ["Mueller", "Muller", "münchen MÜLLER", "Müller Mün", " Mu\u0308ller, Muen ! "]
# A stored text, the searches that find it, and some that do not.
CASES = [
    ("Müller München", MUELLER, ["Mül München", "Müller Berlin", "Müller | Berlin", "ller"]),
    ("Mu\u0308ller Mu\u0308nchen", MUELLER, []),
    ("Schroeder Hauptstraße Łódź", ["Schröder", "Hauptstrasse", "HAUPTSTRAẞE", "Lodz"], []),
    ("ART-2026-4711", ["4711", "ART 2026", "ART-2026-47"], ["ART-2026-48"]),
    ("DS-7604NI-E1/4P/A 12e3x", ["DS-7604NI", "4p", "12e", "12e3", "12e3x"], []),
    ("Kabel schwarz/rot", ["Kabel", "schwarz", "rot"], []),
    ("Sechskantschr.verzinkt", ["Sechskantschr", "verzinkt"], []),
    ("„Müller“ Hamburg\u2013Altona", ["Müller Hamburg Altona"], []),
    ("TESA™ Band", ["TESA Band", "tesa® band"], []),
    ("<max@firma.example>", ["max firma example", "<max@firma.example>"], []),
    ("<6 bar Messing >", ["6 bar Messing"], []),
    ("<max 6 bar Temperatur >5 <leer> <a oder b>", ["max Temperatur 5 leer oder"], []),
    ("MAN Truck", ["MAN"], []),
    ("<strong>K&uuml;hlschrank</strong>", ["Kühlschrank", "Kuehlschrank"], ["strong", "uuml"]),
    ('<P class="x">Caf&eacute;<br/>gro&szlig;&nbsp;&amp;&#160;gut</P>', ["cafe groß gut"], ["class", "br", "amp"]),
    ("Black&Decker; Bosch", ["Decker"], []),
    ("R&D &amp K&uuml GROẞ", ["r d amp k uuml gross"], []),
    ("M&#252;ller K&#xFC;hl &#0;&#xD800;&#9999999; C&oelig;ur 5 m&sup2;", ["Mueller Kühl coeur m2"], ["252"]),
    ("<!-- wp -->CO<sub>2</sub><style>p {color: red}</style> gas<!-- wp -->", ["CO2 gas", "co 2"], ["wp", "red"]),
    ("L\u2019Oréal McDonalds Müller's", ["Loreal oreal", "McDonald's", "Mueller Muellers Mullers l"], []),
    ("Schraube M8x40 Ø12", ["M8 Schraube", "M8x", "M8\u00d740", "M8 x 40", "12", "Ø 12", "Ø12"], ["M8x50"]),
    ("Baur", ["Baur"], ["Bauer"]),
    ("Citroën Việt Timișoara İSTANBUL", ["Citroen Viet Timisoara istanbul"], ["Citroeen"]),
    ("Kühl\u00adschrank\u00a0O\u2019Brien", ["Kühlschrank O'Brien"], []),
    ("Rohr 1½ 20 m²", ["1 1/2 m2"], ["11"]),
    ("Нижний Αθήνα 東京、ガス 서울 दिल्ली القاهرة", ["Нижний Αθήνα 東京 ガス 서울 दिल्ली القاهرة"], ["大阪"]),
]
UNDECOMPOSED = {"æ": "ae", "œ": "oe", "ß": "ss", "þ": "th"}
UNDECOMPOSED |= dict(zip("ðđħ\u0131ĸŀłŉŋøŧ", "ddhikllnnot", strict=True))


def entity(name=None, key=None, **attributes):
    return Jsonb({"entity_key": key, "attributes": {"name": name, **attributes}})


def finds(conn, stored, typed):
    return value(conn, f"select exists (select where {VECTOR} @@ mdm.folded_query(%s))", stored, typed)


@pytest.fixture(scope="module", params=["C", "C.UTF-8"])
def search(request, pg_server):
    """A database in each locale, with nothing but the search."""
    with psycopg.connect(pg_server.dsn("postgres"), autocommit=True) as admin:
        admin.execute(f"create database folding template template0 locale '{request.param}'")
        with psycopg.connect(pg_server.dsn("folding"), autocommit=True) as conn:
            conn.execute("create schema mdm; create table mdm.ddm_entity (entity_key varchar, attributes jsonb)")
            for name in ("_folding", "folded_vector", "folded_query"):
                conn.execute(text_of(f"kinds/reindex/{name}.sql"))
            yield conn
        admin.execute("drop database folding with (force)")


@pytest.mark.parametrize(("stored", "found_by", "not_found_by"), CASES, ids=range(len(CASES)))
def test_ordinary_searches(search, stored, found_by, not_found_by):
    assert [typed for typed in found_by + not_found_by if finds(search, entity(stored), typed)] == found_by


def test_every_letter_of_latin_1_and_latin_extended_a_folds(search):
    for letter in filter(str.isalpha, [*map(chr, range(0xC0, 0x180)), "ẞ", *string.ascii_letters]):
        decomposed = unicodedata.normalize("NFKD", letter).encode("ascii", "ignore").decode().lower()
        plain = UNDECOMPOSED.get(letter.lower(), decomposed)
        assert finds(search, entity(f"x{letter}y"), f"x{plain}y"), letter
        assert finds(search, entity(f"x{plain}y"), f"x{letter}y"), letter


def test_vectors_stay_as_released(conn):
    """Platforms have stored these, so later releases must find them without a reindex."""
    name = ["Müller & Söhne™", {"street": "Große Str. 5½", "open": True}, -12.5, None, "Łódź москва 東京"]
    stored = entity(name, "ÄRT-47/11", description="<p>K&uuml;hl&nbsp;Œuvre</p>", iban="hidden")
    assert value(conn, f"select {VECTOR}::text", stored) == (
        "'1':12 '11':3A '12':14 '2':13 '47':2A '5':11,15 'aert':4A 'art':1A 'grosse':9 'kuehl':19 'kuhl':5 'lodz':16 "
        "'mueller':20 'muller':7 'oeuvre':6 'soehne':21 'sohne':8 'str':10 'москва':17 '東京':18"
    )
    assert value(conn, f"select {VECTOR}::text", entity("O'Brien M8x40 Ø12")) == (
        "'12':7 '40':5 'brien':2 'm8':3 'm8x40':9 'o':1,6 'o12':10 'obrien':8 'x':4"
    )


@pytest.mark.parametrize("typed", ["4711", "ART 2026", "ART-2026-47"])
def test_match_in_the_key_outranks_one_in_an_attribute(conn, typed):
    in_key, in_name = entity("Hammer", "ART-2026-4711"), entity("ART-2026-4711", "1")
    rank = f"select ts_rank({VECTOR}, mdm.folded_query(%s))"
    assert finds(conn, in_key, typed)
    assert value(conn, rank, in_key, typed) > value(conn, rank, in_name, typed)


@pytest.mark.parametrize("typed", [None, "", "  ", "!&|():*'\\<->", "\u0308"])
def test_search_without_a_word_finds_nothing_and_says_nothing(conn, typed):
    notices = []
    conn.add_notice_handler(notices.append)
    assert not finds(conn, entity("a !&|"), typed)
    assert notices == []


@settings(max_examples=300, derandomize=True, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.text(st.characters(codec="utf-8", min_codepoint=1) | st.sampled_from("aü1e'\\:*!|( -.\u0308"), max_size=20))
def test_any_text_finds_itself(search, text):
    assert finds(search, entity(key=f"word {text}"), f"word {text}")


@pytest.mark.parametrize("setting", ["standard_conforming_strings = off", "default_text_search_config = german"])
def test_search_does_not_depend_on_the_sessions_settings(conn, request, setting):
    if "strings" in setting:
        request.getfixturevalue("nonstandard_strings")
    conn.execute(f"set {setting}")
    assert finds(conn, entity("<b>MAN</b> K&uuml;hler ½"), "man Kuehler 1")


LONG = {
    "one word": "repeat('x', 3000000)",
    "many words": "(select string_agg('ä' || to_hex(n), '-') from generate_series(1, 200000) n)",
    "wide words": "(select string_agg('ä' || chr(131072 + n), ' ') from generate_series(1, 40000) n)",
    "expanding ligatures": "repeat(chr(65018), 100000)",
    "longer in lower case": "repeat(chr(570), 1000)",
    "accents alone": "repeat(chr(769) || chr(790), 50000)",
    "open tags": "repeat('<a x=', 20000)",
    "open comments": "repeat('<!-- <style ', 9000)",
    "entities": "(select string_agg('&#' || n || ';', '') from generate_series(1, 20000) n)",
    "many values": "array(select generate_series(1, 200000))",
    "huge numbers": "array_fill('1e131000'::jsonb, array[10000])",
}


@pytest.mark.parametrize("shape", LONG)
def test_long_value_neither_fails_nor_crowds_out_the_name(search, shape):
    attributes = f"jsonb_build_object('description', {LONG[shape]}, 'name', 'Müller')"
    vector = f"mdm.folded_vector((repeat('key ', 500000), {attributes}), '{{description, name}}')"
    assert value(search, f"select {vector} @@ mdm.folded_query('Müller key')")


@pytest.mark.parametrize("piece", ["x", "ä ", "\ufdfa", "\u023a", "\U00020000", "서"])
def test_long_search_does_not_fail(search, piece):
    assert not finds(search, entity("Müller"), piece * 100_000)
