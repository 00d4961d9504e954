"""Decide whether a computed UUID, date or enum key is written as text, or in JSON's quotes as it is by default.

Keys are compared as bytes. A step therefore writes such keys like those that they will meet:

 1. like the keys that its stores already have, so that no edit of the program splits a key;
 2. otherwise like the keys of the topics that it is joined with;
 3. otherwise in quotes.

The topics are sampled only when a step computes such a key.

Equal numbers and instants get one spelling if the keys are compared. A key keeps another spelling that a store of
0.4.0 has, and all keys do if a joined topic has such spellings.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

from streamlog.client.declarations.descriptions import description_of
from streamlog.dates import date, datetime
from streamlog.streams.rows.batch import types_in
from streamlog.streams.rows.formats import written_keys
from streamlog.streams.rows.topology import RepartitionNode, changelog_topic, repartition_topic
from streamlog.values.keys import equalized, is_typed_string, text_of, written_key
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import TopicPartition
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.rows.formats import Format

_QUOTED: Final = (UUID, date, Enum)
SAMPLE_RECORDS: Final = 50
_OTHER_SPELLING: Final = re.compile(rb'\d\.0\b|\de\+?\d|"-?\d[\d.E+-]*"|\d[+-]\d\d:\d\d')
"""Finds a float without a fraction, a decimal in quotes, or the offset of a time."""
_FRACTION: Final = re.compile(rb"\d\.\d|" + _OTHER_SPELLING.pattern)
_WINDOW: Final = re.compile(rb"(\xff\x00\xfe)?@[-\d]+\Z")
"""Finds the end of a changelog key that has a window, or the times of a session or sliding entry."""


class KeyQuotes:
    """The decision of one step in one task. `format` is that of its keys, or of the table that it looks them up in."""

    def __init__(self, program: Program, format: Format, application: str) -> None:
        """`application` is the name that the program runs under, which is another one in a rebuild."""
        self._program, self._format, self._application = program.substitute or program, format, application
        formats = _connected(format)
        stores = [
            (spec, node) for spec, node in program.topology.stores.values() if spec.key_format in formats
        ]
        self._stores = [spec for spec, _ in stores]
        self._moves = [
            move.name for _, node in stores for move in node.parents if isinstance(move, RepartitionNode)
        ]
        self._inputs = [other.key_topic for other in formats if other.key_topic is not None]
        is_compared = bool(self._stores or self._inputs or format.is_compared)
        self._equalizes = is_compared and program.hooks.checks_keys and not format.is_binary
        self._stored: set[bytes] | None = None
        self._is_text: bool | None = None if format.reads_text and program.hooks.checks_keys else False

    def applied(self, keys: list[Any]) -> list[Any]:
        """Return computed keys in the form in which they are written, and grouped with `==`."""
        keys = self._unquoted(keys)
        if not self._equalizes or _has_one_spelling(keys):
            return keys
        cluster = self._program.running_cluster()
        if self._inputs and (samples := list(_samples(cluster, self._inputs))):
            self._equalizes = not any(_FRACTION.search(key) for some in samples for key in some)
            self._inputs = []
        if not self._equalizes:
            return keys
        if self._stored is None:
            self._stored = self._stored_spellings()
        equal: list[Any] = list(map(equalized, keys))
        if self._stored:
            pairs = zip(written_keys(keys), written_keys(equal), strict=True)
            return [own if own in self._stored else other for own, other in pairs]
        # True equals 1, but is another key.
        return equal if types_in(equal) <= {int, float, str, datetime, type(None)} else written_keys(equal)

    def _stored_spellings(self) -> set[bytes]:
        """Return the keys of the stores that may not be in the one spelling. The tasks of a process share them."""
        cluster, application = self._program.running_cluster(), self._application
        existing = set(cluster.topics)
        # A rebuild must agree with the stores that it leaves alone.
        rebuilt = () if application == self._program.name else self._program.topology.rebuilt
        logs = {
            name: spec
            for spec in self._stores
            if spec.name not in rebuilt
            and (name := changelog_topic(self._program.name, spec.name)) in existing
        }
        identity = [cluster.topic(name).topic_id for name in sorted(logs)]
        if self._format.stored_spellings is None or self._format.stored_spellings[0] != identity:
            found: set[bytes] = set()
            # Waiting records come first, because they may reach their changelog meanwhile.
            moves = existing.intersection(repartition_topic(application, name) for name in self._moves)
            committed = cluster.consumer_group(application).offsets() if moves else {}
            for topic in moves:
                found.update(_other_spellings(cluster, topic, committed, None))
            for topic, spec in logs.items():
                keys = _other_spellings(cluster, topic, {}, spec.keys_in)
                found.update(keys if spec.windows is None else (_WINDOW.sub(b"", key) for key in keys))
            self._format.stored_spellings = identity, found
        return self._format.stored_spellings[1]

    def _unquoted(self, keys: list[Any]) -> list[Any]:
        """Put strings in place of the keys that must be written without quotes."""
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
        cluster = program.running_cluster()
        changelogs = [program.log_topic(spec) for spec in self._stores if spec.source_topic is None]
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


def _other_spellings(
    cluster: Cluster,
    topic: str,
    starts: Mapping[TopicPartition, int],
    keys_in: Callable[[bytes, bytes], Iterable[bytes]] | None,
) -> Iterator[bytes]:
    """Yield a topic's keys that match `_OTHER_SPELLING`, from the given offsets or else the beginning."""
    with cluster.consumer(stop_at_end=True, auto_offset_reset="earliest") as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        for partition in cluster.topic(topic):
            tp = partition.topic_partition
            consumer.seek(tp, max(starts.get(tp, 0), partition.log_start_offset))
        while not consumer.at_end:
            for part in consumer.poll_columns(1.0, fields=("key", "value") if keys_in else ("key",)):
                keys: Iterable[bytes | None] = part.keys or ()
                if keys_in is not None:
                    records = zip(keys, part.values or (), strict=True)
                    keys = {own for key, value in records if key and value for own in keys_in(key, value)}
                yield from filter(_OTHER_SPELLING.search, filter(None, keys))


def _has_one_spelling(keys: list[Any]) -> bool:
    """Return whether the bytes of some keys are equal exactly if their `equalized` values are."""
    kinds = types_in(keys) - {str, bytes, type(None)}
    if kinds <= {int} or kinds == {bool}:
        return True
    if kinds <= {int, float}:
        return not any(key.is_integer() for key in keys if type(key) is float)
    if kinds == {datetime}:
        return not any(key.utcoffset() for key in keys if type(key) is datetime)
    if kinds <= {tuple, list}:
        return _has_one_spelling([item for key in keys if type(key) in kinds for item in key])
    return not any(issubclass(kind, (bool, float, Decimal, datetime, tuple, list, dict)) for kind in kinds)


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
