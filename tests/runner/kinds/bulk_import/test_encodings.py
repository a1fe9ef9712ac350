"""Unicode is read as it is, and any other text only in the code page that the user names."""

import io
import json

import pytest

from jobrunner.kinds.bulk_import import ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.columns import ColumnMatcher
from jobrunner.kinds.bulk_import.db import Attribute
from jobrunner.kinds.bulk_import.encoding import BLOCK_BYTES
from jobrunner.kinds.bulk_import.files import open_table
from jobrunner.kinds.bulk_import.reader import Reader


def staged(content, encoding=None):
    options = ReadOptions(encoding=encoding)
    matcher = ColumnMatcher([Attribute("name", None, "text", False)], "code", options)
    with open_table(io.BytesIO(content), matcher, options) as table:
        return [json.loads(row[2])["name"] for row in Reader(table, matcher, options, merge=True).staging_rows()]


def refusal(content, encoding=None):
    with pytest.raises(ImportFileError) as raised:
        staged(content, encoding)
    return str(raised.value)


@pytest.mark.parametrize(
    "saved_as", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be"]
)
def test_unicode_needs_no_option(saved_as):
    assert staged("code,name\na,Kağıt \ufffd\n".encode(saved_as)) == ["Kağıt \ufffd"]


@pytest.mark.parametrize(
    ("word", "code_page"),
    [
        *[("Köln", "cp1252"), ("„Spaß“", "cp1252"), ("Marìa López", "cp1252"), ("Kağıt", "cp1254")],
        *[("Gdańsk", "cp1250"), ("Москва", "cp1251"), ("Köln", "mac-roman"), ("Köln", "cp850"), ("東京", "cp932")],
    ],
)
def test_code_page_must_be_named(word, code_page):
    content = f"code,name\na,Ann\nb,{word}\n".encode(code_page)
    message = refusal(content)
    assert message.startswith("line 3 is not valid utf-8: 'b,")
    assert message.endswith(
        'save the file as "CSV UTF-8" or xlsx, or name its code page with --encoding; '
        "Western Excel uses cp1252 on Windows, and mac-roman on a Mac"
    )
    assert staged(content, code_page) == ["Ann", word]


@pytest.mark.parametrize("given", ["latin1", "ISO-8859-1"])
@pytest.mark.parametrize(("name", "saved_as"), [("5 € \u2013 l\u2019été", "cp1252"), ("Größe ¤ ÿ", "latin1")])
def test_latin1_is_read_as_cp1252(name, saved_as, given):
    assert staged(f"code,name\na,{name}\n".encode(saved_as), given) == [name]


@pytest.mark.parametrize(
    ("name", "iso", "windows"), [("Śląsk", "iso8859-2", "cp1250"), ("5 €", "iso8859-15", "cp1252")]
)
def test_windows_file_is_refused_in_an_iso_code_page(name, iso, windows):
    text = f"code,name\na,{name}\n"
    message = refusal(text.encode(windows), iso)
    assert message.startswith(f"in {iso}, line 2 has a control character: 'a,")
    assert windows in message
    assert staged(text.encode(windows), windows) == [name]
    assert staged(text.encode(iso), iso) == [name]


def test_failing_line_is_quoted_and_counted_across_blocks():
    header = "code,name\r\n"
    padding = "a," + "x" * (BLOCK_BYTES - len(header) - len("a,\r")) + "\r\n"  # the block ends between CR and LF
    content = (header + padding + "b," + "y" * 100 + " Köln\r\nc,Ulm\r\n").encode("cp1252")
    assert refusal(content).startswith(f"line 3 is not valid utf-8: '{'y' * 38} K\ufffdln':")


@pytest.mark.parametrize("encoding", [None, "UTF8"])
@pytest.mark.parametrize(("bad_line", "good_line"), [(2, 3), (3, 2)])
def test_mixed_file_gets_no_advice_that_would_garble_its_good_lines(bad_line, good_line, encoding):
    lines = {bad_line: "a,Köln\n".encode("cp1252"), good_line: "b,Łódź \ufffd\n".encode()}
    assert refusal(b"code,name\n" + lines[2] + lines[3], encoding) == (
        f"line {bad_line} is not valid utf-8: 'a,K\ufffdln': in UTF-8, line {good_line} reads 'b,Łódź \ufffd'; "
        "if that is right, the file mixes encodings, so correct it in a text editor or export it again; "
        'otherwise save the file as "CSV UTF-8" or xlsx'
    )


@pytest.mark.parametrize(("words", "code_page"), [(["Gdańsk", "SPÓŁKA"], "cp1250"), (["北京", "水"], "gbk")])
def test_code_page_with_a_line_that_is_utf8_by_accident_gets_a_remedy(words, code_page):
    message = refusal("code,name\na,{}\nb,{}\n".format(*words).encode(code_page))
    assert "in UTF-8, line 3 reads" in message
    assert message.endswith('otherwise save the file as "CSV UTF-8" or xlsx')


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("code,name\n".encode("utf-8-sig") + "a,Köln\n".encode("cp1252"), "line 2 is not valid utf-8: 'a,K\ufffdln'"),
        ("code,name\na,Ann\n".encode("utf-16")[:-1], "the file is not valid utf-16"),
    ],
)
def test_damaged_file_with_a_byte_order_mark_gets_no_advice_of_an_option(content, problem):
    assert refusal(content, "cp1252") == f"{problem}: correct it in a text editor, or export the file again"


def test_wrong_code_page_is_named_with_its_line():
    message = refusal("code,name\na,Düren\n".encode("cp850"), "cp1252")
    assert message.startswith("line 2 is not valid cp1252: 'a,D\ufffdren'")
    assert message.endswith("or pass another --encoding")


@pytest.mark.parametrize("saved_as", ["utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("given", ["cp1252", "utf-8", "utf-16-be"])
def test_byte_order_mark_wins_over_the_option(saved_as, given):
    assert staged("code,name\na,Köln\n".encode(saved_as), given) == ["Köln"]


@pytest.mark.parametrize("code_page", ["cp1252", "latin-1", "cp1250", "mac-roman"])
def test_utf8_with_accents_is_not_read_in_a_code_page(code_page):
    content = ("code,name\n" + "a,A\n" * 300_000 + "b,Köln\n").encode()
    assert "valid UTF-8, in which line 300002 reads 'b,Köln': if that is right, leave out" in refusal(
        content, code_page
    )


def test_code_page_that_is_valid_utf8_by_accident_shows_the_garbled_reading():
    assert "reads 'a,SP\u04e3KA'" in refusal("code,name\na,SPÓŁKA\n".encode("cp1250"), "cp1250")


@pytest.mark.parametrize("name", ["Ann", "Ã¶ and ö"])
def test_given_code_page_holds_unless_the_whole_file_is_utf8_with_accents(name):
    assert staged(f"code,name\na,{name}\n".encode("cp1252"), "cp1252") == [name]


@pytest.mark.parametrize("encoding", [None, "cp1252"])
def test_file_that_is_not_text_gets_no_advice_of_a_code_page(encoding):
    assert "contains a NUL character" in refusal(b"\x89PNG\r\n\x1a\n\x00\x00", encoding)
    assert "line 1 has more than" in refusal(b"\xe4" * 3 * BLOCK_BYTES, encoding)


@pytest.mark.parametrize("name", ["ANSI!", "hex", "undefined", "cp\0"])
def test_unknown_encoding_is_refused(name):
    with pytest.raises(ImportFileError, match="--encoding must be a name such as cp1252"):
        ReadOptions(encoding=name)
