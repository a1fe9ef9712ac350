"""Recognizes the items of a wait's list in a later run, by what they are and in any order.

An item is a set of fields: its sort, its options, and its arguments down to the members of nested objects. Only their
digests are saved. The fields that have kept their values split the list into ever smaller groups, until each group
has one item, or items that are alike. Later releases read the saved form.
"""

import json
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, NamedTuple

from jobrunner.execution.workflows.waits import JOINS, Item, is_sleep, sort_of
from jobrunner.payload.encoding import SCALARS, dump
from jobrunner.payload.saved_numbers import SavedNumbers

DIGEST_BYTES: Final = 6
DIGEST_CHARACTERS: Final = 8
SORT: Final = "sort"
TENANT: Final = "tenant_id"
START: Final = "available_at"  # a delay counts from now, so it gives another time in each run
TRACE: Final = ("traceparent", "tracestate", "baggage")  # these belong to the run, and not to the job
AS_NUMBER: Final = "~number"
AS_TEXT: Final = "~text"

Fields = dict[str, str]  # the digests of one item, by paths such as "payload.mail.to"
# By path, the digests of the items that have it, or one for all. Then the places of those items, unless all have it.
SavedFields = dict[str, list[Any]]
Group = tuple[list[int], list[int]]  # places in the saved list, and in the present one


class NoMatch(Exception):
    """Its text says what has become of the list."""


class Match(NamedTuple):
    """How a list relates to the one that was saved.

    Attributes:
        places: The saved place of each item, or None if each has kept its own.
        changed: The arguments and options in which any item differs from the one whose outcome it gets.
    """

    places: list[int] | None = None
    changed: Sequence[str] = ()


def save_items(items: Sequence[Item]) -> SavedFields:
    """Return what `match_items` needs to know of a list."""
    return _pack([*map(_fields_of, items)])


def match_items(saved: SavedFields, items: Sequence[Item], numbers: SavedNumbers | None = None) -> Match:
    """Find the items of a list, which has the saved size, among the saved ones. Raises NoMatch."""
    now = [*map(_fields_of, items)]
    if _pack(now) == saved:
        return Match()
    before = [*map(_without_text_forms, _unpack(saved, len(now)))]
    if numbers:
        _use_saved_forms(before, now, items, numbers)
    if before == now:
        return Match()
    places = [0] * len(now)
    sorts = _split(before, now, ([*range(len(now))], [*range(len(now))]), {SORT})
    if any(len(old) != len(new) for old, new in sorts.values()):
        raise NoMatch("has other kinds of jobs in its list")
    changed: set[str] = set()
    for old, new in sorts.values():
        matcher = _Matcher([before[each] for each in old], [now[each] for each in new], sort_of(items[new[0]]))
        for old_index, new_index in matcher.pairs(is_only_sort=len(sorts) == 1):
            places[new[new_index]] = old[old_index]
        changed |= matcher.changed
    return Match(places, sorted({*map(_name, changed - {START})}))


# -- fields


def _fields_of(item: Item) -> Fields:
    fields = {SORT: _digest(sort_of(item))}
    if is_sleep(item):  # a list has only one
        return fields
    for name, value in item.items():
        if name == "context" and isinstance(value, dict):
            _add(fields, name, {key: each for key, each in value.items() if key not in TRACE})
        elif name not in ("job_kind", JOINS) and value is not None:
            _add(fields, name, value)
    return fields


def _add(fields: Fields, path: str, value: Any) -> None:
    if type(value) is dict and all(type(key) is str for key in value):
        for key, each in value.items():
            _add(fields, f"{path}.{_escaped(key)}", each)
        if not value and "." in path:  # an empty payload has no fields, but an empty argument is a value
            fields[path] = _digest("{}")
    else:
        _add_plain(fields, path, value if type(value) in SCALARS else json.loads(dump(value)))


def _add_plain(fields: Fields, path: str, value: Any) -> None:
    """The objects in a list share their paths, so that a long list does not have a field for each of its values."""
    if isinstance(value, dict):
        _add(fields, path, value)
    elif isinstance(value, list) and value and all(isinstance(each, dict) and each for each in value):
        columns: dict[str, list[tuple[int, str]]] = defaultdict(list)
        for index, each in enumerate(value):
            members: Fields = {}
            _add(members, f"{path}[]", each)
            for name, digest in members.items():
                columns[name].append((index, digest))
        fields |= {name: _digest(repr(column)) for name, column in columns.items()}
    else:
        fields[path] = _digest(json.dumps(value, sort_keys=True) if isinstance(value, list) else repr(value))


