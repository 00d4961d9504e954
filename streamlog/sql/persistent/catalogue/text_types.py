"""Give applications the types of the numbers and durations that `row_encoding` writes as JSON strings."""

from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

import msgspec

from streamlog.errors import AuthorizationError, SqlError
from streamlog.sql.persistent.catalogue.entries import TOPIC, Catalogue
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.functions.types import SqlType

_COLUMN_TYPES: Final = {"DECIMAL": Decimal, "DOUBLE": float, "INTERVAL": timedelta}
"""A DOUBLE is written as a string if it is an average of decimals, or is not finite."""


def text_types(cluster: Cluster, topic: str) -> tuple[dict[str, Any], bool]:
    """Return the Python types of a topic's fields that may be strings, and whether a query has written them.

    There are none if the catalogue is unreadable. As for sinks, the declaration of the topic's query wins, or else
    the newest. SQL does not write a SOURCE.
    """
    try:
        entries = {} if cluster.topic(TOPIC)[0].leader is None else Catalogue(cluster).entries()
        own = [entry for entry in entries.values() if entry.create and entry.declared.topic == topic]
    except AuthorizationError, SqlError, msgspec.DecodeError, UnicodeDecodeError:
        return {}, False
    entry = max(reversed(own), key=lambda entry: bool(entry.query), default=None)
    if entry is None or entry.declared.is_source:
        return {}, False
    columns = entry.declared.types | entry.actual_types
    types = {name: found for name, type in columns.items() if (found := _text_type(type))}
    return types, bool(entry.query)


def _text_type(type: SqlType) -> Any:
    """Return the `TextType` of `streams` for a column, or None if it has no such strings."""
    parts: dict[str | None, SqlType] = {**dict(type.fields), **({None: type.element} if type.element else {})}
    nested = {name: found for name, part in parts.items() if (found := _text_type(part))}
    return nested or _COLUMN_TYPES.get(type.name)
