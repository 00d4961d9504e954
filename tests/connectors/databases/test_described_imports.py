"""The descriptions that table imports and polls give their topics."""

import pytest

from streamlog import Record, connectors
from streamlog.connectors.running.destination import Destination
from streamlog.errors import ConnectorError
from streamlog.files.column_types import types_of
from tests.connectors.databases.helpers import run
from tests.connectors.importing import VISITS, described

both_sources = pytest.mark.parametrize(
    "source", [lambda url: connectors.tables(url, "t"), lambda url: connectors.query(url, "t", settle_ms=0)]
)


@pytest.mark.parametrize(
    ("key", "kind"), [("id", "table"), ("code", "table"), ("mail", None), ("patient", None)]
)
def test_polled_rows_are_a_table_only_with_a_unique_key(cluster, url, key, kind):
    run(url, *VISITS)
    found = described(cluster, connectors.query(url, "t", key=key, settle_ms=0))
    assert (found.kind, found.key.format, found.key_columns) == (kind, "text", (key,))


def test_poll_with_another_key_column_is_no_longer_a_table(cluster, url):
    run(url, *VISITS)
    described(cluster, connectors.query(url, "t", settle_ms=0))
    assert described(cluster, connectors.query(url, "t", key="code", settle_ms=0)).kind is None


def test_description_follows_a_new_primary_key(cluster, url):
    run(url, *VISITS)
    assert described(cluster, connectors.tables(url, "t")).key_columns == ("id",)
    run(url, "DROP TABLE t", "CREATE TABLE t (id INT, day DATE, PRIMARY KEY (id, day))")
    found = described(cluster, connectors.tables(url, "t"))
    assert found.kind == "table"
    assert {field.name: field.shape.kind for field in found.key.shape.fields} == {"id": "long", "day": "date"}


@both_sources
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("is_upgraded", [False, True])
def test_topic_is_a_table_unless_it_has_other_records(
    cluster, url, monkeypatch, source, is_shared, is_upgraded
):
    run(url, *VISITS)
    topic = cluster.create_topic("t", partitions=2, retention_ms=-1)
    if is_shared:
        topic.write(b'{"id":5}', key=b"1")
    if is_upgraded:
        with monkeypatch.context() as patch:
            patch.setattr(Destination, "describe", lambda *arguments, **options: None)
            assert described(cluster, source(url)) is None
    assert [described(cluster, source(url)).kind for _ in range(2)] == [None if is_shared else "table"] * 2


@both_sources
def test_renamed_connector_stops_until_the_old_name_is_deleted(cluster, url, source):
    run(url, *VISITS)
    described(cluster, source(url), "first")
    for old, new in ("first", "second"), ("second", "third"):
        records = len(list(cluster.topic("t").read()))
        with pytest.raises(ConnectorError, match=f"`streamlog connect delete {old}`"):
            described(cluster, source(url), new)
        described(cluster, source(url), old)
        assert len(list(cluster.topic("t").read())) == records
        cluster.connectors.delete(old)
        assert described(cluster, source(url), new).kind == "table"


def test_function_is_a_second_source_but_a_renamed_connector_is_not(cluster, url):
    run(url, *VISITS)
    described(cluster, connectors.tables(url, "t"))
    cluster.connectors.delete(cluster.connectors.status()[0].name)
    assert described(cluster, connectors.tables(url, "t"), "renamed").kind == "table"
    assert described(cluster, lambda _: [([Record(value=b"{}")], {})], "function").kind is None


@both_sources
def test_boolean_columns_are_marked(cluster, url, source):
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, paid BOOLEAN)", "INSERT INTO t VALUES (1, TRUE)")
    described(cluster, source(url))
    (record,) = cluster.topic("t").read()
    assert types_of(record.headers).types["paid"] == "boolean"


def test_import_that_starts_over_deletes_the_rows_that_it_has_missed(cluster, url):
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    run(url, *VISITS)
    described(cluster, connectors.tables(url, "t"))
    cluster.connectors.reset("import")
    run(url, "DELETE FROM t WHERE id = 1")
    described(cluster, connectors.tables(url, "t"))
    assert [row[0] for row in cluster.sql("SELECT id FROM t")] == [2]
