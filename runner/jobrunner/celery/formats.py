"""The formats of a result backend that the application has not asked for. It must read all that it writes."""

from typing import Any

from celery.backends.base import BaseBackend
from kombu.exceptions import SerializerNotInstalled


class _Format(BaseBackend):
    """Only encodes and decodes, as the application's settings say."""

    supports_failure_expires = True
    supports_result_compression = True


def own_format(app: Any) -> Any:
    """Return the application's `result_serializer`, if that is not JSON and the application accepts it."""
    try:
        found = _Format(app)
    except KeyError, SerializerNotInstalled:
        return None
    return found if found.serializer != "json" and found.content_type in (found.accept or ()) else None


def is_plain(value: Any) -> bool:
    """Return whether JSON keeps a value and all its types."""
    try:
        return _is_plain(value)
    except RecursionError:
        return False


def _is_plain(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str and _is_plain(each) for key, each in value.items())
    if type(value) is list:
        return all(map(_is_plain, value))
    return value is None or type(value) in (bool, int, float, str)
