"""Give functions and readers of stores a computed key with the type that it was computed with.

The step that computes the keys may be in another process, so it records their types in the stores topic.
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID
from zlib import crc32

import msgspec

from streamlog.dates import date, datetime
from streamlog.streams.rows.batch import types_in
from streamlog.streams.rows.classes import find_class, name_of
from streamlog.streams.rows.key_numbers import KeyNumbers
from streamlog.streams.steps.result_types import store_computed_types
from streamlog.streams.tasks.store_signatures import note_meanings, stored_entries
from streamlog.values.foreign_types import python_scalar
from streamlog.values.keys import KEY_ENCODER, NULL_KEY
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.rows.formats import Format

_BUILT_IN: Final = {
    name_of(cls): cls
    for cls in (bool, int, float, Decimal, UUID, datetime, date, time, timedelta, dict, list, str, bytes)
}
type Decode = Callable[[bytes], Any]


def watch_keys(program: Program, format: Format, step: str) -> None:
    """Watch the keys that a step of an application computes in a format. `step` must stay the same between runs."""
    if program.hooks.checks_keys:
        types = _KeyTypes(program, format, step) if format.is_default else None
        format.numbers = KeyNumbers(None if types is None else types.on_computed)
        format.decode_typed = None if types is None else types.decode


def key_decoder(format: Format) -> Decode:
    """Return the function that decodes keys for an application's function."""
    return format.decode_typed or format.decode_one


class _KeyTypes:
    """The types of the keys that one step computes."""

    def __init__(self, program: Program, format: Format, step: str) -> None:
        self._program, self._format = program, format
        self._entry = f"key-types:{crc32(step.encode()):08x}"
        self._names: dict[type, Any] = {}
        self._decoders: list[Decode] | None = None
        self._recorded_in: object = None

    def on_computed(self, keys: list[Any]) -> None:
        program: Any = self._program.substitute or self._program
        new = types_in(keys) - self._names.keys() - {type(None)}
        for kind in new:
            self._names[kind] = _described(next(key for key in keys if type(key) is kind))
            self._decoders = _decoders(list(self._names.values()))
        if new and self._format.key_type is not None and self._format.key_type() is Any:
            kinds = self._names.keys() - ({int, float} if Decimal in self._names else set())
            self._format.seen_type = kinds.pop() if kinds in ({Decimal}, {UUID}) else None
            store_computed_types(self._program)
        if self._decoders and self._names and (new or self._recorded_in != id(program.run.engine)):
            if program.topology.stores or program.topology.move_names:
                entry = {self._entry: KEY_ENCODER.encode(list(self._names.values())).decode()}
                note_meanings(program.running_cluster(), program.name, entry, program.topology.inputs)
            self._recorded_in = id(program.run.engine)

    def decode(self, key: bytes) -> Any:
        if self._decoders is None:
            program = self._program.substitute or self._program
            recorded = stored_entries(program.running_cluster(), program.name).get(self._entry)
            declared = Any if self._format.key_type is None else self._format.key_type()
            names = [name_of(declared)] if isinstance(declared, type) and declared is not Any else []
            self._decoders = _decoders(names if recorded is None else msgspec.json.decode(recorded))
        for decode in self._decoders if key != NULL_KEY else ():
            try:
                return decode(key)
            except msgspec.DecodeError, UnicodeError:
                continue
        return self._format.decode_one(key)


def _described(key: Any) -> Any:
    """Return the name of a key's class, or for a tuple or list, a list of that name and those of its items."""
    if type(key) in (tuple, list):
        return [type(key).__name__, *map(_described, key)]
    return name_of(type(python_scalar(key)))


def _type(name: Any) -> Any:
    if isinstance(name, list):
        items = tuple(item if item is Any else item | None for item in map(_type, name[1:]))
        return tuple[items]  # type: ignore[valid-type]
    with suppress(LookupError):
        return _BUILT_IN.get(name) or find_class(name)
    return Any


def _decoders(names: list[Any]) -> list[Decode]:
    """Return the functions to try in turn. Text comes last, because every key can be read as text."""
    found: list[Decode] = []
    for name in sorted(names, key=lambda name: name != name_of(int)):
        of_type = _type(name)
        if of_type is bytes:
            found.append(bytes)
        elif of_type is not str:
            with suppress(TypeError):  # a class that msgspec cannot decode
                found += _json_decoders(of_type, isinstance(name, list) and name[0])
    return found


def _json_decoders(of_type: Any, container: object) -> list[Decode]:
    decode = msgspec.json.Decoder(of_type).decode
    if not container:  # a UUID, date or enum can be written without quotes
        return [decode, lambda key: decode(KEY_ENCODER.encode(key.decode()))]
    convert, items = list if container == "list" else tuple, msgspec.json.Decoder(list).decode
    return [lambda key: convert(decode(key)), lambda key: convert(items(key))]