@lru_cache(maxsize=1024)
def _escaped(key: str) -> str:
    """A key may be anybody's data: too long for a path, or with the characters that separate its parts."""
    return key if key.isidentifier() and len(key) <= 60 else f"#{_digest(key)}"


def _digest(text: str) -> str:
    return b64encode(blake2b(text.encode(errors="surrogatepass"), digest_size=DIGEST_BYTES).digest()).decode()


def _pack(items: Sequence[Fields]) -> SavedFields:
    saved: SavedFields = {}
    for path, column in _columns(items).items():
        digests = [*column.values()]
        text = digests[0] if len({*digests}) == 1 else "".join(digests)
        saved[path] = [text] if len(column) == len(items) else [text, [*column]]
    return saved


def _unpack(saved: SavedFields, size: int) -> list[Fields]:
    items: list[Fields] = [{} for _ in range(size)]
    for path, (text, *places) in saved.items():
        for index, place in enumerate(places[0] if places else range(size)):
            start = index * DIGEST_CHARACTERS % len(text)
            items[place][path] = text[start : start + DIGEST_CHARACTERS]
    return items


def _columns(items: Sequence[Fields]) -> dict[str, dict[int, str]]:
    columns: dict[str, dict[int, str]] = defaultdict(dict)
    for place, fields in enumerate(items):
        for path, digest in fields.items():
            columns[path][place] = digest
    return dict(columns)


# -- 0.18.0 saved a number from a step or child as text, and both forms identify the same item


def _text_forms(
    fields: list[Fields], items: Sequence[Item], numbers: SavedNumbers
) -> Iterator[tuple[list[Fields], str, list[str]]]:
    """Yield the items of a sort, a path that has such numbers in them, and its digests with the numbers as text."""
    payloads = numbers.json_as_text([item.get("payload") for item in items])
    sorts: dict[str, list[tuple[Fields, Fields]]] = defaultdict(list)
    for own, item, payload in zip(fields, items, payloads, strict=True):
        sorts[own[SORT]].append((own, _fields_of({**item, "payload": payload})))
    for pairs in sorts.values():
        group = [own for own, _ in pairs]
        for path in _columns(group):
            texts = [as_text.get(path, "") for _, as_text in pairs]
            if texts != _column(group, path):
                yield group, path, texts


def _without_text_forms(fields: Fields) -> Fields:
    """0.19.0 saved both forms, under marked paths in which ":" stands for each dot after the first."""
    return {
        path.removesuffix(AS_NUMBER).replace(":", ".") if path.endswith(AS_NUMBER) else path: digest
        for path, digest in fields.items()
        if not path.endswith(AS_TEXT)
    }


def _use_saved_forms(before: list[Fields], now: list[Fields], items: Sequence[Item], numbers: SavedNumbers) -> None:
    """Where the list was saved with text, compare it as text."""
    for group, path, texts in [*_text_forms(now, items, numbers)]:
        saved = _column([each for each in before if each[SORT] == group[0][SORT]], path)
        if sorted(saved) == sorted(texts):
            for own, text in zip(group, texts, strict=True):
                if text:
                    own[path] = text


def _column(items: list[Fields], path: str) -> list[str]:
    return [each.get(path, "") for each in items]


# -- matching


