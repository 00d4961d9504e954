"""`assert_records`, which compares a topic with the expected records and reports a readable diff.

Each expected item is paired with a record that matches it, by preference the first. Whatever remains on either side
is missing or extra. Kafka guarantees order only within a partition, so the order of the paired records is
checked per partition and not across partitions.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.client.timeouts import milliseconds
from streamlog.config.durations import Seconds
from streamlog.errors import DeserializationError
from streamlog.errors.wording import plural
from streamlog.record import Headers, Record
from streamlog.testing.matching import data_matches, with_declared_data, with_decoded_data, with_values
from streamlog.testing.observing import check_cluster, check_may_wait
from streamlog.testing.records import RecordsMissingError, read_records, wait_for_records
lazy from streamlog.client.cluster.cluster import Cluster

QUIET_SECONDS: Final = 1.5
"""Clients usually linger for at most a second, and librdkafka can take as long to find a new topic."""
LINES_MAX: Final = 20
"""Maximum number of lines shown for each kind of difference."""
INTERLEAVINGS_MAX: Final = 64
"""Maximum number of candidate interleavings that `_is_interleaving` keeps at each step."""


def assert_records(
    cluster: Cluster,
    topic: str | Handle,
    expected: Iterable[Any],
    *,
    ordered: bool = True,
    quiet: bool | Seconds = False,
) -> None:
    """Assert that a topic's committed records are exactly the expected ones.

    By default the topic is read as it is now. To wait for records first, use `settle` or `wait_for_records`.

    In expected keys and values, a string matches its UTF-8 encoding. A dict, list, number or string also matches
    data that decodes to an equal value, with its registered schema or as JSON. A dataclass, pydantic model or
    `msgspec.Struct` matches data that decodes to an equal instance and has no other fields, except a union's tag.
    `unittest.mock.ANY` matches anything. Given a declared topic, every record must be readable in its
    formats, and predicates get decoded records.

    Args:
        cluster: The cluster that has the topic.
        topic: The topic's name, or a handle, whose formats then apply.
        expected: One item per record. An item is a value, a `(key, value)` tuple, a `Record` (compared by
            key, value and headers), or a predicate that takes a record.
        ordered: Whether the records of each partition must be in the given order. The order across partitions
            is never checked.
        quiet: Assert that nothing else arrives, by first watching the topic for this many seconds. `True`
            means 1.5, which covers the usual linger time of Kafka clients. An extra record ends the wait.

    Raises:
        AssertionError: The records differ. The message lists the missing, extra and out-of-order records, and
            identifies stored records by topic, partition and offset.
        UnknownTopicOrPartitionError: The topic does not exist.
        IllegalStateError: `quiet` would block a running event loop. Use `streamlog.testing.aio` there.

    Example:
        ```python
        assert_records(cluster, "orders", [b"first", ("alice", {"total": 12})])
        assert_records(cluster, "refunds", [], quiet=True)
        ```
    """
    __tracebackhide__ = True
    check_cluster("assert_records", cluster)
    wanted, name = list(expected), name_of(topic)
    if quiet:
        check_may_wait("assert_records")
        quiet_ms = milliseconds("assert_records", QUIET_SECONDS if quiet is True else quiet, 0)
        with suppress(RecordsMissingError):
            wait_for_records(cluster, name, len(wanted) + 1, quiet_ms / 1000)
    try:
        records = with_declared_data(cluster, topic, read_records(cluster, name))
    except DeserializationError as error:
        raise AssertionError(f"topic {name!r} differs: {error}") from error
    lines = differences(wanted, records, ordered=ordered)
    if lines and formats_of(topic) is None and may_have_schemas(cluster):
        lines = differences(wanted, with_decoded_data(cluster, records), ordered=ordered)
    if lines:
        counts = f"expected {plural(len(wanted), 'record')}, found {len(records):,}"
        raise AssertionError("\n".join([f"topic {name!r} differs: {counts}", *lines]))


def differences(expected: Sequence[Any], records: Sequence[Record], *, ordered: bool = True) -> list[str]:
    """Return lines that describe how the records differ from the expected ones; empty if they match."""
    paired = _paired(expected, records)
    pairs = [(records[position], index) for position, index in paired.items()]
    unmatched = [record for position, record in enumerate(records) if position not in paired]
    missing = [(index, expected[index]) for index in sorted({*range(len(expected))} - {*paired.values()})]
    lines = []
    for index, wanted in missing:
        near = next((record for record in unmatched if _has_key_of(wanted, record)), None)
        if near is None:
            lines.append(f"  missing  expected[{index}] {_describe(wanted)}")
        else:
            unmatched.remove(near)
            lines.append(
                f"  differs  {_location(near)} is {_describe(near)}, expected[{index}] {_describe(wanted)}"
            )
    lines = _truncated(lines) + _truncated(
        [f"  extra    {_location(record)} {_describe(record)}" for record in unmatched]
    )
    lines += _truncated(_order_errors(pairs)) if ordered else []
    return [] if lines and ordered and _is_interleaving(expected, records) else lines


def _headers_match(wanted: Any, headers: Headers) -> bool:
    """Compare headers, which may be expected in any form that `send` accepts."""
    pairs = list(wanted.items()) if isinstance(wanted, dict) else wanted
    if isinstance(pairs, (list, tuple)):
        pairs = tuple(
            (pair[0], pair[1].encode()) if isinstance(pair, tuple) and isinstance(pair[1], str) else pair
            for pair in pairs
        )
    return bool(pairs == headers)


def matches(wanted: Any, record: Record) -> bool:
    """Return whether a record matches an expected item, as defined by `assert_records`."""
    if isinstance(wanted, Record):
        same = data_matches(wanted.key, record.key) and data_matches(wanted.value, record.value)
        return same and _headers_match(wanted.headers, record.headers)
    if isinstance(wanted, tuple) and len(wanted) == 2:
        return data_matches(wanted[0], record.key) and data_matches(wanted[1], record.value)
    if callable(wanted):
        return bool(wanted(with_values(record)))
    return data_matches(wanted, record.value)


def _paired(expected: Sequence[Any], records: Sequence[Record]) -> dict[int, int]:
    """Pair as many items as possible, and return the index of the item for the position of each paired record."""
    paired: dict[int, int] = {}
    free = dict(enumerate(records))
    for index in range(len(expected)):
        # An earlier item, such as ANY, may have to give up its record and take another (an augmenting path).
        paths: list[tuple[int, dict[int, int]]] = [(index, {})]
        visited: set[int] = set()
        for seeker, moves in paths if free else ():
            wanted = expected[seeker]
            position = next((at for at, record in free.items() if matches(wanted, record)), None)
            if position is not None:
                paired |= {**moves, position: seeker}
                del free[position]
                break
            taken = [at for at in paired if at not in visited and matches(wanted, records[at])]
            visited.update(taken)
            paths += [(paired[at], {**moves, at: seeker}) for at in taken]
    return paired


def _has_key_of(wanted: Any, record: Record) -> bool:
    """Return whether the record has the expected key, which makes it a near match."""
    key = wanted.key if isinstance(wanted, Record) else wanted[0] if isinstance(wanted, tuple) else None
    return key is not None and data_matches(key, record.key)


def _is_interleaving(expected: Sequence[Any], records: Sequence[Record]) -> bool:
    """Return whether the expected sequence is an interleaving of the partitions.

    Pairing by first match is not enough, because an expected item may match several equal records.
    """
    if len(expected) != len(records):
        return False
    logs: dict[int, list[Record]] = {}
    for record in sorted(records, key=lambda record: (record.partition, record.offset)):
        logs.setdefault(record.partition, []).append(record)
    partitions = list(logs.values())
    reached = {(0,) * len(partitions)}  # possible counts of matched records, per partition
    for wanted in expected:
        reached = {
            (*at[:number], at[number] + 1, *at[number + 1 :])
            for at in islice(reached, INTERLEAVINGS_MAX)
            for number, log in enumerate(partitions)
            if at[number] < len(log) and matches(wanted, log[at[number]])
        }
    return bool(reached)


def _order_errors(pairs: list[tuple[Record, int]]) -> list[str]:
    """Describe the records that precede, in their partition, a record that was expected earlier."""
    lines = []
    latest: dict[int, tuple[Record, int]] = {}
    for record, index in sorted(pairs, key=lambda pair: (pair[0].partition, pair[0].offset)):
        before = latest.get(record.partition)
        if before is not None and before[1] > index:
            lines.append(
                f"  order    {_location(before[0])} {_describe(before[0])}, expected[{before[1]}], is before "
                f"{_location(record)} {_describe(record)}, expected[{index}]"
            )
        else:
            latest[record.partition] = (record, index)
    return lines


def _truncated(lines: list[str]) -> list[str]:
    more = len(lines) - LINES_MAX
    return lines if more <= 0 else [*lines[:LINES_MAX], f"  ... and {more:,} more like these"]


def _location(record: Record) -> str:
    return f"{record.topic}-{record.partition}@{record.offset}"


def _describe(wanted: Any) -> str:
    if isinstance(wanted, Record):
        headers = f" headers={wanted.headers!r}" if wanted.headers else ""
        return f"key={wanted.key!r} value={wanted.value!r}{headers}"
    if isinstance(wanted, tuple) and len(wanted) == 2:
        return f"key={wanted[0]!r} value={wanted[1]!r}"
    if isinstance(wanted, Callable):  # type: ignore[arg-type]
        return f"predicate {getattr(wanted, '__name__', wanted)!r}"
    return f"value={wanted!r}"
