"""A resent dead letter is not a second row."""

from contextlib import closing
from itertools import islice

import pytest

import streamlog
from streamlog import Record
from streamlog.client.groups.resent_copies import GROUP, TOPIC, copy_headers
from streamlog.format.batch_columnar import COPY_HEADERS
from tests.sql.pull.resent_orders import FAILING, IDS, fail_and_resend, send_orders
from tests.sql.typed_records import rows


def ids(cluster, query):
    result = cluster.sql(query)
    assert not result.warnings
    return sorted(row[0] for row in result)


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.mark.parametrize("headers", [(), [("trace", b"1")]])
@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_each_record_is_one_row(cluster, headers, policy):
    send_orders(cluster, headers, cleanup_policy=policy)
    fail_and_resend(cluster)
    cluster.sql("CREATE STREAM declared (id INT) WITH (kafka_topic='orders')")
    for source in ("orders", "declared"):
        assert rows(cluster, f"SELECT COUNT(*) FROM {source}") == [(len(IDS),)]
        assert ids(cluster, f"SELECT id, headers FROM {source} WHERE rowtime > 0") == IDS
        assert ids(cluster, f"SELECT id, key FROM {source} WHERE id = 17") == [17]
        assert ids(cluster, f"SELECT id FROM {source} WHERE rowoffset >= 19") == [38, 39]
        assert ids(cluster, f"SELECT a.id FROM {source} a JOIN {source} b ON a.id = b.id") == IDS


def test_pull_push_and_persistent_queries_agree(cluster):
    send_orders(cluster)
    fail_and_resend(cluster)
    fail_and_resend(cluster, "shipping")
    cluster.sql("CREATE STREAM copied AS SELECT id FROM orders")
    assert ids(cluster, "SELECT id FROM copied") == ids(cluster, "SELECT id FROM orders") == IDS
    with cluster.producer() as producer:
        for partition in range(2):
            producer.send("orders", b'{"id": 99}', partition=partition)
    with closing(cluster.sql("SELECT id FROM orders EMIT CHANGES")) as pushed:
        assert sorted(row.id for row in islice(pushed, len(IDS) + 2)) == [*IDS, 99, 99]


def test_copy_does_not_undo_an_update_of_a_table(cluster):
    send_orders(cluster)
    with cluster.producer() as producer:
        producer.send("orders", b'{"id": 103}', key=b"3", partition=1)
    fail_and_resend(cluster)
    cluster.sql("CREATE TABLE latest (k STRING PRIMARY KEY, id INT) WITH (kafka_topic='orders')")
    assert ids(cluster, "SELECT id FROM latest WHERE k = '3'") == [103]


def test_copy_is_the_row_once_compaction_has_removed_its_original(cluster):
    send_orders(cluster, config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01})
    fail_and_resend(cluster)
    assert cluster.clean().compacted
    assert sum(len(partition.read()) for partition in cluster.topic("orders")) == len(IDS)
    assert ids(cluster, "SELECT id FROM orders") == IDS


def test_resent_records_that_the_topic_never_had_are_rows(cluster):
    send_orders(cluster)
    with cluster.producer() as producer:
        for _ in range(2):  # Equal letters of a source connector are not copies of each other.
            producer.send("orders", b'{"id": 99}', partition=0, headers=copy_headers("orders", None, 5))
        # The marks of a copy count only in its own topic.
        producer.send("orders", b'{"id": 98}', partition=0, headers=copy_headers("other", "billing", 5))
    assert ids(cluster, "SELECT id FROM orders") == [*IDS, 98, 99, 99]


def test_query_that_names_the_header_of_copies_sees_them(cluster):
    send_orders(cluster)
    fail_and_resend(cluster)
    assert ids(cluster, f"SELECT id FROM orders WHERE headers['{GROUP}'] IS NOT NULL") == FAILING
    cluster.sql(f"CREATE STREAM marked (id INT, resent BYTES HEADER('{GROUP}')) WITH (kafka_topic='orders')")
    assert ids(cluster, "SELECT id FROM marked WHERE resent IS NOT NULL") == FAILING


@pytest.mark.exclusive("checks how stored batches are decoded")
def test_only_the_headers_of_batches_with_copies_are_decoded(cluster):
    def header_names():
        with cluster.consumer(stop_at_end=True) as consumer:
            consumer.assign([("orders", 0)])
            parts = consumer.poll_columns(fields=[COPY_HEADERS])
        return {name for part in parts for headers in part.headers or () for name, _ in headers}

    cluster.create_topic("orders", partitions=2)
    with cluster.producer() as producer:
        for headers, expected in ((("trace", b"1"),), False), (copy_headers("orders", "billing", 5), True):
            records = [Record("orders", 0, value=b"%d" % number, headers=headers) for number in range(10)]
            producer.send_many("orders", records)
            producer.flush()
            assert (TOPIC in header_names(), "trace" in header_names()) == (expected, False)
