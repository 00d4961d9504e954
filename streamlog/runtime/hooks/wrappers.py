"""Wrap a function of another module, such as `os._exit`, and restore it later.

Another library may wrap the same function meanwhile. Its wrapper stays, and keeps calling the one from here, so
every wrapper must remain correct after `restore_all`.
"""

from collections.abc import Callable
from typing import Any, Final

_installed: Final[list[tuple[object, str, object, object]]] = []
"""The installed wrappers, oldest first, as tuples of (module or class, attribute name, wrapper, original value)."""


def install(owner: object, name: str, wrap: Callable[[Any], object]) -> None:
    """Replace the attribute `name` of `owner` by `wrap(current value)`, unless this module has already wrapped it.

    If the attribute does not exist, `wrap` receives None.
    """
    current = vars(owner).get(name)
    if not any(wrapper is current for _, _, wrapper, _ in _installed):
        wrapper = wrap(current)
        _installed.append((owner, name, wrapper, current))
        setattr(owner, name, wrapper)


def restore_all() -> None:
    """Put back the original value of each wrapped attribute, unless other code has replaced our wrapper since."""
    for index, (owner, name, wrapper, original) in reversed(list(enumerate(_installed))):
        if vars(owner).get(name) is wrapper:
            if original is None:
                delattr(owner, name)
            else:
                setattr(owner, name, original)
            del _installed[index]
