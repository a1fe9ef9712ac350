"""Writes headers so that they read back as they were given.

The email package folds a header by parsing it again. Depending on the Python version, that drops or adds spaces, loses
the quotes of a long name, and decodes text that looks like an encoded word.
"""

import re
from email.charset import Charset
from email.headerregistry import Address
from email.utils import quote
from itertools import repeat
from typing import Final
from urllib.parse import quote as percent_encode

# RFC 2047 allows no more in a line with an encoded word.
LINE_CHARACTERS: Final = 76
# Leaves room for a header's name within the 998 characters of RFC 5322.
LONGEST_WORD: Final = 900
# Text that needs no encoding. Readers strip spaces at its ends, and decode what starts with "=?".
PLAIN: Final = re.compile(r"(?! )(?!.*=\?)[ -~]*(?<! )")
ATOMS: Final = re.compile(r"[\w!#$%&'*+/=?^`{|}~-]+( [\w!#$%&'*+/=?^`{|}~-]+)*")
SINGLE_SPACE: Final = re.compile(r"(?<! ) (?! )")
# Printable ASCII that needs no escape between quotes. Some readers strip angle brackets around a name.
PLAIN_FILENAME: Final = re.compile(r'(?!<)(?!.*(=\?|["\\]))[ -~]+')
NAME_PARAMETER: Final = re.compile(r"; ?name=", re.IGNORECASE)
# The longest character takes 12 when it is encoded, and an encoded word adds 12 of its own.
SHORTEST_ENCODED_WORD: Final = 24
FILENAME_SECTION_CHARACTERS: Final = LONGEST_WORD // 12


def header(name: str, *words: str) -> bytes:
    """Return a header's lines. `words` are the value as it is written, split at the spaces where a line may end."""
    # The first word stays on the first line, or readers would see a leading space.
    lines = [" ".join([f"{name}:", *words[:1]])]
    for word in words[1:]:
        if len(f"{lines[-1]} {word}") > LINE_CHARACTERS:
            lines.append("")
        lines[-1] += f" {word}"
    return "\r\n".join([*lines, ""]).encode()


def text_header(name: str, text: str) -> bytes:
    """Return a header of free text, such as the subject."""
    if PLAIN.fullmatch(text):
        return header(name, *SINGLE_SPACE.split(text))
    return header(name, *_encoded_words(text, max(LINE_CHARACTERS - len(f"{name}: "), SHORTEST_ENCODED_WORD)))


def address_header(name: str, address: Address) -> bytes:
    """Return a header of one address, with its display name if it has one."""
    if not address.display_name:
        return header(name, address.addr_spec)
    return header(name, *_phrase(address.display_name), f"<{address.addr_spec}>")


def type_header(content_type: str, filename: str) -> bytes:
    """Return the header with a file's type. For readers without RFC 2231, it repeats a name that must be encoded.

    RFC 2047 does not allow encoded words in a parameter, but those readers expect them.
    """
    if PLAIN_FILENAME.fullmatch(filename) or NAME_PARAMETER.search(content_type):
        return header("Content-Type", content_type)
    name = " ".join(_encoded_words(filename, LINE_CHARACTERS - len(' name=""')))
    return header("Content-Type", f"{content_type};", *f'name="{name}"'.split())


def disposition_header(disposition: str, filename: str) -> bytes:
    """Return the header that names a file. A name that would need an escape is encoded as in RFC 2231."""
    if PLAIN_FILENAME.fullmatch(filename):
        return header("Content-Disposition", f"{disposition};", f'filename="{filename}"')
    size = FILENAME_SECTION_CHARACTERS
    sections = [percent_encode(filename[at : at + size], safe="") for at in range(0, len(filename), size)]
    sections[0] = f"utf-8''{sections[0]}"
    if len(sections) == 1:
        parameters = [f"filename*={sections[0]}"]
    else:
        parameters = [f"filename*{number}*={section}" for number, section in enumerate(sections)]
    return header("Content-Disposition", *"; ".join([disposition, *parameters]).split())


def _phrase(text: str) -> list[str]:
    quoted = f'"{quote(text)}"'
    if PLAIN.fullmatch(text) and len(quoted) <= LONGEST_WORD:
        return [text if ATOMS.fullmatch(text) else quoted]
    # One word if possible, even beyond RFC 2047's length, as email.utils.formataddr writes it. Some readers,
    # Python's among them, put a space between the encoded words of a name.
    return _encoded_words(text, LONGEST_WORD)


def _encoded_words(text: str, characters: int) -> list[str]:
    """Encode all of the text, including its spaces: readers drop those between two encoded words."""
    return [word for word in Charset("utf-8").header_encode_lines(text, repeat(characters)) if word]
