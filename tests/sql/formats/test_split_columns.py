"""Topics in which 0.4.0 has imported one column under two spellings."""

import json

import pytest

from streamlog.errors import SqlError
from streamlog.files.column_types import HEADER
from tests.sql.typed_records import memory_cluster, rows


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        cluster.create_topic("t", partitions=2)
        with cluster.producer() as producer:
            for id, (name, cell) in enumerate([("Amount", "5"), ("amount", "7")]):
                headers = [(HEADER, json.dumps({"id": "integer", name: "integer"}).encode())]
                value = json.dumps({"id": str(id), name: cell}).encode()
                producer.send("t", value, partition=id, headers=headers)
        yield cluster


@pytest.mark.parametrize("query", ["SUM(amount) FROM t", "Amount FROM t", "id FROM t WHERE amount > 1"])
def test_query_of_one_spelling_fails(cluster, query):
    with pytest.raises(SqlError, match=r'COALESCE\("[Aa]mount", "[Aa]mount"\)'):
        cluster.sql(f"SELECT {query}")


def test_query_of_both_spellings_or_neither_runs(cluster):
    assert rows(cluster, 'SELECT SUM(COALESCE("Amount", "amount")) FROM t') == [(12,)]
    assert len(cluster.sql("SELECT * FROM t")) == len(cluster.sql("SELECT id FROM t")) == 2
