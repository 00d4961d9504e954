"""Which values are the same key in groups and joins: time zones, signed zeros and bytes."""

from datetime import UTC, datetime

import pytest

from streamlog import Streams, serde
from streamlog.testing import TopologyDriver
from tests.schemas.samples import field, record, rows
from tests.values.topics import EAST, send
from tests.values.topics import cluster as cluster

AT = datetime(2024, 1, 1, 8, tzinfo=UTC)


@pytest.mark.parametrize("is_each_a_batch", [False, True])
@pytest.mark.parametrize(
    ("keys", "counts"),
    [
        ((AT, AT.astimezone(EAST)), [2]),
        (((1, AT.astimezone(EAST)), (1, AT)), [2]),
        (([-0.0], [0.0]), [2]),
        ((1, True), [1, 1]),
    ],
)
def test_groups_do_not_depend_on_batches(keys, counts, is_each_a_batch):
    app = Streams(":memory:", "app")
    app.stream("t", value="json").group_by(keys.__getitem__).count("n")
    with TopologyDriver(app, partitions={"t": 2}) as driver:
        for index in (0, 1):
            driver.send("t", index, key="k", run=is_each_a_batch)
        driver.run()
        assert [count for _, count in driver.store("n").items()] == counts


def test_bytes_differ_from_their_base64_in_a_pull_query(cluster):
    union = ["string", "bytes"]
    schema = serde.avro(record(field("u", union), field("a", {"type": "array", "items": union})))
    send(cluster, schema, *({"u": value, "a": [value]} for value in (b"a", "YQ==")))
    assert set(rows(cluster, "SELECT u, COUNT(*) FROM t GROUP BY u")) == {(b"a", 1), ("YQ==", 1)}
    assert rows(cluster, "SELECT COUNT(DISTINCT u), COUNT(DISTINCT a) FROM t") == [(2, 2)]
    assert rows(cluster, "SELECT COUNT(*) FROM t x JOIN t y ON x.u = y.u") == [(2,)]


@pytest.mark.parametrize(
    ("type", "nested"), [("ARRAY<DOUBLE>", lambda x: [x]), ("STRUCT<a DOUBLE>", lambda x: {"a": x})]
)
def test_nested_zeros_are_one_key_in_a_new_query(cluster, type, nested):
    cluster.sql(f"CREATE STREAM s (x {type}) WITH (kafka_topic='t')")
    cluster.sql("CREATE TABLE g AS SELECT x, COUNT(*) AS n FROM s GROUP BY x")
    for zero in (0.0, -0.0):
        send(cluster, "json", {"x": nested(zero)})
        found = cluster.sql("SELECT n FROM g")
    assert [tuple(row) for row in found] == [(2,)]
