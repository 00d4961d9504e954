"""The classes of the standard library that msgspec lacks, and that are stored as their text, as pydantic does."""

import sys
from functools import lru_cache
from importlib import import_module
from typing import Any, Final

_MODULES: Final = {
    "PurePath": "pathlib",
    **dict.fromkeys(("PurePosixPath", "PureWindowsPath", "PosixPath", "WindowsPath"), "pathlib"),
    "ZoneInfo": "zoneinfo",
    "IPv4Interface": "ipaddress",
    "IPv6Interface": "ipaddress",
    "IPv4Address": "ipaddress",
    "IPv6Address": "ipaddress",
    "IPv4Network": "ipaddress",
    "IPv6Network": "ipaddress",
}
"""The module of each class. A type is named after the first of them that it derives from."""


@lru_cache(1024)
def text_class_name(cls: Any) -> str | None:
    """Return the name of the supported class that a type derives from, or None. This imports nothing."""
    bases = getattr(cls, "__mro__", ())
    for name, module in _MODULES.items():
        if getattr(sys.modules.get(module), name, None) in bases:
            return name
    return None


def is_text_instance(value: object) -> bool:
    """Return whether a value has one of these classes."""
    cls: Any = type(value)
    return text_class_name(cls) is not None


def text_class_named(name: str) -> Any:
    """Return the supported class with a name, or None if there is none."""
    return getattr(import_module(_MODULES[name]), name) if name in _MODULES else None


def parse_text(cls: Any, text: object) -> Any:
    """Create an instance from its text. Raise ValueError for any other value."""
    if not isinstance(text, str):
        raise ValueError(f"expected {cls.__name__} as a string, got {text!r:.60}")
    try:
        return cls(text)
    except KeyError, OSError:  # the name of a zone is that of a file
        raise ValueError(f"unknown time zone {text!r:.60}") from None
