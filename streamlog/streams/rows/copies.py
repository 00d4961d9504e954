"""Deep copies of values, for the functions of an application, which may change their arguments in place.

Copying runs no constructor or validator of a data class. Immutable values are returned as they are, and so are
objects that cannot be copied, such as locks and connections. `tasks/ownership.py` decides where copies are needed.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from copy import deepcopy
from enum import Enum
from types import MemberDescriptorType
from typing import Any, Final

import msgspec

from streamlog._native import speedups
from streamlog.streams.rows.batch import RowBatch, types_in
from streamlog.streams.rows.classes import contents_of, field_names, is_supported, rebuild
from streamlog.streams.rows.type_tags import IMMUTABLE
from streamlog.streams.rows.typedefs import Value
from streamlog.values.branches import Branch
from streamlog.values.foreign_types import is_pydantic

Copier = Callable[[Value], Value]

_CLASSES_MAX: Final = 1_024
_MARK: Final = "__streamlog_read_only__"


def read_only[F](function: F) -> F:
    """Mark one of the library's functions as never changing its arguments, so that it needs no copies."""
    setattr(function, _MARK, True)
    return function


def is_read_only(function: object) -> bool:
    """Return whether a function was marked with `read_only`."""
    return getattr(function, _MARK, False) is True


class _Slots(tuple[MemberDescriptorType, ...]):
    """The copier of a class whose state is in these slots and its `__dict__`. The C extension has its own loop."""

    def __call__(self, value: Value) -> Value:
        is_struct = isinstance(value, msgspec.Struct)
        result = value.__copy__() if is_struct else object.__new__(type(value))
        for slot in self:
            try:
                item = slot.__get__(value)
            except AttributeError:
                continue
            slot.__set__(result, _nested(item))
        if type(value).__dictoffset__:
            vars(result).update(_nested(vars(value)))
        return result


def _of_dict(value: dict[Any, Value]) -> Value:
    result = value.copy()
    if not IMMUTABLE.issuperset(map(type, result.values())):
        for key, item in value.items():
            result[key] = _nested(item)
    return result


def _of_sequence(value: Value) -> Value:
    return value[:] if IMMUTABLE.issuperset(map(type, value)) else type(value)(map(_nested, value))


def _of_model(value: Value) -> Value:
    result = object.__new__(type(value))
    result.__setstate__(_nested(value.__getstate__()))
    return result


def _of_fields(value: Value) -> Value:
    if all(hasattr(value, name) for name in field_names(value.__class__)):
        return rebuild(type(value), *_nested(contents_of(value)))
    return _of_any(value)


def _of_any(value: Value, passed_on: tuple[type[Exception], ...] = (RecursionError, MemoryError)) -> Value:
    try:
        return deepcopy(value)
    except passed_on:
        raise
    except Exception:  # a class may raise anything to refuse being copied
        return value


def _of_cyclic(value: Value) -> Value:
    """Copy a value that contains itself or is nested too deeply for the other functions."""
    return _of_any(value, passed_on=(MemoryError,))


_BUILTIN: Final[dict[type, Copier]] = {
    **dict.fromkeys((dict, Branch, defaultdict, OrderedDict, Counter), _of_dict),
    **dict.fromkeys((list, tuple), _of_sequence),
    set: set.copy,
    deque: lambda value: deque(map(_nested, value), value.maxlen),
}


def _copier_of(kind: Any) -> Copier | None:
    """Return the function that copies the instances of a class, or None if they are used as they are."""
    if kind in _BUILTIN:
        return _BUILTIN[kind]
    if kind in IMMUTABLE or kind in (object, frozenset) or issubclass(kind, (Enum, BaseException)):
        return None
    if not is_supported(kind) or issubclass(kind, (int, float, str)):
        return _of_any
    if is_pydantic(kind) and hasattr(kind, "model_fields"):
        return _of_model
    if issubclass(kind, tuple):
        return _of_any if kind.__dictoffset__ else lambda value: tuple.__new__(kind, map(_nested, value))
    if kind.__new__ is not object.__new__ and not issubclass(kind, msgspec.Struct):
        return _of_fields
    return _Slots(
        member
        for base in kind.__mro__
        for member in vars(base).values()
        if type(member) is MemberDescriptorType and member.__objclass__ is base
    )


class _Copiers(dict[type, Copier | None]):
    """The results of `_copier_of`."""

    def __missing__(self, kind: type) -> Copier | None:
        if len(self) >= _CLASSES_MAX:
            self.clear()
        return self.setdefault(kind, _copier_of(kind))


def _copy_function(copiers: _Copiers, fallback: Copier | None) -> Copier:
    """Return a function that copies a value. `fallback` copies those that are cyclic or nested too deeply."""

    def copy(value: Value) -> Value:
        copier = copiers[type(value)]
        try:
            return value if copier is None else copier(value)
        except RecursionError:
            if fallback is None:
                raise
        return fallback(value)

    return copy


_copiers: Final = _Copiers()
_new_function: Final = getattr(speedups, "copy_function", _copy_function)
_nested: Final[Copier] = _new_function(_copiers, None)
copied: Final[Copier] = _new_function(_copiers, _of_cyclic)
"""Return a deep copy of a value."""


def is_equal(first: Value, other: Value) -> bool:
    """Return whether a value is known to equal another one, such as its copy."""
    try:
        return (first == other) is True
    except (
        TypeError,
        ValueError,
        ArithmeticError,
        RecursionError,
    ):  # NumPy arrays, a signaling NaN or a cycle
        return False


def copied_column(values: list[Value]) -> list[Value]:
    """Return a copy of each value. If all are immutable, this is the same list."""
    if values and type(values[0]) in IMMUTABLE and types_in(values) <= IMMUTABLE:
        return values
    return list(map(copied, values))


def copied_rows(rows: RowBatch) -> RowBatch:
    """Return the same records with copies of their values and old values."""
    result = rows.with_values(copied_column(rows.shown), lambda: rows.encoded)
    result.olds = None if rows.olds is None else copied_column(rows.olds)
    return result