class _Matcher:
    """Pairs the saved items of one sort with as many present ones. `changed` has the paths in which pairs differ."""

    def __init__(self, before: list[Fields], now: list[Fields], sort: str) -> None:
        self._before = before
        self._now = now
        self._sort = sort
        self.changed: set[str] = set()
        self._follow_renames()
        self._old_columns = _columns(before)
        self._new_columns = _columns(now)
        self._drop_counters()

    def pairs(self, *, is_only_sort: bool) -> list[tuple[int, int]]:
        everything = [*range(len(self._now))]
        # Where nothing has to be told apart, anything that has stayed will do.
        is_known = not is_only_sort or any(
            path != SORT and column == self._new_columns.get(path) and len(column) == len(everything)
            for path, column in self._old_columns.items()
        )
        pairs = [*self._pair((everything, everything), is_known=is_known)]
        self._refuse_moved_values(dict(pairs))
        return pairs

    def _pair(self, group: Group, *, is_known: bool) -> Iterator[tuple[int, int]]:
        """`is_known` says whether the group is known by a value that it has, and not only by the lack of one."""
        old = [self._before[each] for each in group[0]]
        new = [self._now[each] for each in group[1]]
        if old != new:
            changed, telling = _compare(old, new)
            if telling:
                for key, part in _split(self._before, self._now, group, telling).items():
                    if len(part[0]) != len(part[1]):
                        names = " and ".join(sorted({*map(_name, telling)})[:3])
                        raise NoMatch(f"has another list: {self._subject} {names} in other combinations")
                    yield from self._pair(part, is_known=bool(key))
                return
            self._check_change(old, new, changed - {START}, is_known=is_known)
            self.changed |= changed
        yield from zip(*group, strict=True)

    def _check_change(self, old: list[Fields], new: list[Fields], changed: set[str], *, is_known: bool) -> None:
        """Judge a group that no unchanged field can split. Fields may come or go, which replaces no value."""
        if TENANT in changed:
            raise NoMatch(f"has another list: {self._subject} other tenants")
        old_paths = changed.intersection(chain(*old))
        new_paths = changed.intersection(chain(*new))
        if not (old_paths and new_paths):
            return
        replaced = sorted(old_paths & new_paths or old_paths)
        is_other_work = any(path.startswith(("payload", "signal")) for path in replaced)
        if not (_are_alike(old) and _are_alike(new)) or (is_other_work and not is_known):
            raise NoMatch(
                f"has another list: {self._subject} other values for {_name(replaced[0])}, "
                "and nothing else identifies them"
            )

    def _refuse_moved_values(self, new_places: dict[int, int]) -> None:
        """A value that only one item had, and only another has now, speaks against the match."""
        for path in sorted(self._old_columns.keys() & self._new_columns.keys() - {START}):
            owners = _owners(self._new_columns[path])
            for digest, place in _owners(self._old_columns[path]).items():
                if owners.get(digest, new_places[place]) != new_places[place]:
                    raise NoMatch(f"has another list: {self._subject} swapped values for {_name(path)}")

    def _follow_renames(self) -> None:
        """An argument that has been renamed, or moved into an object, is known by its values."""
        old, new = _columns(self._before), _columns(self._now)
        added = {
            tuple(sorted(new[path].values())): path
            for path in sorted(new.keys() - old.keys())
            if len(new[path]) == len(self._now)
        }
        for path in sorted(old.keys() - new.keys()):
            successor = added.pop(tuple(sorted(old[path].values())), None)
            if successor is not None and min(path.count("."), successor.count(".")) <= 1:
                self.changed.add(successor)
                for fields in self._before:
                    fields[successor] = fields.pop(path)

    def _drop_counters(self) -> None:
        """A number from `enumerate` is only a position, and would hide that an item has been replaced."""
        shared = self._old_columns.keys() & self._new_columns.keys() - {START}
        if not any(_has_partly_changed(self._old_columns[path], self._new_columns[path]) for path in shared):
            return
        counter = {place: _digest(repr(place)) for place in range(len(self._now))}
        for path in shared:
            if self._old_columns[path] == self._new_columns[path] == counter:
                for fields in chain(self._before, self._now):
                    del fields[path]

    @property
    def _subject(self) -> str:
        return "its signals have" if self._sort == "signal" else f"its {self._sort.removeprefix('job ')} jobs have"


def _compare(old: list[Fields], new: list[Fields]) -> tuple[set[str], set[str]]:
    """Return the paths whose values have changed, in whatever order, and those others that tell items apart."""
    if len(old) == 1:
        return {path for path, _ in old[0].items() ^ new[0].items()}, set()
    before, now = (Counter(chain.from_iterable(map(dict.items, each))) for each in (old, new))
    changed = {path for (path, _), _ in before.items() ^ now.items()}
    return changed, {path for (path, _), count in now.items() if count < len(new)} - changed


def _split(before: list[Fields], now: list[Fields], group: Group, paths: set[str]) -> dict[object, Group]:
    parts: dict[object, Group] = defaultdict(lambda: ([], []))
    for side, items in enumerate((before, now)):
        for place in group[side]:
            parts[frozenset(each for each in items[place].items() if each[0] in paths)][side].append(place)
    return parts


def _are_alike(items: Iterable[Fields]) -> bool:
    first, *others = ({**each, START: ""} for each in items)
    return all(each == first for each in others)


def _has_partly_changed(old: dict[int, str], new: dict[int, str]) -> bool:
    return sorted(old.values()) != sorted(new.values()) and not {*old.values()}.isdisjoint(new.values())


def _owners(column: dict[int, str]) -> dict[str, int]:
    counts = Counter(column.values())
    return {digest: place for place, digest in column.items() if counts[digest] == 1}


def _name(path: str) -> str:
    """Name only the argument or option, because the keys within it may be data."""
    name = path.removeprefix("payload.").partition(".")[0].removesuffix("[]")
    return "the key" if name == "signal" else name
