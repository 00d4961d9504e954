"""Find the records that `connectors.resend` has added to a topic that already had them.

A reader of the whole topic, such as a pull query, would count each of them twice. A copy for one group is always a
duplicate. A record that is resent for all readers is one only if its original is in the topic: compaction removes
the original, and the letter of a source connector never had one. See `groups.resent_copies` for the headers.
"""

from collections.abc import Callable, Iterable

from streamlog.client.groups.resent_copies import GROUP, TOPIC, original_offsets, records_between
from streamlog.record import TopicPartition
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.reading.latest import selected_records
lazy from streamlog.columns import Columns
lazy from streamlog.record import Headers


def duplicates_among(
    tp: TopicPartition, records: Iterable[tuple[int, Headers]], make_consumer: Callable[..., Consumer]
) -> dict[int, bytes | None]:
    """Return the offset of each duplicate, with the group that it is for, or None if it is for all readers.

    Args:
        tp: The partition that has the records.
        records: The offset and headers of each record to check.
        make_consumer: A factory for the consumer that searches for originals. It is called only if needed.
    """
    mark = TOPIC, tp.topic.encode()
    groups = {offset: dict(headers).get(GROUP) for offset, headers in records if mark in headers[-1:]}
    if for_all := {offset for offset, group in groups.items() if group is None}:
        with make_consumer(stop_at_end=True, isolation_level="read_committed") as reader:
            reader.assign([tp])
            for offset in _without_original(reader, tp, for_all):
                del groups[offset]
    return groups


def without_duplicates(part: Columns, make_consumer: Callable[..., Consumer]) -> Columns:
    """Omit the duplicates among records that were read with their headers."""
    if part.headers is None or not any(part.headers):
        return part
    records = zip(part.offsets, part.headers, strict=True)
    duplicates = duplicates_among(TopicPartition(part.topic, part.partition), records, make_consumer)
    return (
        selected_records(part, [offset not in duplicates for offset in part.offsets]) if duplicates else part
    )


def _without_original(reader: Consumer, tp: TopicPartition, offsets: set[int]) -> set[int]:
    """Return the offsets of the resent records whose original is not in the partition."""
    records = records_between(reader, tp, min(offsets), max(offsets) + 1)
    copies = [record for record in records if record.offset in offsets]
    return offsets.difference(original_offsets(reader, tp, copies))
