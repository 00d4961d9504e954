"""Warn if a declaration cannot read its topic.

A new declaration reads the oldest and the newest records, and the topic's scheduled and failed jobs. Unless
there are no others, it is also compared with the earlier declarations.
A field without a default is reported at every start, without any records.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from importlib import import_module
from itertools import chain
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client import serde
from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.declarations.declared_reading import other_member
from streamlog.client.reading.log_follower import LogFollower, stable_ranges
from streamlog.client.reading.record_decoder import records_in
from streamlog.client.record_serdes import bound_deserializer, record_deserializer
from streamlog.client.services.letters import ERROR_HEADER
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.errors import DeserializationError, StreamlogError
from streamlog.files.change_headers import is_change, is_truncation
from streamlog.runtime import INFO, Logger
from streamlog.values.class_changes import MISSING, NARROWED, VARYING, Change, harmful_changes, varying_fields
from streamlog.values.described_values import UNDECODABLE, decoder_of
from streamlog.values.json_classes import check_parts
from streamlog.values.keys import spelling_of
from streamlog.values.shapes import ANY

if TYPE_CHECKING:
    from streamlog.client.declarations.descriptions import Declared
    from streamlog.client.handles import Formats
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.record import Record
    from streamlog.values.descriptions import Description

SAMPLE_RECORDS: Final = 400
SAMPLE_BYTES: Final = 16 * 2**20
_UNCHECKED: Final = ("bytes", "custom")
"""The formats that are not tried. The custom serde of a writer need not be able to read."""


class DeclarationCheck:
    """The check of one call of `declare_topic`."""

    def __init__(
        self, cluster: ClusterClients, topic: str, formats: Formats, own: Description, declared: Declared
    ) -> None:
        assert own.key and own.value
        self._cluster = cluster
        self._topic = topic
        self._formats = formats
        self._declared = declared
        self._key = own.key
        self._value = own.value
        self._jobs: dict[str, Record] = {}

    def run(self) -> None:
        """Log at most one warning about the keys, and one about the values."""
        records: list[Record] = []
        changes = [
            change._replace(path=(*prefix, *change.path))
            for earlier in self._declared.earlier
            for prefix, old, new in ((("key",), earlier.key, self._key), ((), earlier.value, self._value))
            if old is not None
            for change in harmful_changes(old, new)
        ]
        missing = _fields(changes, MISSING)
        is_settled = True
        if self._declared.is_new and not {self._key.format, self._value.format} <= set(_UNCHECKED):
            records, is_settled = _sample(self._cluster, self._topic)
            self._jobs, has_all_jobs = self._sample_jobs()
            records += self._jobs.values()
            is_settled = is_settled and has_all_jobs
        if self._declared.is_upgrade:
            # The class is probably unchanged. Only what an outline omits may differ, such as nulls and enum values.
            records = list(filter(self._fits_outline, records))
            is_settled = True
        changes = [] if is_settled else changes
        if problem := self._unreadable(records, "key") or self._other_spelling(records):
            self._warn("declared-keys-differ", f"it is declared with keys as {self._key}, but {problem}")
        if self._formats.is_table:  # a replaced value is not a row
            records = list({(record.partition, record.key): record for record in records}.values())
        narrowed = [
            f"{change.field} no longer accepts {change.lost}" for change in changes if change.kind == NARROWED
        ]
        if missing:
            message = f"the class requires {missing}, so it cannot read the records of an earlier class"
            self._warn("new-field-without-default", message)
        elif problem := self._unreadable(records, "value"):
            self._warn("class-cannot-read-topic", problem)
        elif narrowed:
            message = f"old records may be unreadable, because {', and '.join(dict.fromkeys(narrowed)):.400}"
            self._warn("class-cannot-read-topic", message)
        elif varying := _fields([*changes, *self._varying(records)], VARYING):
            self._warn(
                "new-field-without-default",
                f"old records lack {varying}, whose default factory may give another value at each read, and "
                "none in SQL (what a factory reads from the environment or a file is not stored)",
                "Give the field a constant default, such as None, and set its value when you create a record. "
                "A constant default is stored with the topic, so it must not be a secret",
            )

    def _sample_jobs(self) -> tuple[dict[str, Record], bool]:
        """Return the jobs that will or may return to the topic, and whether there are no others."""
        if is_remote(self._cluster):  # listing the queues takes requests, so only a changed class does it
            may_have_jobs = bool(self._declared.earlier)
        else:
            may_have_jobs = SHARE_STATE_TOPIC in backend_of(self._cluster).topics
        sample: tuple[dict[str, Record], bool] = {}, True
        if may_have_jobs and not self._formats.is_table:
            listings = import_module("streamlog.client.queues.listings")  # queues build on this package
            try:
                sample = listings.sample_jobs(self._cluster, self._topic)
            except StreamlogError as error:
                message = "the scheduled and failed jobs of topic %r were not checked: %s"
                Logger("streamlog.topics").log(INFO, message, self._topic, error)
        return sample

    def _warn(self, name: str, message: str, remedy: str | None = None) -> None:
        pitfalls.warn(name, f"topic {self._topic!r}", message, count=0, remedy=remedy)

    def _fits_outline(self, record: Record) -> bool:
        try:
            for data, encoding in (record.key, self._key), (record.value, self._value):
                if data is not None and (decode := decoder_of(encoding)) is not None:
                    check_parts(decode(data), encoding.shape)
        except UNDECODABLE:
            return False
        return True

    def _unreadable(self, records: Sequence[Record], side: str) -> str | None:
        """Describe the first record whose "key" or "value" cannot be decoded."""
        if not records or (self._key if side == "key" else self._value).format in _UNCHECKED:
            return None
        decode = record_deserializer(
            bound_deserializer(getattr(self._formats, side), side, self._cluster), side
        )
        assert decode is not None
        for record in records:
            try:
                decode(record)
            except DeserializationError as error:
                if not (self._declared.is_upgrade and other_member(error)):
                    reason = " ".join(str(error.__cause__ or error).split())
                    position = f"record {record.offset} of {record.topic}-{record.partition}"
                    position = next((name for name, job in self._jobs.items() if job is record), position)
                    return f"the {side} of {position} cannot be read: {reason:.400}"
            except StreamlogError:  # the schema registry has failed, not the record
                break
        return None

    def _other_spelling(self, records: Sequence[Record]) -> str | None:
        """Describe a readable key that the declaration would write with other bytes."""
        codec = self._formats.key
        keyed = [record for record in records if record.key]
        if not keyed or self._declared.earlier or self._declared.is_upgrade:
            return None
        if codec is serde.STR:
            # Any text is a valid key, so only a spelling that all keys share suggests another format.
            spellings = {
                "JSON objects"
                if is_change(record.headers) and record.key[:2] == b'{"'
                else spelling_of(record.key)
                for record in keyed
            }
            if spellings in ({"text in quotes"}, {"binary"}, {"JSON objects"}):
                return f"its keys are {spellings.pop()}, such as {keyed[0].key!r:.80}"
        elif isinstance(codec, serde.TypedSerde) and self._formats.is_table:
            decode = record_deserializer(codec, "key")
            encode = serde.resolve_serializer(codec, "key")
            assert decode is not None and encode is not None
            for record in keyed:
                with suppress(StreamlogError):
                    if (written := encode(decode(record))) != record.key:
                        return f"the stored key {record.key!r:.80} would now be {written!r:.80}, which is another row"
        return None

    def _varying(self, records: Sequence[Record]) -> list[Change]:
        types = self._value.accepted
        changes = list[Change]()
        stored = self._declared.merged.value or self._value
        # This decoder adds the tag of a record from before the union, but no defaults.
        decode = decoder_of(replace(stored, shape=ANY, members=dict.fromkeys(stored.members, ANY)))
        for record in records:
            if types and decode is not None and record.value is not None:
                with suppress(*UNDECODABLE):
                    changes += varying_fields(decode(record.value), types[0], types)
        return changes


def _fields(changes: Iterable[Change], kind: str) -> str:
    return ", ".join(sorted({change.field for change in changes if change.kind == kind}))


def sample_keys(cluster: ClusterClients, topic: str) -> list[bytes]:
    """Return the keys that the check of a new declaration would see."""
    return [record.key for record in _sample(cluster, topic)[0] if record.key]


def _sample(cluster: ClusterClients, topic: str) -> tuple[list[Record], bool]:
    """Return records from both ends of the partitions, except dead letters, and whether there are no others."""
    records: list[Record] = []
    try:
        if any(partition.leader is None for partition in cluster.topic(topic)):  # a read would wait for one
            return [], False
        with closing(LogFollower(cluster, topic)) as follower:
            # The follower would wait for a partition whose end is unknown, which a sample does not need.
            spans = list(stable_ranges(backend_of(cluster).topic_views(topic)[1]).values())
            return records, _read_ends(follower, spans, records)
    except StreamlogError as error:  # a writer may lack the permission to read
        Logger("streamlog.topics").log(INFO, "the records of topic %r were not checked: %s", topic, error)
    return records, False


def _read_ends(follower: LogFollower, spans: list[range], records: list[Record]) -> bool:
    """Add the records at both ends of each partition's span to `records`. Return whether there are no others."""
    # At least two offsets at each end, because the last may be that of a transaction's marker.
    filled = [(number, span) for number, span in enumerate(spans) if span][: SAMPLE_RECORDS // 4]
    count = SAMPLE_RECORDS // 2 // max(len(filled), 1)
    size = 0
    oldest = follower.read({number: span[:count] for number, span in filled})
    newest = follower.read({number: span[count:][-count:] for number, span in filled})
    for part in chain(oldest, newest):
        records += filter(_is_ordinary, records_in(part))
        size += sum(len(value or b"") for value in part.values or ())
        if size > SAMPLE_BYTES:
            return False
    return sum(len(span[: 2 * count]) for _, span in filled) == sum(map(len, spans))


def _is_ordinary(record: Record) -> bool:
    """Return whether a record is neither a dead letter nor the mark of a truncated table."""
    headers = record.headers
    return not is_truncation(headers) and not any(ERROR_HEADER.match(name) for name, _ in headers)
