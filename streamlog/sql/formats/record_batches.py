"""Operations on batches of raw records: select records, and read the parts outside their values."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import repeat

from msgspec.structs import replace

from streamlog.client.reading.latest import LatestRecords, selected_records
from streamlog.columns import Columns
from streamlog.errors import SqlError
from streamlog.sql.formats import object_keys
from streamlog.sql.formats.column_decoders import Report, plain, report_losses, strings
from streamlog.sql.functions.types import SqlType
from streamlog.sql.typedefs import Column
lazy from streamlog.streams.for_sql.programs import Batch


def check_row_keys(topic: str, keys: Sequence[bytes | None], values: Sequence[bytes | None]) -> None:
    """Raise SqlError if a record of a table has a value and no key."""
    if any(key is None and value is not None for key, value in zip(keys, values, strict=True)):
        raise SqlError(
            f"{topic} is read as a table, but has a record without a key. Read its topic as a stream and GROUP BY "
            "the key, or declare the table WITH (value_format='JSON'). ksqlDB's dialect ignores such records"
        )


def latest_records(
    topic: str,
    partitions: int,
    parts: Iterable[Columns],
    identify: Callable[[Columns], Sequence[bytes | None] | None],
    expired: range,
    is_ksqldb: bool,
) -> Iterator[Columns]:
    """Yield the latest record of each key, omitting tombstones and `expired` timestamps. See `LatestRecords`."""
    latest = LatestRecords(partitions)
    for part in parts:
        if not is_ksqldb and None in (part.keys or ()):
            check_row_keys(topic, part.keys or (), part.values or ())
        latest.add(part, part.values or (), part.headers or repeat(None), identities=identify(part))
    for partition, entries in latest.by_partition():
        rows = [entry for entry in entries if entry[3] is not None]
        if expired:
            rows = [entry for entry in rows if entry[1] not in expired]
        if rows:
            offsets, times, keys, values, headers = map(list, zip(*rows, strict=True))
            yield Columns(
                topic,
                partition,
                offsets,
                None if times[0] is None else times,
                keys,
                values,
                None if headers[0] is None else headers,
            )


def captured_rows(table: str, partitions: int, parts: Iterable[Columns]) -> Iterator[Columns]:
    """Yield the records of one captured table, and for its truncation a tombstone for each earlier key."""
    truncation = object_keys.truncation_of(table)
    keys: dict[bytes | None, None] = {}
    for part in parts:
        part = selected_records(part, [object_keys.table_of(key) == table for key in part.keys or ()])
        is_row = [key != truncation for key in part.keys or ()]
        if not all(is_row) and partitions == 1:  # other partitions have no order relative to it
            after = is_row[::-1].index(False)
            part = selected_records(part, [False] * (len(part) - after) + [True] * after)
            keys.pop(None, None)
            yield Columns(part.topic, part.partition, [0] * len(keys), None, [*keys], [None] * len(keys))
            keys.clear()
        keys.update(dict.fromkeys(part.keys or ()))
        yield part


def with_origins(part: Columns, batch: Batch) -> Columns:
    """Add the partition, offsets and headers of a batch's input records."""
    found = batch.read_from.positions()
    return replace(part, partition=found.partition, offsets=found.offsets, headers=found.headers)


def metadata_column(part: Columns, field: str) -> Column:
    """Return the keys, headers, partition, offsets or timestamps of records as a column."""
    if field == "key":
        return strings(part.keys or ())
    if field == "headers":
        return [
            dict(zip([key for key, _ in headers], strings([data for _, data in headers]), strict=True))
            for headers in part.headers or ()
        ]
    if field == "partition":
        return [part.partition] * len(part)
    return part.offsets if field == "offset" else part.timestamps or ()


def header_column(part: Columns, column: str, name: str | None, type: SqlType, report: Report) -> Column:
    """Return each record's last header called `name`, or all its headers if `name` is None."""
    every = part.headers or ()
    if name is None:
        return [[{"KEY": key, "VALUE": value} for key, value in headers] for headers in every]
    given = [dict(headers).get(name) for headers in every]
    decoded = plain(given, type)
    report_losses(column, type, given, decoded, report)
    return decoded
