"""Tests for reading topics as Arrow tables, and for passing them to DuckDB, Polars and pandas."""

import sys
from contextlib import nullcontext
from datetime import UTC, datetime
from typing import Any

import pytest

from streamlog import Cluster, Topic
from streamlog.errors import ConfigError, DeserializationError, UnsupportedOperationError

arrow = pytest.importorskip("pyarrow", reason="needs the extra `arrow`")

RECORDS = ["offset", "partition", "timestamp", "key", "headers"]


def send(cluster: Cluster, *values: bytes | None, topic: str = "single", **options: Any) -> None:
    with cluster.producer() as producer:
        producer.send_columns(topic, list(values), **options)


@pytest.mark.parametrize("in_batches", [False, True])
def test_partitions_can_have_their_fields_in_different_orders(cluster: Cluster, in_batches: bool) -> None:
    topic = cluster.create_topic("t", partitions=2)
    send(cluster, b'{"a":1,"b":{"c":2,"d":3}}', topic="t", partition=0)
    send(cluster, b'{"b":{"d":6,"c":5},"a":4}', topic="t", partition=1)
    table = topic.arrow_batches().read_all() if in_batches else topic.to_arrow()
    assert table.sort_by("a").select(["a", "b"]).to_pylist() == [
        {"a": 1, "b": {"c": 2, "d": 3}},
        {"a": 4, "b": {"c": 5, "d": 6}},
    ]


def test_the_fields_of_the_values_are_columns(cluster: Cluster, single: Topic) -> None:
    send(
        cluster,
        b'{"item":"tea","price":3,"day":"2024-01-01","to":{"city":"Oslo"}}',
        b'{"item":"cup","price":7.5,"tags":["a","b"],"sent":null}',
        keys=[b"ann", None],
        timestamps=[1_000, 2_000],
        headers=[(("trace", b"1"), ("trace", None)), ()],
    )
    table = single.to_arrow()
    assert table.column_names == [*RECORDS, "item", "price", "day", "to", "tags", "sent"]
    first, second = table.to_pylist()
    timestamp = datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)
    assert [first[name] for name in RECORDS[:4]] == [0, 0, timestamp, b"ann"]
    assert first["headers"] == [{"key": "trace", "value": b"1"}, {"key": "trace", "value": None}]
    assert [first[name] for name in table.column_names[5:]] == [
        "tea",
        3.0,
        "2024-01-01",
        {"city": "Oslo"},
        None,
        None,
    ]
    assert (second["key"], second["headers"]) == (None, [])
    assert [second[name] for name in table.column_names[5:]] == ["cup", 7.5, None, None, ["a", "b"], None]


def test_field_that_clashes_with_a_record_column_is_prefixed(cluster: Cluster, single: Topic) -> None:
    send(cluster, b'{"key":"k","offset":7,"value_key":1}')
    [row] = single.to_arrow().to_pylist()
    assert (row["offset"], row["key"], row["value_offset"]) == (0, None, 7)
    assert row["value_key"] == 1 and row["value_value_key"] == "k"


@pytest.mark.parametrize("way", ["to_arrow", "arrow_batches"])
@pytest.mark.parametrize("many", [1, 30_000], ids=["one block", "several"])
def test_mixed_fields_become_text_and_the_others_keep_their_types(
    cluster: Cluster, orders: Topic, way: str, many: int
) -> None:
    first = b'{"amount":%d,"n":1e0,"day":"2024-01-01","to":{"zip":7,"floor":1}}'
    send(cluster, *[first % number for number in range(many)], topic="orders", partition=0)
    last = [b'{"amount":1.50,"to":{"zip":"07"}}', b'{"amount":"12"}', None, b'{"amount":{"a":[true]}}']
    send(cluster, *last, topic="orders", partition=1)
    with pytest.warns(UserWarning, match="has become text") as caught:
        table = arrow.table(getattr(orders, way)()).sort_by(
            [("partition", "ascending"), ("offset", "ascending")]
        )
    assert [str(warning.message).split()[1] for warning in caught] == ["'amount'", "'to.zip'"]
    assert {warning.filename for warning in caught} == {__file__}
    assert table["amount"].to_pylist() == [*map(str, range(many)), "1.50", "12", None, '{"a":[true]}']
    assert table["to"].to_pylist()[many - 1 : many + 1] == [
        {"zip": "7", "floor": 1},
        {"zip": "07", "floor": None},
    ]
    assert (table["n"].type, table["day"].type) == (arrow.float64(), arrow.string())


