"""Shows a number as a spreadsheet's number format does, with a decimal point and commas between thousands."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import ROUND_HALF_UP, Context, Decimal
from functools import lru_cache
from typing import Final

TOKEN: Final = re.compile(r'"[^"]*"|\[[^\]]*\]|[\\_*].|general|e[+-]|.', re.IGNORECASE | re.DOTALL)
CONDITION: Final = re.compile(r"\[(<=|>=|<>|<|>|=)(-?\d+(?:\.\d+)?)\]")
COMPARISONS: Final[dict[str, Callable[[Decimal, Decimal], bool]]] = {
    "<=": operator.le, ">=": operator.ge, "<>": operator.ne, "<": operator.lt, ">": operator.gt, "=": operator.eq,
}  # fmt: skip
# What each digit placeholder shows when the number has no digit for it.
PADDING: Final = {"0": "0", "#": "", "?": " "}
EXACT: Final = Context(prec=1000, rounding=ROUND_HALF_UP)


@dataclass(frozen=True, slots=True)
class Section:
    """One of the parts of a format that semicolons separate, as tokens before and after the decimal point."""

    whole: tuple[str, ...]
    fraction: tuple[str, ...]
    condition: tuple[str, Decimal] | None
    is_grouped: bool
    exponent: int  # 2 for each percent sign, -3 for each comma after the last digit
    is_approximate: bool  # scientific notation or a fraction


def show(text: str, number_format: str) -> tuple[str, bool]:
    """Return the text that a cell shows, and whether that is rounded.

    Scientific notation and fractions do not shape an identifier, so they give the full number.
    """
    value = Decimal(text)
    section, sign = _choose(_sections(number_format), value)
    if section.is_approximate:
        return text, False
    tokens = section.whole + section.fraction
    if not any(token in PADDING for token in tokens):
        parts = [text.lstrip("-") if token.lower() in ("general", "@") else _literal(token) for token in tokens]
        shown = "".join(parts).strip()
        return (sign + shown if shown else text), False
    exact = value.copy_abs().scaleb(section.exponent, EXACT)
    places = sum(token in PADDING for token in section.fraction)
    rounded = exact.quantize(Decimal(1).scaleb(-places), context=EXACT)
    whole, _, fraction = f"{rounded:f}".partition(".")
    shown = _whole(section, whole.lstrip("0")) + _fraction(section, fraction.rstrip("0"))
    return (sign if rounded else "") + shown.strip(), rounded != exact


def _choose(sections: tuple[Section, ...], value: Decimal) -> tuple[Section, str]:
    """Return the section for a value, and the sign that it does not supply itself."""
    sign = "-" if value < 0 else ""
    if any(section.condition for section in sections):
        for section in sections:
            if section.condition is None or COMPARISONS[section.condition[0]](value, section.condition[1]):
                return section, sign
    elif value < 0 and len(sections) > 1:
        return sections[1], ""
    elif value == 0 and len(sections) > 2:
        return sections[2], ""
    return sections[0], sign


@lru_cache(maxsize=1024)
def _sections(number_format: str) -> tuple[Section, ...]:
    parts: list[list[str]] = [[]]
    for token in TOKEN.findall(number_format):
        if token == ";":
            parts.append([])
        else:
            parts[-1].append(token)
    return tuple(_section(tokens) for tokens in parts[:3] if "@" not in tokens or tokens is parts[0])


def _section(tokens: list[str]) -> Section:
    digits = [at for at, token in enumerate(tokens) if token in PADDING] or [len(tokens)]
    commas = [at for at, token in enumerate(tokens) if token == "," and at > digits[0]]
    condition = next(filter(None, map(CONDITION.fullmatch, tokens)), None)
    kept = [token for at, token in enumerate(tokens) if at not in commas]
    point = kept.index(".") if "." in kept else len(kept)
    return Section(
        whole=tuple(kept[:point]),
        fraction=tuple(kept[point:]),
        condition=(condition[1], Decimal(condition[2])) if condition else None,
        is_grouped=any(at < digits[-1] for at in commas),
        exponent=2 * tokens.count("%") - 3 * sum(at > digits[-1] for at in commas),
        is_approximate=any(token.lower() in ("e+", "e-") for token in tokens) or {"/", "?"} <= set(tokens),
    )


def _whole(section: Section, digits: str) -> str:
    """Fill the placeholders from the right. The first one takes all remaining digits."""
    places = [at for at, token in enumerate(section.whole) if token in PADDING]
    parts = [_literal(token) for token in section.whole]
    if not places:
        return "".join(parts) + digits
    for at in reversed(places):
        size = len(digits) if at == places[0] else 1
        parts[at] = digits[-size:] or PADDING[section.whole[at]]
        digits = digits[:-size]
    number = "".join(parts[places[0] : places[-1] + 1])
    if section.is_grouped:
        number = re.sub(r"(?<=\d)(?=(\d{3})+$)", ",", number)
    return "".join([*parts[: places[0]], number, *parts[places[-1] + 1 :]])


def _fraction(section: Section, digits: str) -> str:
    remaining = iter(digits)
    return "".join(
        next(remaining, PADDING[token]) if token in PADDING else _literal(token) for token in section.fraction
    )


def _literal(token: str) -> str:
    if len(token) == 1:
        return token
    if token.startswith("[$"):  # a currency symbol and its locale
        return token[2:-1].partition("-")[0]
    return {'"': token[1:-1], "\\": token[1:], "_": " "}.get(token[0], "")
