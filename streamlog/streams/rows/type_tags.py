"""Represent values that JSON would alter as JSON with type tags.

    {"paid": Decimal("2.20"), "ids": {7}}   -->   {"paid": ["decimal", "2.20"], "ids": ["set", 7]}

Every array starts with a tag, including the one that represents a list. The tags are stored in changelogs, so
they must never change.

Invariant: `untagged(tagged(value))` equals `value` and has the same types throughout, or `tagged` raises.
Objects that occur several times in a value are restored as separate copies, and a time zone other than a
`ZoneInfo` is restored as its UTC offset.
"""

import sys
from binascii import a2b_base64, b2a_base64
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from copy import copy
from datetime import time, timedelta
from decimal import Decimal
from itertools import chain
from math import isfinite
from typing import Any, Final
from uuid import UUID
lazy from zoneinfo import ZoneInfo

import msgspec
lazy import numpy

from streamlog.dates import date, datetime
from streamlog.streams.rows.classes import contents_of, find_class, is_supported, name_of, rebuild
from streamlog.streams.rows.typedefs import Value
from streamlog.values.branches import Branch
from streamlog.values.foreign_types import is_numpy, is_pydantic
from streamlog.values.text_classes import text_class_named

SUPPORTED: Final = (
    "JSON values, bytes, tuples, sets, the containers of `collections`, Decimal, UUID, dates and times, NumPy "
    "numbers and arrays, paths, IP addresses, ZoneInfo, enums, "
    "named tuples, dataclasses, msgspec.Struct and pydantic models"
)
IMMUTABLE: Final = frozenset(
    {type(None), bool, int, float, str, bytes, Decimal, UUID, date, time, datetime, timedelta}
)
_UNTAGGED: Final = frozenset({type(None), bool, str})
_INT_BITS_MAX: Final = 64
_COLLECTIONS: Final[dict[str, Any]] = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset}
_MAPPINGS: Final[dict[str, Any]] = {"dict": dict, "Counter": Counter, "OrderedDict": OrderedDict}
_FACTORIES: Final[dict[str, Any]] = {
    **_COLLECTIONS,
    **_MAPPINGS,
    **{factory.__name__: factory for factory in (int, float, str, bool, bytes, Decimal, timedelta, deque)},
    "": None,
}
"""The supported factories of a `defaultdict`."""
_NAMES: Final = {factory: name for name, factory in _FACTORIES.items()}


