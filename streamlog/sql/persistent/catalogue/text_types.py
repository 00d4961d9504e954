"""Give applications the types of the numbers and durations that `row_encoding` writes as JSON strings."""

from __future__ import annotations

from datetime import timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.errors import AuthorizationError, SqlError
from streamlog.sql.declared.traits import DECIMAL, DURATION
from streamlog.sql.persistent.catalogue.entries import TOPIC, Catalogue
from streamlog.sql.persistent.catalogue.stored_traits import result_traits

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

_COLUMN_TYPES: Final = {"DECIMAL": Decimal, "DOUBLE": float}
"""A DOUBLE is written as a string if it is an average of decimals, or is not finite."""
_TRAIT_TYPES: Final = {DECIMAL: Decimal, DURATION: timedelta}


def text_types(cluster: Cluster, topic: str) -> tuple[dict[str, type], bool]:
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
    traits = result_traits(entry.found)
    types = {
        name: found
        for name, type in entry.declared.types.items()
        if (found := _COLUMN_TYPES.get(type.name) or _TRAIT_TYPES.get(traits.field(name).kind))
    }
    return types, bool(entry.query)