@pytest.mark.parametrize("way", ["to_arrow", "arrow_batches"])
@pytest.mark.parametrize("partitions", [(0, 0), (0, 1), (1, 0)], ids=str)
@pytest.mark.parametrize("format", ["json", "msgpack"])
@pytest.mark.parametrize(
    ("other", "is_text"), [(0.5, True), (2**63 + 1, True), (1, False), (None, False)], ids=str
)
def test_large_integer_is_never_rounded(cluster: Cluster, way, partitions, format, other, is_text) -> None:
    topic = cluster.declare_topic("t", value=format, partitions=2)
    with cluster.producer() as producer:
        for number, partition in zip((2**53 + 1, other), partitions, strict=True):
            producer.send(topic, {"n": number, "ids": [number], "x": 2.0**60}, partition=partition)
    with pytest.warns(UserWarning, match="has become text") if is_text else nullcontext():
        rows = arrow.table(getattr(topic, way)()).select(["n", "ids", "x"]).to_pylist()
    numbers = map(str, (2**53 + 1, other)) if is_text else (2**53 + 1, other)
    assert sorted(rows, key=str) == sorted(({"n": n, "ids": [n], "x": 2.0**60} for n in numbers), key=str)


@pytest.mark.parametrize("way", ["to_arrow", "arrow_batches"])
@pytest.mark.parametrize("is_declared", [True, False], ids=["handle", "name"])
@pytest.mark.parametrize(
    ("key", "spellings"), [(int, (b"42", b"042", b"7", b"+7")), ("json", (b"[1]", b"[ 1 ]", b"[2]", b"[2 ]"))]
)
def test_latest_rows_of_a_table_compare_keys_as_get_does(cluster: Cluster, way, is_declared, key, spellings):
    topic = cluster.declare_topic("t", key=key, value="json", table=True, partitions=2)
    send(cluster, b'{"n":1}', b'{"n":2}', b'{"n":3}', None, topic="t", keys=list(spellings), partition=0)
    handle = topic if is_declared else cluster.topic("t")
    assert arrow.table(getattr(handle, way)(latest=True))["n"].to_pylist() == [2]


def test_values_that_are_not_objects_can_be_mixed(cluster: Cluster, single: Topic) -> None:
    send(cluster, b"1", b'"x"', b'{"a":1}', None)
    with pytest.warns(UserWarning, match="'value' has become text"):
        assert single.to_arrow()["value"].to_pylist() == ["1", "x", '{"a":1}', None]


@pytest.mark.filterwarnings("error")
def test_only_the_selected_records_can_mix_a_field(cluster: Cluster, single: Topic) -> None:
    send(cluster, b'{"n":"x"}', b'{"n":1}', keys=[b"a", b"a"])
    for options in ({"latest": True}, {"start": 1}):
        for table in (single.to_arrow(**options), single.arrow_batches(**options).read_all()):
            assert table["n"].to_pylist() == [1]


def test_malformed_value_is_reported_after_a_mixed_field(cluster: Cluster, single: Topic) -> None:
    send(cluster, b'{"n":1}', b'{"n":"x"}', b'{"n":', b'{"n":2}')
    with pytest.raises(DeserializationError, match='value="str" to read') as caught:
        single.to_arrow()
    assert (caught.value.offset, caught.value.next_offset) == (2, 3)


@pytest.mark.parametrize(
    "broken", [b'{"a":1', b'1}\n{"value":2', b'{"a":1} {"a":2}', b"", b"\xff", b'{"a":1,"a":2}']
)
def test_malformed_value_raises_and_is_never_parsed_as_two_rows(
    cluster: Cluster, single: Topic, broken: bytes
) -> None:
    send(cluster, b'{"a":0}', broken, b'"b":3}', b'{"a":4}')
    with pytest.raises(DeserializationError) as caught:
        single.to_arrow()
    assert caught.value.offset == 1
    assert single.to_arrow("bytes").column("value").to_pylist()[1] == broken


def test_tombstones_are_rows_of_nulls_and_latest_keeps_the_newest_of_each_key(
    cluster: Cluster, orders: Topic
) -> None:
    values = [b'{"n":1}', b'{"n":2}', None, b'{"n":4}', b'{"n":5}', None]
    keys = [b"a", b"b", b"b", b"a", b"c", b"d"]
    send(cluster, *values, topic="orders", keys=keys, timestamps=list(range(10, 16)))
    rows = orders.to_arrow(key="str").sort_by("timestamp").to_pylist()
    assert [(row["key"], row["n"]) for row in rows] == [
        ("a", 1),
        ("b", 2),
        ("b", None),
        ("a", 4),
        ("c", 5),
        ("d", None),
    ]
    for found in (orders.to_arrow(latest=True), orders.arrow_batches(latest=True).read_all()):
        assert {row["key"]: row["n"] for row in found.to_pylist()} == {b"a": 4, b"c": 5}
        assert found.num_rows == 2
    # The same key is sent to two partitions explicitly; the newer timestamp wins.
    send(cluster, b'{"n":6}', topic="orders", keys=[b"a"], timestamps=99, partition=0)
    send(cluster, b'{"n":7}', topic="orders", keys=[b"a"], timestamps=1, partition=1)
    [newest] = [row["n"] for row in orders.to_arrow(latest=True).to_pylist() if row["key"] == b"a"]
    partition_of = {row["n"]: row["partition"] for row in orders.to_arrow().to_pylist()}
    assert newest == 6 and partition_of[7] == 1, "older, though it came last"


