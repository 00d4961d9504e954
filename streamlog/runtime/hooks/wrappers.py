"""Wrap a function of another module, such as `os._exit`, and restore it later.

Another library may wrap the same function meanwhile. Its wrapper stays, and keeps calling the one from here, so
every wrapper must remain correct after `restore_all`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

_installed: Final[list[tuple[object, str, object, object]]] = []
"""The owner, the attribute, the wrapper and the value that it has replaced, oldest first."""


def install(owner: object, name: str, wrap: Callable[[Any], object]) -> None:
    """Replace an attribute by `wrap(value)`, unless it is a wrapper from here. A missing one counts as None."""
    current = vars(owner).get(name)
    if not any(wrapper is current for _, _, wrapper, _ in _installed):
        wrapper = wrap(current)
        _installed.append((owner, name, wrapper, current))
        setattr(owner, name, wrapper)


def restore_all() -> None:
    """Remove the wrappers that no other code has replaced."""
    for index, (owner, name, wrapper, original) in reversed(list(enumerate(_installed))):
        if vars(owner).get(name) is wrapper:
            if original is None:
                delattr(owner, name)
            else:
                setattr(owner, name, original)
            del _installed[index]
