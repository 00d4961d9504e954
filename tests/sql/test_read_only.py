"""The `read_only` and `cancellation` arguments of `cluster.sql`."""

import pytest

import streamlog
from streamlog.errors import QueryCancelledError, ReadOnlyError


@pytest.fixture
def shop(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('a')")
        cluster.sql("CREATE TABLE pages AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
        assert list(cluster.sql("SELECT n FROM pages")) == [(1,)]
    with streamlog.open(tmp_path, sync="off") as cluster:
        yield cluster


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO clicks VALUES ('b')",
        "insert into clicks select page from clicks",
        "CREATE STREAM other (a INT)",
        "CREATE STREAM other AS SELECT * FROM clicks",
        "SELECT 1; /* first */ DROP TABLE pages",
        "ALTER STREAM clicks ADD COLUMN ms INT",
        "TERMINATE pages",
        "PAUSE pages",
        "CREATE TYPE t AS INT",
        "DEFINE a = 'b'",
    ],
)
def test_read_only_rejects_changes(shop, statement):
    ends = {name: shop.topic(name)[0].high_watermark for name in shop.topics}
    with pytest.raises(ReadOnlyError, match=r"^[A-Z]+ is not allowed"):
        shop.sql(statement, read_only=True)
    assert {name: shop.topic(name)[0].high_watermark for name in shop.topics} == ends


def test_read_only_select_runs_no_query_and_warns(shop):
    shop.sql("INSERT INTO clicks VALUES ('a')")
    rows = shop.sql("SELECT n FROM pages", read_only=True)
    assert list(rows) == [(1,)]
    assert "may be out of date" in rows.warnings[0].message
    assert len(shop.sql("SHOW TABLES", read_only=True)) == 1
    assert list(shop.sql("SELECT n FROM pages")) == [(2,)]


def test_cancellation_stops_a_running_query(shop):
    cancellation = streamlog.Cancellation()
    shop.sql.function(lambda page: cancellation.cancel(), name="cancel_now")
    with pytest.raises(QueryCancelledError):
        shop.sql("SELECT cancel_now(page) FROM clicks; DROP TABLE pages", cancellation=cancellation)
    assert len(shop.sql("SHOW TABLES")) == 1


def test_cancellation_ends_a_push_query(shop):
    cancellation = streamlog.Cancellation()
    rows = iter(shop.sql("SELECT page FROM clicks EMIT CHANGES", cancellation=cancellation))
    assert next(rows) == ("a",)
    cancellation.cancel()
    assert list(rows) == []