def test_invalid_utf8_can_only_be_read_as_bytes(cluster: Cluster, single: Topic) -> None:
    send(cluster, "ä".encode(), b"\xff\xfe", keys=[b"k", b"\xff"])
    with pytest.raises(DeserializationError, match='value="bytes"') as caught:
        single.to_arrow(value="str")
    assert caught.value.offset == 1
    assert single.to_arrow(value="bytes").column("value").to_pylist() == ["ä".encode(), b"\xff\xfe"]
    assert single.to_arrow(value="str", end=1).column("value").to_pylist() == ["ä"]
    with pytest.raises(DeserializationError, match='key="bytes"'):
        single.to_arrow(value="bytes", key="str")


def test_arrow_batches_returns_the_same_data_in_blocks(cluster: Cluster, orders: Topic) -> None:
    send(cluster, *[b'{"n":%d}' % number for number in range(50_000)], topic="orders")
    send(cluster, b'{"n":0.5,"late":"x"}', topic="orders")
    reader = orders.arrow_batches()
    assert reader.schema == orders.to_arrow().schema and reader.schema.field("n").type == arrow.float64()
    batches = list(reader)
    assert len(batches) > 2 and max(batch.num_rows for batch in batches) <= 20_000
    assert arrow.Table.from_batches(batches).sort_by("n").column("n").to_pylist() == sorted(
        [0.5, *range(50_000)]
    )


def test_start_and_end_select_a_range(cluster: Cluster, single: Topic) -> None:
    send(
        cluster,
        *[b"%d" % number for number in range(10)],
        timestamps=[1_000 * number for number in range(10)],
    )
    offsets = lambda **options: single.to_arrow(**options).column("offset").to_pylist()  # noqa: E731
    assert offsets(start=3, end=5) == [3, 4] and offsets(start=20) == [] and offsets(end=0) == []
    assert offsets(start=datetime.fromtimestamp(2.5), end=datetime.fromtimestamp(7)) == [3, 4, 5, 6]
    assert offsets(end=datetime(2100, 1, 1)) == list(range(10))
    assert single.to_arrow(start=3, end=4).column("value").to_pylist() == [3], "a value that is no object"
    for wrong in ({"start": -1}, {"end": "now"}, {"value": "text"}, {"key": "json"}):
        with pytest.raises(ConfigError):
            single.to_arrow(**wrong)


def test_aborted_records_are_excluded(cluster: Cluster, single: Topic) -> None:
    assert single.to_arrow().column_names == RECORDS and single.arrow_batches().read_all().num_rows == 0
    with cluster.producer(transactional_id="t") as producer:
        for number in range(4):
            with producer.transaction() as transaction:
                producer.send_columns("single", [b'{"n":%d}' % number])
                if number % 2:
                    transaction.abort()
    assert single.to_arrow().column("n").to_pylist() == [0, 2]


def test_duckdb_polars_and_pandas_accept_the_result(cluster: Cluster, single: Topic) -> None:
    send(
        cluster,
        b'{"page":"/","ms":3}',
        b'{"page":"/x","ms":5}',
        b'{"page":"/","ms":4}',
        keys=[b"a", b"\xc3\xa4", b"a"],
    )
    clicks = single.to_arrow()
    duckdb = pytest.importorskip("duckdb")
    total = "SELECT page, sum(ms)::INT AS ms FROM clicks GROUP BY page ORDER BY page"
    assert duckdb.sql(total).fetchall() == [("/", 7), ("/x", 5)]
    assert duckdb.sql("SELECT decode(key) FROM clicks WHERE ms = 5").fetchall() == [("ä",)]
    clicks = single.arrow_batches()
    assert duckdb.sql(total).fetchall() == [("/", 7), ("/x", 5)]
    polars = pytest.importorskip("polars")
    frame = polars.from_arrow(single.arrow_batches())
    assert frame.group_by("page").agg(polars.col("ms").sum()).sort("page").rows() == [("/", 7), ("/x", 5)]
    pytest.importorskip("pandas")
    assert single.to_arrow().to_pandas().groupby("page").ms.sum().to_dict() == {"/": 7, "/x": 5}
    del clicks


def test_missing_pyarrow_error_names_the_extra(
    cluster: Cluster, single: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(UnsupportedOperationError, match=r"streamlog-embedded\[arrow\]"):
        single.to_arrow()
