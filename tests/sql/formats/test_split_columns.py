"""Topics in which 0.4.0 has imported one column under two spellings."""

import json
from contextlib import nullcontext
from itertools import islice

import pytest

from streamlog.client.declarations.descriptions import describe
from streamlog.connectors.running.row_descriptions import described_files
from streamlog.errors import SqlError
from streamlog.files.column_types import HEADER
from streamlog.sql.columns import topic_source
from tests.sql.typed_records import memory_cluster, rows, store_old_entry

SAMPLE = 4
BOTH = 'COALESCE("Amount", "amount")'
ADVICE = r'COALESCE\("[Aa]mount", "[Aa]mount"\)'
COUNTS = pytest.mark.parametrize("count", [1, 2 * SAMPLE], ids=["in the sample", "after the sample"])
KINDS = pytest.mark.parametrize("kind", ["integer", "string"])


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(topic_source, "SAMPLE_RECORDS", SAMPLE)
    with memory_cluster() as cluster:
        cluster.create_topic("t", partitions=2)
        yield cluster


def add(cluster, name, cell, ids, kind="integer"):
    """Write rows as 0.4.0 has imported them."""
    types = {"id": "integer"} | ({} if kind == "string" else {name: kind})
    headers = [("file", b"day.csv"), (HEADER, json.dumps(types).encode())]
    with cluster.producer() as producer:
        for id in ids:
            value = json.dumps({"id": str(id), name: cell}).encode()
            producer.send("t", value, b"%d" % id, partition=id % 2, headers=headers)


def split(cluster, count=1, kind="integer"):
    add(cluster, "Amount", "5", range(count), kind)
    add(cluster, "amount", "7", [count], kind)


@COUNTS
@KINDS
def test_pull_query_fails_until_it_reads_both(cluster, count, kind):
    split(cluster, count, kind)
    for query in ("COUNT(amount) FROM t", "Amount FROM t", "id FROM t WHERE amount IS NULL"):
        with pytest.raises(SqlError, match=ADVICE):
            cluster.sql(f"SELECT {query}")
    assert rows(cluster, f"SELECT COUNT({BOTH}) FROM t") == [(count + 1,)]


@COUNTS
@KINDS
@pytest.mark.parametrize("policy", ["", "WITH (on_error='skip')"])
def test_view_stops_until_it_reads_both(cluster, count, kind, policy):
    split(cluster, count, kind)
    view = f"CREATE TABLE v {policy} AS SELECT COUNT({{}}) AS n FROM t"
    with pytest.raises(SqlError, match=f"{ADVICE}.*DROP it with DELETE TOPIC"):
        cluster.sql(view.format("amount") + "; SELECT n FROM v")
    cluster.sql("DROP TABLE v DELETE TOPIC; " + view.format(BOTH))
    assert rows(cluster, "SELECT n FROM v") == [(count + 1,)]


def test_running_stream_stops_at_the_other_spelling(cluster):
    add(cluster, "Amount", "5", range(2))
    stream = "CREATE STREAM s AS SELECT id, {} AS n FROM t"
    cluster.sql(stream.format("Amount") + "; SELECT * FROM s")
    add(cluster, "amount", "7", [2, 3])
    with pytest.raises(SqlError, match=ADVICE):
        cluster.sql("SELECT * FROM s")
    cluster.sql("DROP STREAM s DELETE TOPIC; " + stream.format(BOTH))
    assert rows(cluster, "SELECT id, n FROM s ORDER BY id") == [(0, 5), (1, 5), (2, 7), (3, 7)]


def test_push_query_fails(cluster):
    split(cluster)
    with pytest.raises(SqlError, match=ADVICE):
        list(islice(cluster.sql("SELECT amount FROM t EMIT CHANGES"), 2))


@COUNTS
@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM t",
        "SELECT id FROM t",
        f'SELECT {BOTH} FROM t WHERE "amount" IS NULL OR id >= 0',
        'SELECT "Amount" FROM t WHERE "Amount" > 0 UNION ALL SELECT "amount" FROM t WHERE "amount" > 0',
    ],
)
def test_query_that_reads_both_or_neither_is_right(cluster, count, query):
    split(cluster, count)
    result = cluster.sql(query)
    assert len(list(result)) == count + 1 and not result.warnings


def test_empty_cell_in_the_other_spelling_is_null(cluster):
    add(cluster, "Amount", "5", [0])
    add(cluster, "amount", None, [1])
    assert rows(cluster, "SELECT SUM(Amount) FROM t") == [(5,)]


def test_json_fields_among_imported_rows_stay_distinct(cluster):
    add(cluster, "q", "5", [0])
    cluster.topic("t").write(b'{"Q":7}')
    assert rows(cluster, "SELECT SUM(q) FROM t") == [(5,)]


@pytest.mark.parametrize("is_replaced", [True, False])
def test_only_the_current_rows_of_a_table_count(cluster, is_replaced):
    describe(cluster, "t", described_files(("id",), is_table=True))
    add(cluster, "Amount", "5", range(2))
    cluster.sql("CREATE TABLE v AS SELECT SUM(Amount) AS n FROM t; SELECT n FROM v; PAUSE v")
    add(cluster, "amount", "5", [0])
    add(cluster, "Amount", "5", [0, 1, 2] if is_replaced else [1, 2])
    queries = ["SELECT SUM(Amount) FROM t"] * 3  # later scans use a cache
    for query in [*queries, "RESUME v; SELECT n FROM v"]:
        with nullcontext() if is_replaced else pytest.raises(SqlError, match=ADVICE):
            assert rows(cluster, query) == [(15,)]
    assert rows(cluster, f"SELECT SUM({BOTH}) FROM t") == [(15,)]


def test_stored_query_keeps_running(cluster):
    split(cluster)
    store_old_entry(
        cluster, "old", "CREATE STREAM old (n BIGINT)", 'SELECT "amount" AS n FROM t', semantics=8
    )
    assert set(rows(cluster, "SELECT n FROM old")) == {(None,), (7,)}


def test_query_in_the_dialect_of_ksqldb_keeps_running(cluster):
    split(cluster)
    cluster.sql("CREATE STREAM s WITH (semantics='ksqldb') AS SELECT amount AS n FROM t")
    assert set(rows(cluster, "SELECT n FROM s")) == {(None,), (7,)}
