"""Write the serialized results of a query, with the key format and the event time of their target."""

from __future__ import annotations

from copy import copy
from typing import TYPE_CHECKING, Any

from streamlog.columns import Columns
from streamlog.record import NO_OFFSET, Record
from streamlog.sql.columns.topic_source import NO_PARTITION, TopicSource
from streamlog.sql.persistent.inputs import key_converter
from streamlog.sql.persistent.keys import EITHER

if TYPE_CHECKING:
    from streamlog.sql.columns.event_time import EventTime
    from streamlog.sql.persistent.declarations import Declared
    from streamlog.streams.steps.processing import Batch
    from streamlog.streams.stream import Stream


def write_results(results: Stream[Any, Any], target: Declared, has_final_keys: bool, sets_time: bool) -> None:
    """Add the last steps of a query.

    Args:
        results: The serialized rows.
        target: The stream or table to write to.
        has_final_keys: Whether the keys are already in the target's format rather than in the PLAIN format.
        sets_time: Whether the target's timestamp column, if any, becomes the timestamp of the records.
    """
    keys = target.keys
    if keys.needs_conversion and keys.format != EITHER and not has_final_keys:
        results = _with_raw_keys(results).process(key_converter(keys.as_plain(), keys), value="bytes")
    if sets_time and target.event_time is not None:
        results = _with_event_time(_with_raw_keys(results), target, target.event_time)
    results.to(target.topic)


def _with_raw_keys(stream: Stream[Any, Any]) -> Stream[Any, Any]:
    """Return the same stream, with keys that functions receive as bytes."""
    stream = copy(stream)
    stream.key_format = stream.program.format(None, "key")
    return stream


def _with_event_time(results: Stream[Any, Any], target: Declared, event_time: EventTime) -> Stream[Any, Any]:
    """Set each record's timestamp to the time that a reader of the target would find in it."""
    source = TopicSource(results.program.cluster.consumer, target.topic, 0, "", target.layout())
    rule = source.time_rule(event_time)

    def read_times(batch: Batch) -> list[Any]:
        offsets = range(len(batch))
        part = Columns(
            target.topic, NO_PARTITION, offsets, batch.timestamps, batch.stored_keys, batch.records
        )
        times, errors = rule.extract(part, 0)
        return [(errors.get(index), times[index], value) for index, value in enumerate(batch.records)]

    def set_time(record: Any) -> Any:
        error, time_ms, value = record.value
        if error is not None:
            raise error
        return Record(target.topic, record.partition, NO_OFFSET, time_ms, record.key, value, record.headers)

    return results.batches(read_times).process(set_time, value="bytes")
