"""Decide whether a computed UUID, date or enum key is written as text, or in JSON's quotes as it is by default.

Keys are compared as bytes. A step therefore writes such keys like those that they will meet:

 1. like the keys that its stores already have, so that no edit of the program splits a key;
 2. otherwise like the keys of the topics that it is joined with;
 3. otherwise in quotes.

The topics are sampled only when a step computes such a key.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date
from enum import Enum
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from streamlog.client.declarations.descriptions import description_of
from streamlog.streams.rows.batch import types_in
from streamlog.values.keys import is_typed_string, text_of, written_key

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.program import Program
    from streamlog.streams.rows.formats import Format

_QUOTED: Final = (UUID, date, Enum)
SAMPLE_RECORDS: Final = 50


class KeyQuotes:
    """The decision of one step in one task. `format` is that of its keys, or of the table that it looks them up in."""

    def __init__(self, program: Program, format: Format) -> None:
        self._program, self._format = program.substitute or program, format
        self._is_text: bool | None = None if format.reads_text and program.hooks.checks_keys else False

    def applied(self, keys: list[Any]) -> list[Any]:
        """Return computed keys, with strings in place of those that must be written without quotes."""
        if self._is_text is False:
            return keys
        kinds = {
            kind for kind in types_in(keys) if issubclass(kind, _QUOTED) and not issubclass(kind, (str, int))
        }
        if kinds and self._is_text is None:
            members = (member for kind in kinds if issubclass(kind, Enum) for member in kind)
            self._is_text = self._decide({text_of(written_key(member)) for member in members})
        if not kinds or not self._is_text:
            return keys
        return [text_of(written_key(key)).decode() if type(key) in kinds else key for key in keys]

    def _decide(self, enum_values: set[bytes]) -> bool | None:
        """Return whether to write text, or None if that can wait until a joined topic has records."""
        program, formats = self._program, _connected(self._format)
        cluster = program.cluster
        stores = [spec for spec, _ in program.topology.stores.values() if spec.key_format in formats]
        changelogs = [program.log_topic(spec) for spec in stores if spec.source_topic is None]
        for keys in _samples(cluster, changelogs):
            if any(key.startswith(b'"') for key in keys):
                return False
            bare = (key.partition(b"@")[0] for key in keys)  # without their windows
            if any(key in enum_values or is_typed_string(key) for key in bare):
                return True
        inputs = [format for format in formats if format.key_topic is not None]
        for keys in _samples(cluster, [str(format.key_topic) for format in inputs]):
            return not any(key.startswith(b'"') for key in keys)
        if inputs and not changelogs and not any(format.is_declared for format in inputs):
            return None
        return any(_will_have_text(cluster, format) for format in inputs)


def _connected(format: Format) -> list[Format]:
    """Return a format and all that its keys are compared with, directly or through others."""
    found = [format]
    for known in found:
        found += [other for other in dict.fromkeys(known.partners) if other not in found]
    return found


def _samples(cluster: Cluster, topics: list[str]) -> Iterator[list[bytes]]:
    """Yield the first keys of each partition that has any."""
    for topic in filter(cluster.topics.__contains__, topics):
        for partition in cluster.topic(topic):
            if keys := [record.key for record in partition.read(0, SAMPLE_RECORDS) if record.key]:
                yield keys


def _will_have_text(cluster: Cluster, format: Format) -> bool:
    """Return whether the keys of an input that is still empty are expected to be text."""
    description = description_of(cluster, str(format.key_topic))
    written = format.name if description is None or description.key is None else description.key.format
    return not written.startswith(("json", "computed"))
