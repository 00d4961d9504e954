"""Queries that would lose rows get all of them, or a named warning."""

import json
import time

import pytest

import streamlog
from streamlog import pitfalls

START = int(time.time() * 1000) - 3_600_000


@pytest.fixture
def cluster():
    pitfalls.take()
    with streamlog.open(":memory:") as cluster:
        yield cluster


def warned():
    return {text.rpartition("[")[2][:-1] for text in pitfalls.take()}


def values(cluster, topic):
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        return [json.loads(record.value) for record in consumer if record.value is not None]


@pytest.mark.parametrize("aggregate", ["LATEST_BY_OFFSET(n)", "MAX(n)"])
@pytest.mark.parametrize("is_finite", [True, False])
@pytest.mark.parametrize("has_started", [True, False])
def test_lookup_in_a_computed_table_sees_each_version_after_downtime(
    tmp_path, aggregate, is_finite, has_started
):
    pitfalls.take()
    with streamlog.open(tmp_path) as cluster, pytest.MonkeyPatch.context() as patch:
        if not has_started:  # The process exits before the queries commit their first offsets.
            patch.setattr("streamlog.sql.context.Workers.start", lambda *_: None)
        cluster.sql(f"""
            CREATE STREAM changes (id INT, n INT) WITH (partitions=2);
            CREATE STREAM orders (customer INT, n INT) WITH (partitions=2);
            CREATE TABLE customers AS SELECT id, {aggregate} AS n FROM changes GROUP BY id;
            CREATE STREAM enriched AS SELECT o.n AS wanted, c.n AS seen
                FROM orders o JOIN customers c ON o.customer = c.id;
        """)
    with streamlog.open(tmp_path) as cluster:
        with cluster.producer(value_serializer="json") as producer:
            for n in range(400):
                producer.send("changes", {"id": n % 7, "n": n}, timestamp=START + n * 10)
                producer.send("orders", {"customer": n % 7, "n": n}, timestamp=START + n * 10 + 5)
        if is_finite:
            cluster.sql.run(stop_at_end=True)
        else:  # the join starts first
            cluster.sql("RESUME enriched; RESUME customers")
        rows = cluster.sql("SELECT wanted, seen FROM enriched ORDER BY wanted")
        assert [tuple(row) for row in rows] == [(n, n) for n in range(400)]
        assert not rows.warnings and not warned()


def test_having_a_count_of_one_writes_the_first_of_all_duplicates(cluster):
    cluster.sql("""
        CREATE STREAM clicks (id INT) WITH (partitions=2);
        INSERT INTO clicks VALUES (1), (1), (2), (3), (3), (3), (1);
        CREATE TABLE firsts AS SELECT id, AS_VALUE(id) AS click FROM clicks
            WINDOW TUMBLING (SIZE 1000 DAYS) GROUP BY id HAVING COUNT(*) = 1;
    """)
    assert [row.click for row in cluster.sql("SELECT click FROM firsts")] == [2]
    assert sorted(row["click"] for row in values(cluster, "firsts")) == [1, 2, 3]


@pytest.mark.parametrize(
    ("statements", "name"),
    [
        (
            "CREATE STREAM rows_ (id INT, ms BIGINT) WITH (timestamp='ms'); CREATE TABLE counts AS SELECT id, "
            "COUNT(*) AS n FROM rows_ WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY id EMIT FINAL; SELECT * FROM counts",
            "results-held-back",
        ),
    ],
)
def test_empty_or_wrong_result_has_a_warning(cluster, statements, name):
    cluster.create_topic("rows_", partitions=2)
    with cluster.producer(value_serializer="json") as producer:
        for n, price in enumerate(["9.50", "100.00", "25.00"]):
            producer.send("rows_", {"id": 1, "at": START // 1000, "ms": START + n * 60_000, "price": price})
    list(cluster.sql(statements))
    assert name in warned()