def _base64(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()


def _clock_fields(value: Value) -> list[Any]:
    """Return the ISO string, fold and zone name of a `datetime` or `time`."""
    zoneinfo = sys.modules.get("zoneinfo")
    if zoneinfo is not None and isinstance(value.tzinfo, zoneinfo.ZoneInfo) and value.tzinfo.key:
        return [value.replace(tzinfo=None).isoformat(), value.fold, value.tzinfo.key]
    return [value.isoformat(), value.fold, None]


def _clock(cls: Any) -> Callable[[str, int, str | None], Any]:
    def read(text: str, fold: int, zone: str | None) -> Any:
        value = cls.fromisoformat(text).replace(fold=fold)
        return value if zone is None else value.replace(tzinfo=ZoneInfo(zone))

    return read


def _numpy(dtype: str, data: str, is_scalar: bool, *shape: int) -> Any:
    array = numpy.frombuffer(bytearray(a2b_base64(data)), dtype).reshape(shape)
    return array[()] if is_scalar else array


_WRITERS: Final[dict[type, Callable[[Any], Any]]] = {
    int: lambda value: value if value.bit_length() < _INT_BITS_MAX else ["int", hex(value)],
    float: lambda value: value if isfinite(value) else ["float", repr(value)],
    bytes: lambda value: ["bytes", _base64(value)],
    bytearray: lambda value: ["bytearray", _base64(value)],
    Decimal: lambda value: ["decimal", str(value)],
    UUID: lambda value: ["uuid", str(value)],
    date: lambda value: ["date", value.isoformat()],
    time: lambda value: ["time", *_clock_fields(value)],
    datetime: lambda value: ["datetime", *_clock_fields(value)],
    timedelta: lambda value: ["timedelta", value.days, value.seconds, value.microseconds],
    msgspec.UnsetType: lambda value: ["unset"],
    msgspec.msgpack.Ext: lambda value: ["ext", value.code, _base64(value.data)],
}
_READERS: Final[dict[str, Callable[..., Any]]] = {
    "int": lambda text: int(text, 16),
    "float": float,
    "bytes": a2b_base64,
    "bytearray": lambda text: bytearray(a2b_base64(text)),
    "decimal": Decimal,
    "uuid": UUID,
    "date": date.fromisoformat,
    "time": _clock(time),
    "datetime": _clock(datetime),
    "timedelta": timedelta,
    "unset": lambda: msgspec.UNSET,
    "ext": lambda code, text: msgspec.msgpack.Ext(code, a2b_base64(text)),
    "numpy": _numpy,
    "text": lambda name, text: text_class_named(name)(text),
}


class Tagger:
    """Converts values to and from their tagged form, and remembers the classes that it has seen."""

    def __init__(self, declared: Any = None) -> None:
        """Create a tagger that prefers the class `declared` to others with the same name."""
        is_class = isinstance(declared, type) and not hasattr(declared, "__origin__")
        self._declared = declared if is_class else None
        self._classes: dict[str, Any] = {name_of(declared): declared} if is_class else {}
        # A pydantic model with a path is stored as its own JSON.
        self._tags_text = False
        self._within_models: Tagger = copy(self)
        self._within_models._within_models = self._within_models
        self._tags_text = True

    def tagged(self, value: Value) -> Any:
        """Return the tagged form of a value. Raise TypeError if the value is not supported."""
        kind = type(value)
        if kind in _UNTAGGED:
            return value
        if kind in _WRITERS:
            return _WRITERS[kind](value)
        if kind is dict and {str}.issuperset(map(type, value)):
            return dict(zip(value, map(self.tagged, value.values()), strict=True))
        if kind in (list, tuple, set, frozenset):
            return [kind.__name__, *map(self.tagged, value)]
        if kind in (dict, Counter, OrderedDict):
            return [kind.__name__, *self._tagged_items(value)]
        if kind is defaultdict:
            if value.default_factory not in _NAMES:
                raise TypeError("the factory of a defaultdict must be a built-in type, such as int or list")
            return ["defaultdict", _NAMES[value.default_factory], *self._tagged_items(value)]
        if kind is Branch:
            return ["branch", value.name, *self._tagged_items(value)]
        if kind is deque:
            return ["deque", value.maxlen, *map(self.tagged, value)]
        if is_numpy(value) and kind.__module__ == "numpy":
            return _tagged_numpy(value)
        if self._tags_text and text_class_named(kind.__name__) is kind:
            return ["text", kind.__name__, str(value)]
        if is_supported(kind):
            return self._tagged_instance(value)
        raise TypeError(f"type {kind.__qualname__} is not supported")

    def _tagged_items(self, mapping: Any) -> Iterable[Any]:
        return map(self.tagged, chain.from_iterable(mapping.items()))

    def _tagged_instance(self, value: Value) -> list[Any]:
        kind = type(value)
        name = name_of(kind)
        try:
            contents = contents_of(value)
            is_constructed = isinstance(value, msgspec.Struct) and hasattr(kind, "__post_init__")
            if is_constructed or self._classes.get(name) is not kind:
                rebuild(kind, *contents)  # a class that cannot be rebuilt must fail now, not at the restart
                self._classes[name] = kind
            tagger = self._within_models if hasattr(kind, "model_dump_json") else self
            return ["class", name, *map(tagger.tagged, contents)]
        except TypeError:
            if not is_pydantic(kind) or not hasattr(kind, "model_dump_json"):
                raise
            # A field has a type such as `HttpUrl`, which only the model itself can serialize.
            text = value.model_dump_json(by_alias=True, round_trip=True)
            if kind.model_validate_json(text) != value:
                raise
            return ["model", name, text]

    def untagged(self, node: Any) -> Value:
        """Return the value that a tagged form represents."""
        if type(node) is dict:
            return dict(zip(node, map(self.untagged, node.values()), strict=True))
        if type(node) is not list:
            return node
        tag, *parts = node
        if tag in _READERS:
            return _READERS[tag](*parts)
        values = map(self.untagged, parts)
        if tag in _COLLECTIONS:
            return _COLLECTIONS[tag](values)
        if tag in _MAPPINGS:
            return _MAPPINGS[tag](dict(zip(values, values, strict=True)))
        first = next(values)
        if tag == "defaultdict":
            return defaultdict(_FACTORIES[first], zip(values, values, strict=True))
        if tag == "branch":
            return Branch(first, zip(values, values, strict=True))
        if tag == "deque":
            return deque(values, first)
        if tag not in ("class", "model"):
            raise ValueError(f"unknown type tag {tag!r:.80}")
        if first not in self._classes:
            self._classes[first] = find_class(first, self._declared)
        cls = self._classes[first]
        return rebuild(cls, *values) if tag == "class" else cls.model_validate_json(*values)


def _tagged_numpy(value: Value) -> list[Any]:
    numpy = sys.modules["numpy"]
    array = numpy.asarray(value)
    if array.dtype.kind not in "biufcmMSU" or type(value) is numpy.matrix:
        raise TypeError(f"a NumPy {type(value).__name__} of dtype {array.dtype} is not supported")
    return ["numpy", array.dtype.str, _base64(array.tobytes()), array is not value, *array.shape]


def is_builtin(value: Value) -> bool:
    """Return whether a value consists only of built-in containers and `IMMUTABLE` types."""
    kind = type(value)
    if kind is dict:
        if not IMMUTABLE.issuperset(map(type, value)):
            return False
        value = value.values()
    elif kind is not list and kind is not tuple and kind is not set:
        return kind in IMMUTABLE
    return IMMUTABLE.issuperset(map(type, value)) or all(map(is_builtin, value))
