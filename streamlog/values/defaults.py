"""The defaults of fields, as a topic's description stores them.

Calling a factory twice does not show whether it is stable: `date.today` would pass, and a counter would lose two
numbers. So a factory is called only if its code refers to nothing but data and known constructors.
Its result is discarded if it turns out to read the environment or a file, because that may be a secret.
"""

import builtins
from collections import deque
from contextlib import suppress
from copy import copy, deepcopy
from datetime import time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import partial
from inspect import getattr_static
from pathlib import PurePath
from types import FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, get_origin
from uuid import UUID

import msgspec

from streamlog.dates import date
from streamlog.values.class_fields import ATTRS, default_factories, has_fields, kind_of
from streamlog.values.foreign_types import json_form
lazy from streamlog.values.bytecode import instructions_of
lazy from streamlog.values.outside_reads import observed_call

EXTERNAL = sentinel("EXTERNAL")
"""Takes the place of a default that comes from the environment or a file."""
_COLLECTIONS: Final = (list, tuple, set, frozenset, deque, dict)
_DATA: Final = (
    *_COLLECTIONS, type(None), int, float, str, bytes, bytearray, range, Decimal, UUID, date, time, timedelta, tzinfo,
    Enum, PurePath, SimpleNamespace, Exception,
)  # fmt: skip
_PURE_FUNCTIONS: Final = (copy, deepcopy, sorted, min, max, sum, round, abs, zip, enumerate, isinstance)
_IMPURE_METHODS: Final = frozenset(
    {"now", "utcnow", "today", "cwd", "home", "read_text", "pop", "popleft", "popitem"}
)
"""The methods of `_DATA` that read the environment or change their object."""
_ADDING_METHODS: Final = frozenset({"append", "add", "extend", "insert", "update", "setdefault"})
_EFFECTS: Final = ("STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR", "IMPORT_NAME")


def stable_default(factory: Any) -> Any:
    """Return the result of a default factory, or `EXTERNAL`, or `NODEFAULT` if it may vary for another reason."""
    if isinstance(factory, type) and factory in _COLLECTIONS:
        return factory()
    with suppress(Exception):  # a factory may need the other fields, or raise anything
        if _is_pure(factory, frozenset(), {}):
            first = json_form(factory())  # not observed, because it may load a module or a time zone
            default, is_external = observed_call(factory)
            if is_external:
                return EXTERNAL
            if json_form(default) == first:
                return default
    return msgspec.NODEFAULT


def _is_pure(used: Any, attributes: frozenset[str], seen: dict[object, object]) -> bool:
    """Return whether code that uses an object, and perhaps these attributes of it, always gets the same result."""
    used = get_origin(used) or used
    if (id(used), attributes) in seen or any(used is function for function in _PURE_FUNCTIONS):
        return True
    seen[id(used), attributes] = used  # keeps the ID from being reused
    cls: Any = used if isinstance(used, type) else type(used)
    parts: list[Any]
    if isinstance(used, FunctionType):
        steps = list(instructions_of(used.__code__))
        attributes = frozenset(step.argval for step in steps if step.opname in ("LOAD_ATTR", "LOAD_METHOD"))
        if attributes & _IMPURE_METHODS or any(step.opname in _EFFECTS for step in steps):
            return False
        scope = vars(builtins) | used.__globals__
        parts = [scope[step.argval] for step in steps if step.opname == "LOAD_GLOBAL"]
        parts += [
            *(cell.cell_contents for cell in used.__closure__ or ()),
            used.__defaults__,
            used.__kwdefaults__,
        ]
        if attributes & _ADDING_METHODS or any(step.opname == "STORE_SUBSCR" for step in steps):
            # It may fill a collection of its own, but not one that it is given or shares.
            return not used.__code__.co_argcount and all(
                part in _DATA or isinstance(part, (str, int, type(None))) for part in parts
            )
    elif isinstance(used, partial):
        parts = [used.func, used.args, used.keywords]
    elif isinstance(used, (MethodType, classmethod, staticmethod)):
        parts = [used.__func__, getattr(used, "__self__", None)]
    elif isinstance(used, _COLLECTIONS):
        parts = list(used.values() if isinstance(used, dict) else used)
    elif issubclass(cls, _DATA):
        return True
    elif isinstance(used, ModuleType):
        parts = [vars(used)[name] for name in attributes & vars(used).keys()]
    elif has_fields(cls) or kind_of(cls, ATTRS):
        parts = [getattr_static(used, name, None) for name in attributes]
        parts += [*default_factories(cls), getattr(cls, "__post_init__", None)] if used is cls else []
    elif not callable(used) or (used is cls and cls.__init__ is object.__init__):
        # Such as an application's settings.
        parts = [part for name in attributes if (part := getattr_static(used, name, None)) is not None]
        if not parts:
            return False
    else:
        return getattr(used, "__name__", "") == "copy" and isinstance(used.__self__, _COLLECTIONS)
    return all(_is_pure(part, attributes, seen) for part in parts)
