"""Read payloads from an option, a file or stdin. They stay JSON text, so that numbers keep all their digits."""

import json
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NoReturn

from jobrunner.api.app import MAX_JOBS_PER_CALL
from jobrunner.errors import UsageError
from jobrunner.util.json_depth import check_depth

MAX_BYTES: Final = 32 << 20
# jsonb needs at least 4 bytes per key or value, so no payload of 16 MiB has more. Parsing takes far more memory.
MAX_VALUES: Final = 4 << 20

SPACE: Final = re.compile(r"[ \t\r\n]*")
SEPARATORS: Final = ",:[{"
OBJECT_REMEDY: Final = 'use \'{"name": "value"}\''
MANY_REMEDY: Final = "to enqueue one job for each, use --payloads FILE"


def read_payload(option: str) -> str:
    """Return the JSON object of --payload, which is the text itself, @FILE or - for stdin. Raises UsageError."""
    is_inline = option != "-" and not option.startswith("@")
    data = os.fsencode(option) if is_inline else _read(option.removeprefix("@"))
    text = _decode(data, "store the data and pass a reference")
    start = _skip_space(text, 0)
    if start == len(text):
        raise UsageError("the payload is empty: use {} for a job without arguments")
    if text[start] == "[":
        raise UsageError(f"the payload is an array, not a JSON object: {OBJECT_REMEDY}; {MANY_REMEDY}")
    with _explained("quote it for the shell, or use --payload @FILE" if is_inline else "correct it there"):
        end = _skip_object(_decoder(), text, start)
        if text.startswith("{", end):
            raise UsageError(f"the payload has several JSON objects: {MANY_REMEDY}")
        if end < len(text):
            raise json.JSONDecodeError("Extra data", text, end)
    return text


def read_payloads(path: str) -> list[str]:
    """Return the objects of a JSON Lines file or a JSON array; - is stdin. Raises UsageError."""
    text = _decode(_read(path.removeprefix("@")), "split the file")
    found = []
    with _explained("correct it there"):
        for payload in _objects(text):
            found.append(payload)
            if len(found) > MAX_JOBS_PER_CALL:
                raise UsageError(f"there are more than {MAX_JOBS_PER_CALL:,} payloads: split the file")
    if not found:
        raise UsageError("there are no payloads: write one JSON object per line, or an array of objects")
    return found


def _objects(text: str) -> Iterator[str]:
    decoder = _decoder()
    start = _skip_space(text, 0)
    if not text.startswith("[", start):
        while start < len(text):
            end = _skip_object(decoder, text, start)
            yield text[start:end]
            start = end
        return
    decoder.decode(text)  # after this, only commas and the closing bracket can follow an element
    start = _skip_space(text, start + 1)
    while start < len(text) and text[start] != "]":
        end = _skip_object(decoder, text, start)
        yield text[start:end]
        start = _skip_space(text, end + 1)


def _read(path: str) -> bytes:
    try:
        if path == "-":
            return sys.stdin.buffer.read(MAX_BYTES + 1)
        with Path(path).open("rb") as file:
            return file.read(MAX_BYTES + 1)
    except OSError as error:
        raise UsageError(f"the payload cannot be read: {error}: use a readable file") from None


def _decode(data: bytes, size_remedy: str) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, with or without a byte order mark, and enforce the size limits."""
    if len(data) > MAX_BYTES:
        raise UsageError(f"the input is larger than {MAX_BYTES >> 20} MiB: {size_remedy}")
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise UsageError(f"line {line} of the payload is not valid Unicode: save it as UTF-8") from None
    if _has_too_many_values(text):
        raise UsageError(f"the input has more than {MAX_VALUES:,} keys and values: {size_remedy}")
    return text


def _has_too_many_values(text: str) -> bool:
    """Estimate the size without parsing, from the punctuation outside strings."""
    if sum(map(text.count, SEPARATORS)) <= MAX_VALUES:
        return False
    unescaped = text.replace("\\\\", "").replace('\\"', "")
    if unescaped.count('"') // 2 > MAX_VALUES:
        return True
    outside_strings = "".join(unescaped.split('"')[::2])
    return sum(map(outside_strings.count, SEPARATORS)) > MAX_VALUES


def _decoder() -> json.JSONDecoder:
    """Return a decoder that checks the syntax, but keeps no objects and converts no numbers."""
    return json.JSONDecoder(object_pairs_hook=bool, parse_int=bool, parse_float=bool, parse_constant=_refuse_constant)


def _refuse_constant(name: str) -> NoReturn:
    raise UsageError(f"the payload is not JSON: {name} is not a JSON number: use null or a string")


def _skip_object(decoder: json.JSONDecoder, text: str, start: int) -> int:
    _, end = decoder.raw_decode(text, start)
    if text[start] != "{":
        line = text.count("\n", 0, start) + 1
        raise UsageError(f"the payload in line {line} is not a JSON object: {OBJECT_REMEDY}")
    check_depth(text[start:end])
    return _skip_space(text, end)


def _skip_space(text: str, start: int) -> int:
    found = SPACE.match(text, start)
    return found.end() if found else start


@contextmanager
def _explained(remedy: str) -> Iterator[None]:
    """Turn the parser's errors into a UsageError with the cause and its position."""
    try:
        yield
    except json.JSONDecodeError as error:
        here = error.doc[error.pos : error.pos + 1]
        if here == "," or (here in ("}", "]") and error.doc[: error.pos].rstrip().endswith(",")):
            remedy = "remove the extra comma"
        elif here in ("/", "#", "`"):
            remedy = "remove the comment or Markdown fence"
        raise UsageError(
            f"the payload is not JSON: {error.msg} (line {error.lineno}, column {error.colno}): {remedy}"
        ) from None
    except RecursionError:
        raise UsageError("the payload is nested too deeply: make it flatter") from None
