"""The copy that `connectors.resend` writes for a dead letter, and how the readers of its topic treat it.

The copy has the original's key, value and headers, followed by these headers:

    __streamlog.resent.failure     for a streams application, where the original failed; see `Failure`
    __streamlog.resent.timestamp   the original's timestamp
    __streamlog.resent.group       the group that failed, if other groups are to skip the copy
    __streamlog.resent.topic       the topic that the copy was written to; always the last header

The headers count only in that topic. A program that forwards a copy with its headers to another topic
therefore does not make that topic's readers skip it.

Every consumer skips the copies for other groups when it fetches, unless `keep_resent_copies` was called for it. It
also skips its own group's `superseded_copies`.
"""

from contextlib import suppress
from itertools import compress
from typing import Final, NamedTuple
lazy from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from streamlog.client.cancellation import check_cancelled
from streamlog.format import resent_headers
from streamlog.record import TopicPartition
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.columns import Columns
lazy from streamlog.record import Headers, Record

POLL_SECONDS: Final = 0.25
MARKS_PREFIX: Final = "connect-resent-"
"""The start of the name of each topic in which `resend` notes its progress."""
TIMESTAMP: Final = resent_headers.TIMESTAMP
GROUP: Final = resent_headers.GROUP
TOPIC: Final = resent_headers.TOPIC
FAILURE: Final = resent_headers.FAILURE

type Content = tuple[int, bytes | None, bytes | None]


class Failure(NamedTuple):
    """The error headers with these names in the letter of a streams application. A copy has them as a JSON array."""

    group: str
    step: str
    branch: str


def copy_headers(topic: str, group_id: str | None, timestamp: int) -> Headers:
    """Return the headers to append to a copy. Without a group, it is for every reader."""
    group = () if group_id is None else ((GROUP, group_id.encode()),)
    return (TIMESTAMP, b"%d" % timestamp), *group, (TOPIC, topic.encode())


def _original(
    topic: str, timestamp: int, headers: Headers, group_id: str | None
) -> tuple[int, Headers] | None:
    """Return the timestamp and headers of a record's original, or None if it is a copy for another group."""
    if not headers or headers[-1][0] != TOPIC or headers[-1][1] != topic.encode():
        return timestamp, headers
    if group_id is not None and resent_headers.is_copy_for_other(topic, headers, group_id):
        return None
    digits = dict(headers).get(TIMESTAMP) or b""
    own = tuple(header for header in headers if header[0] not in (FAILURE, TIMESTAMP, GROUP, TOPIC))
    return int(digits) if digits.isdigit() and len(digits) < 19 else timestamp, own


def record_for(group_id: str | None, record: Record) -> Record | None:
    """Return a record as a group processes it, or None if it is a copy for another group.

    A copy gets the timestamp and headers of its original. Without a group, no copy is left out.
    """
    original = _original(record.topic, record.timestamp, record.headers, group_id)
    if original is None:
        return None
    timestamp, headers = original
    return record if headers is record.headers else replace(record, timestamp=timestamp, headers=headers)


def records_for(group_id: str, records: list[Record]) -> list[Record]:
    """Apply `record_for` to a list of records."""
    if not [record for record in records if record.headers and record.headers[-1][0] == TOPIC]:
        return records
    return [own for record in records if (own := record_for(group_id, record)) is not None]


def original_of(record: Record) -> Record:
    """Return a copy with the timestamp and headers of its original, and any other record unchanged."""
    return record_for(None, record) or record


def content_of(stored: Record) -> Content:
    """Return the timestamp, key and value, which a copy shares with its original."""
    return original_of(stored).timestamp, stored.key, stored.value


def original_offsets(reader: Consumer, tp: TopicPartition, copies: list[Record]) -> dict[int, int]:
    """Map the offset of each copy to that of its original, if the partition still has it.

    `reader` is assigned to the partition, and has `stop_at_end` set.
    """
    unmatched: dict[Content, list[int]] = {}
    for copy in copies:
        unmatched.setdefault(content_of(copy), []).append(copy.offset)
    earliest_ms = max(0, min((timestamp for timestamp, _, _ in unmatched), default=0))
    first = reader.offsets_for_times({tp: earliest_ms})[tp]
    originals: dict[int, int] = {}
    if first is None or not copies:
        return originals
    for record in records_between(reader, tp, first.offset, max(copy.offset for copy in copies)):
        content = record.timestamp, record.key, record.value
        if content in unmatched and original_of(record) is record:
            originals |= {
                offset: record.offset for offset in unmatched.pop(content) if offset > record.offset
            }
        if not unmatched:
            break
    return originals


def records_between(reader: Consumer, tp: TopicPartition, start: int, end: int) -> Iterator[Record]:
    """Yield the records from the offset `start` to at least `end`, exclusive."""
    reader.seek(tp, start)
    while reader.position(tp) < end and not reader.at_end:
        check_cancelled()
        yield from reader.poll(POLL_SECONDS)


def committed_among(reader: Consumer, copies: list[Record]) -> dict[tuple[str, int, int], bool]:
    """Return whether the transaction of each copy has committed, by topic, partition and offset.

    `reader` is a read_committed consumer. Copies in an open transaction are left out.
    """
    offsets: dict[TopicPartition, list[int]] = {}
    for copy in copies:
        offsets.setdefault(TopicPartition(copy.topic, copy.partition), []).append(copy.offset)
    outcomes: dict[tuple[str, int, int], bool] = {}
    for tp, wanted in offsets.items():
        reader.assign([tp])
        first = reader.beginning_offsets([tp])[tp]
        end = reader.end_offsets([tp])[tp]
        reader.seek(tp, max(first, wanted[0]))
        seen: set[int] = set()
        while reader.position(tp) < min(end, wanted[-1] + 1):
            seen.update(*(columns.offsets for columns in reader.poll_columns(POLL_SECONDS, fields=())))
        outcomes |= {(*tp, offset): offset < first or offset in seen for offset in wanted if offset < end}
    return outcomes


def columns_for(group_id: str, columns: Columns) -> Columns:
    """Apply `record_for` to columns that include timestamps and headers. The result may be empty."""
    every = columns.headers or ()
    if not any(headers[-1][0] == TOPIC for headers in filter(None, every)):
        return columns
    pairs = zip(columns.timestamps or (), every, strict=True)
    originals = [_original(columns.topic, timestamp, headers, group_id) for timestamp, headers in pairs]
    kept = list(filter(None, originals))
    return replace(
        columns,
        offsets=list(compress(columns.offsets, originals)),
        timestamps=[timestamp for timestamp, _ in kept],
        keys=columns.keys and list(compress(columns.keys, originals)),
        values=columns.values and list(compress(columns.values, originals)),
        headers=[headers for _, headers in kept],
    )


def failures_in(group_id: str, columns: Columns) -> dict[tuple[TopicPartition, int], Failure]:
    """Return the failure of each copy that was resent for a streams application, by partition and offset."""
    failures = {}
    tp = TopicPartition(columns.topic, columns.partition)
    for offset, headers in zip(columns.offsets, columns.headers or (), strict=True):
        if headers and headers[-1] == (TOPIC, tp.topic.encode()):
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                failure = msgspec.json.decode(dict(headers).get(FAILURE) or b"", type=Failure)
                if failure.group == group_id:
                    failures[tp, offset] = failure
    return failures
