"""The SQL sink after its tables or topics have changed without it."""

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


def test_dropped_table_of_an_earlier_release_is_written_again(cluster, url) -> None:
    send_numbers(cluster, 0, 2)
    export(cluster, url, "t")
    run(url, "DROP TABLE t", "DELETE FROM streamlog_offsets WHERE place NOT LIKE 'export %'")
    send_numbers(cluster, 1)
    export(cluster, url, "t")
    assert (numbers(url, "t"), warnings()) == ([0, 1, 2], [])


def test_emptied_table_is_reported(cluster, url) -> None:
    send_numbers(cluster, 0)
    export(cluster, url, "t")
    run(url, "DELETE FROM t")
    send_numbers(cluster, 1)
    export(cluster, url, "t")
    assert (numbers(url, "t"), warnings()) == ([1], ["sink-table-incomplete"])
    cluster.consumer_group("connect-export", ["t"]).reset_offsets("earliest")
    export(cluster, url, "t")
    assert (numbers(url, "t"), warnings()) == ([0, 1], [])


@pytest.mark.parametrize("is_keyed", [False, True])
@pytest.mark.parametrize("remedy", ["DROP TABLE t", "DELETE FROM t", "append"])
def test_recreated_topic_stops_the_sink(cluster, url, is_keyed, remedy) -> None:
    send_in_order(cluster, (b"a" if is_keyed else None, {"n": 1}))
    export(cluster, url, "t")
    cluster.topic("t").delete()
    send_in_order(cluster, (b"b" if is_keyed else None, {"n": 2}))
    with pytest.raises(ConnectorError, match=r"created again.*drop the table.*--append"):
        export(cluster, url, "t")
    assert numbers(url, "t") == [1]
    if remedy != "append":
        run(url, remedy)
    export(cluster, url, "t", append=remedy == "append")
    assert numbers(url, "t") == ([1, 2] if remedy == "append" else [2])
    warnings()


def test_table_that_tombstones_emptied_is_not_reported(cluster, url) -> None:
    for value in ({"n": 1}, None, {"n": 2}):
        send_in_order(cluster, (b"a", value))
        export(cluster, url, "t")
    assert warnings() == []


@pytest.mark.parametrize("count", [1, 300], ids=["rows", "columns"])
@pytest.mark.parametrize("is_own", [False, True])
def test_upsert_clears_only_the_columns_that_the_topic_has_had(cluster, url, count, is_own) -> None:
    if not is_own:
        run(url, "CREATE TABLE t (id INT PRIMARY KEY, optional TEXT)")
    send_in_order(cluster, (b"0", {"id": 0, "optional": "x"}))
    export(cluster, url, "t", key="id")
    run(url, "ALTER TABLE t ADD COLUMN note TEXT", "UPDATE t SET note = 'mine'")
    cluster.topic("t")[1].delete_records(1)
    send_in_order(cluster, *((b"%d" % n, {"id": n}) for n in reversed(range(count))))
    export(cluster, url, "t", key="id")
    assert run(url, "SELECT optional, note FROM t WHERE id = 0") == [(None, "mine")]


@pytest.mark.parametrize("count", [1, 300])
def test_topics_fill_their_own_columns_of_one_row(cluster, url, count) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, city TEXT, phone TEXT)")
    for text in ("old", "new"):
        for name in ("city", "phone"):
            send(cluster, name, *((None, {"id": n, name: text}) for n in range(count)))
        export(cluster, url, "city", "phone", table="t")
    assert run(url, "SELECT DISTINCT city, phone FROM t") == [("new", "new")]


def test_renamed_field_adds_a_column_and_drops_none(cluster, url) -> None:
    for record in ((b"a", {"old": 1}), (b"b", {"new": 2})):
        send_in_order(cluster, record)
        export(cluster, url, "t", auto_evolve=None)
    assert run(url, 'SELECT "old", "new" FROM t ORDER BY "key"') == [(1, None), (None, 2)]


def test_table_of_the_user_gains_no_column_by_default(cluster, url) -> None:
    run(url, "CREATE TABLE t (n INT)")
    send_in_order(cluster, (None, {"n": 1, "extra": 2}))
    with pytest.raises(ConnectorError, match="has no column 'extra'"):
        export(cluster, url, "t", auto_evolve=None)


@pytest.mark.parametrize("key_ignore", [False, True])
def test_binary_keys_get_a_binary_column(cluster, url, key_ignore) -> None:
    keys = [b"\0\x80", b"text"]
    for key in keys:
        send_in_order(cluster, *[(key, {"n": 1})] * (1 if key_ignore else 60))
        export(cluster, url, "t", key_ignore=key_ignore)
    assert sorted(bytes(key) for (key,) in run(url, 'SELECT "key" FROM t')) == keys


@pytest.mark.parametrize("is_table", [False, True])
def test_table_without_a_key_takes_only_events(cluster, url, is_table) -> None:
    cluster.create_topic("t", partitions=2, cleanup_policy="compact" if is_table else "delete")
    run(url, "CREATE TABLE t (n INT)")
    send_in_order(cluster, (b"a", {"n": 1}), (b"a", {"n": 2}))
    if not is_table:
        export(cluster, url, "t")
        send_in_order(cluster, (b"a", None))
    with pytest.raises(ConnectorError, match=r"no primary key.*key_ignore=True"):
        export(cluster, url, "t")
    assert numbers(url, "t") == ([] if is_table else [1, 2])
    export(cluster, url, "t", key_ignore=True)
    assert (numbers(url, "t"), warnings()) == ([1, 2], [])


@pytest.mark.parametrize("value", [None, {"n": 9}], ids=["deleted", "updated"])
def test_rows_whose_tombstones_expired_stop_the_sink(cluster, url, value) -> None:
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
    if value is None:
        with pytest.raises(ConnectorError, match=r"has 1 row whose key is not in the topic.*Drop the table"):
            export(cluster, url, "t")
        assert numbers(url, "t") == [1, 2]
        run(url, "DROP TABLE t")
    export(cluster, url, "t")
    assert numbers(url, "t") == [2, 3, *[9] * bool(value)]
