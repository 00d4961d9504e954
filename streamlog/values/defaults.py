"""The defaults of fields, as a topic's description stores them."""

from __future__ import annotations

from typing import Any

import msgspec

from streamlog.values.foreign_types import encode_hook


def json_form(default: Any) -> Any:
    """Return a default as JSON would decode it, or None if it has no such form."""
    try:
        return msgspec.json.decode(msgspec.json.encode(default, enc_hook=encode_hook, order="deterministic"))
    except TypeError:
        return None


def stable_default(factory: Any) -> Any:
    """Return the result of a default factory, or `NODEFAULT` if it may vary."""
    return factory() if factory in (list, dict, set, frozenset, tuple) else msgspec.NODEFAULT
