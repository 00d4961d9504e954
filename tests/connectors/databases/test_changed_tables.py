"""The SQL sink after its tables or topics have changed without it."""

from __future__ import annotations

import pytest

from streamlog import Record, pitfalls
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import export, run, send, send_in_order
from tests.support import waiting


def warnings() -> list[str]:
    return [text.rpartition("[")[2][:-1] for text in pitfalls.take()]


def numbers(url: str, table: str) -> list[int]:
    return [n for (n,) in run(url, f"SELECT n FROM {table} ORDER BY n")]


def send_numbers(cluster, *values: int) -> None:
    cluster.create_topic("t", partitions=2, exist_ok=True)
    for n in values:
        send(cluster, "t", (None, {"n": n}), partition=n // 2 % 2)


def by_parity(record: Record) -> Record:
    return Record(topic="odd" if int(record.value[-2:-1]) % 2 else "even", value=record.value)


@pytest.mark.parametrize("later", [(), (4,)])
def test_dropped_table_is_written_again(cluster, url, later) -> None:
    send_numbers(cluster, 1, 2, 3)
    export(cluster, url, "t")
    run(url, "DROP TABLE t")
    send_numbers(cluster, *later)
    export(cluster, url, "t")
    assert (numbers(url, "t"), warnings()) == ([1, 2, 3, *later], [])


@pytest.mark.parametrize("second", [None, "odd", "even"])
def test_interrupted_refill_repeats_nothing_in_other_tables(cluster, url, second) -> None:
    def fail(record: Record) -> Record:
        assert record.offset < 2
        return by_parity(record)

    send_numbers(cluster, *range(8))
    export(cluster, url, "t", transform=by_parity)
    run(url, "DROP TABLE odd")
    with pytest.raises(ConnectorError):
        export(cluster, url, "t", transform=fail, max_poll_records=1)
    assert 0 < len(numbers(url, "odd")) < 4
    if second:
        run(url, f"DROP TABLE {second}")
    send_numbers(cluster, 8, 9)
    export(cluster, url, "t", transform=by_parity, max_poll_records=3)
    assert (numbers(url, "even"), numbers(url, "odd")) == ([0, 2, 4, 6, 8], [1, 3, 5, 7, 9])


def test_next_table_gets_only_new_records(cluster, url) -> None:
    send_numbers(cluster, 0)
    export(cluster, url, "t", table="may")
    run(url, "DROP TABLE may")
    send_numbers(cluster, 1)
    export(cluster, url, "t", table="june")
    assert (numbers(url, "june"), warnings()) == ([1], [])


@pytest.mark.parametrize(
    "statements",
    [["DELETE FROM t"], ["DROP TABLE t", "DELETE FROM streamlog_offsets WHERE place NOT LIKE 'export %'"]],
    ids=["emptied", "dropped after an earlier release"],
)
def test_table_that_is_not_refilled_is_reported(cluster, url, statements) -> None:
    send_numbers(cluster, 0)
    export(cluster, url, "t")
    run(url, *statements)
    send_numbers(cluster, 1)
    export(cluster, url, "t")
    assert (numbers(url, "t"), warnings()) == ([1], ["sink-table-incomplete"])
    run(url, "DELETE FROM t")
    cluster.consumer_group("connect-export", ["t"]).reset_offsets("earliest")
    export(cluster, url, "t")
    assert (numbers(url, "t"), warnings()) == ([0, 1], [])


def test_table_that_tombstones_emptied_is_not_reported(cluster, url) -> None:
    for value in ({"n": 1}, None, {"n": 2}):
        send_in_order(cluster, (b"a", value))
        export(cluster, url, "t")
    assert warnings() == []


@pytest.mark.parametrize("count", [1, 300])
def test_only_the_column_of_another_program_is_reported(cluster, url, count) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, optional TEXT, unused TEXT, note TEXT)")
    send_in_order(cluster, (b"0", {"id": 0, "optional": "x"}))
    export(cluster, url, "t")
    assert warnings() == []
    run(url, "UPDATE t SET note = 'mine'")
    send_in_order(cluster, *((b"%d" % n, {"id": n}) for n in reversed(range(count))))
    export(cluster, url, "t")
    [text] = pitfalls.take()
    assert text.startswith("column 'note' of table 't'") and text.endswith("[sink-erases-column]")


@pytest.mark.parametrize("key", ["a, b", "b"])
def test_column_that_is_filled_while_the_sink_runs_is_reported(cluster, url, key) -> None:
    def fill(record: Record) -> Record:
        run(url, "UPDATE t SET note = 'mine'")
        return record

    run(url, f"CREATE TABLE t (a INT, b DATE, note TEXT, PRIMARY KEY ({key}))")
    send_in_order(cluster, *[(None, {"a": 1, "b": "2026-01-05"})] * 2)
    export(cluster, url, "t", transform=fill, max_poll_records=1)
    assert warnings() == ["sink-erases-column"]


@pytest.mark.parametrize("value", [None, {"n": 9}], ids=["deleted", "updated"])
def test_rows_whose_tombstones_expired_are_reported(cluster, url, value) -> None:
    topic = cluster.create_topic(
        "t", partitions=2, cleanup_policy="compact", delete_retention_ms=0, min_cleanable_dirty_ratio=0
    )
    send_in_order(cluster, (b"a", {"n": 1}), (b"b", {"n": 2}))
    export(cluster, url, "t")
    send_in_order(cluster, (b"a", value), (b"a", value))
    send_in_order(cluster, (b"c", {"n": 3}))  # the last batch is never compacted

    def is_compacted() -> bool:
        cluster.clean()
        return len(list(topic[1].read())) == 2 + bool(value)

    waiting.until(is_compacted)
    export(cluster, url, "t")
    assert [text.partition(" whose")[0] for text in pitfalls.take()] == (
        [] if value else ["table 't': it has 1 row"]
    )
