"""`assert_records`, which compares a topic with the expected records and reports a readable diff.

Each expected item is paired with the first unpaired record that matches it. Whatever remains on either side
is missing or extra. Kafka guarantees order only within a partition, so the order of the paired records is
checked per partition and not across partitions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from streamlog.errors.wording import plural
from streamlog.record import Record
from streamlog.testing.records import read_records

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

LINES_MAX: Final = 20
"""Maximum number of lines shown for each kind of difference."""
INTERLEAVINGS_MAX: Final = 64
"""Maximum number of candidate interleavings that `_is_interleaving` keeps at each step."""


def assert_records(cluster: Cluster, topic: str, expected: Iterable[Any], *, ordered: bool = True) -> None:
    """Assert that a topic's committed records are exactly the expected ones.

    The topic is read as it is now. To wait for records first, use `settle` or `wait_for_records`.

    In expected keys and values, a string matches its UTF-8 encoding. A dict, list or number matches JSON that
    decodes to an equal value.

    Args:
        cluster: The cluster that has the topic.
        topic: The name of the topic.
        expected: One item per record. An item is a value, a `(key, value)` tuple, a `Record` (compared by
            key, value and headers), or a predicate that takes a record.
        ordered: Whether the records of each partition must be in the given order. The order across partitions
            is never checked.

    Raises:
        AssertionError: The records differ. The message lists the missing, extra and out-of-order records, and
            identifies stored records by topic, partition and offset.
        UnknownTopicOrPartitionError: The topic does not exist.

    Example:
        ```python
        assert_records(cluster, "orders", [b"first", ("alice", {"total": 12})])
        ```
    """
    __tracebackhide__ = True
    wanted = list(expected)
    found = read_records(cluster, topic)
    lines = differences(wanted, found, ordered=ordered)
    if lines:
        counts = f"expected {plural(len(wanted), 'record')}, found {len(found):,}"
        raise AssertionError("\n".join([f"topic {topic!r} differs: {counts}", *lines]))


def differences(expected: Sequence[Any], found: Sequence[Record], *, ordered: bool = True) -> list[str]:
    """Return lines that describe how the records differ from the expected ones; empty if they match."""
    unmatched = list(found)
    missing: list[tuple[int, Any]] = []
    pairs: list[tuple[Record, int]] = []
    for index, wanted in enumerate(expected):
        match = next((record for record in unmatched if matches(wanted, record)), None)
        if match is None:
            missing.append((index, wanted))
        else:
            unmatched.remove(match)
            pairs.append((match, index))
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
    return [] if lines and ordered and _is_interleaving(expected, found) else lines


def matches(wanted: Any, record: Record) -> bool:
    """Return whether a record matches an expected item, as defined by `assert_records`."""
    if isinstance(wanted, Record):
        same = _equals(wanted.key, record.key) and _equals(wanted.value, record.value)
        return same and wanted.headers == record.headers
    if isinstance(wanted, tuple) and len(wanted) == 2:
        return _equals(wanted[0], record.key) and _equals(wanted[1], record.value)
    if callable(wanted):
        return bool(wanted(record))
    return _equals(wanted, record.value)


def _equals(wanted: Any, actual: Any) -> bool:
    if isinstance(wanted, str):
        wanted = wanted.encode()
    if wanted is None or isinstance(wanted, (bytes, bytearray, memoryview)) or not isinstance(actual, bytes):
        return bool(wanted == actual)
    import json

    try:
        return bool(json.loads(actual) == wanted)
    except ValueError:
        return False


def _has_key_of(wanted: Any, record: Record) -> bool:
    """Return whether the record has the expected key, which makes it a near match."""
    key = wanted.key if isinstance(wanted, Record) else wanted[0] if isinstance(wanted, tuple) else None
    return key is not None and _equals(key, record.key)


def _is_interleaving(expected: Sequence[Any], found: Sequence[Record]) -> bool:
    """Return whether the expected sequence is an interleaving of the partitions.

    Pairing by first match is not enough, because an expected item may match several equal records.
    """
    if len(expected) != len(found):
        return False
    logs: dict[int, list[Record]] = {}
    for record in sorted(found, key=lambda record: (record.partition, record.offset)):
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
