"""The queries that read a view follow an edit which changes how its records are decoded."""

import re
from contextlib import ExitStack

import pytest

import streamlog
from streamlog.errors import SqlError
from tests.sql.persistent.edits.interruptions import interrupt
from tests.sql.persistent.workers.clients import open_clients, rows

SALES = "CREATE STREAM sales (shop STRING, item STRING, cents INT) WITH (partitions=2)"
HOUR = 3_600_000
# The first day's only window has the same key and value for every size.
SELL = f"""INSERT INTO sales (shop, item, cents, rowtime)
    VALUES ('a', 'b', 1, 1), ('a', 'b', 10, {26 * HOUR}), ('b', 'a', 10, {27 * HOUR})"""
VIEW = "CREATE OR REPLACE TABLE v "


def windowed(window):
    return f"AS SELECT shop, SUM(cents) s FROM sales WINDOW {window} GROUP BY shop"


HOURS, DAYS = windowed("TUMBLING (SIZE 1 HOUR)"), windowed("TUMBLING (SIZE 1 DAY)")
TOTALS = "SELECT windowstart ws, windowend we, SUM(s) s FROM v GROUP BY windowstart, windowend"
PAIRS = "AS SELECT shop, item, SUM(cents) s FROM sales GROUP BY "
CELLS = "WITH (value_format='DELIMITED', semantics='standard') AS SELECT shop, {} FROM sales GROUP BY shop"
EDITS = {
    "size": (HOURS, DAYS, TOTALS),
    "copy": (HOURS, DAYS, "SELECT shop, windowend we, s FROM v"),
    "maximum": (HOURS, DAYS, "SELECT shop, MAX(windowend) we FROM v GROUP BY shop"),
    "top": (HOURS, DAYS, "SELECT shop, windowend we, s FROM v ORDER BY windowend, shop LIMIT 2"),
    "join": (HOURS, DAYS, "SELECT v.shop, v.windowend we, x.cents FROM v JOIN sales x ON v.shop = x.shop"),
    "calendar": (DAYS, windowed("TUMBLING (SIZE 1 MONTH, TIME ZONE 'UTC')"), TOTALS),
    "hopping": (HOURS, windowed("HOPPING (SIZE 2 HOURS, ADVANCE BY 1 HOUR)"), TOTALS),
    "key order": (PAIRS + "shop, item", PAIRS + "item, shop", "SELECT shop, SUM(s) s FROM v GROUP BY shop"),
    "cell order": (
        CELLS.format("SUM(cents) s, COUNT(*) n"),
        CELLS.format("COUNT(*) n, SUM(cents) s"),
        "SELECT shop, s FROM v",
    ),
}


def start(cluster, old, reader):
    cluster.sql(f"{SALES}; {SELL}; {VIEW}{old}; CREATE TABLE r AS {reader}; SELECT * FROM r")


def check(cluster, reader):
    assert rows(cluster, "SELECT * FROM r") == rows(cluster, reader)
    cluster.sql(SELL)
    assert rows(cluster, "SELECT * FROM r") == rows(cluster, reader)


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("edit", EDITS)
def test_reader_equals_its_select(cluster, edit, is_paused):
    old, new, reader = EDITS[edit]
    start(cluster, old, reader)
    cluster.sql(f"PAUSE r; {VIEW}{new}; RESUME r" if is_paused else VIEW + new)
    check(cluster, reader)


@pytest.mark.parametrize("kind", ["guests", "directory", pytest.param("kafka", marks=pytest.mark.long)])
def test_reader_in_another_client(tmp_path, kind):
    with ExitStack() as stack:
        clients = open_clients(stack, tmp_path, kind)
        start(clients.service, HOURS, TOTALS)
        clients.other.sql(VIEW + DAYS)
        check(clients.other, TOTALS)


@pytest.mark.parametrize("then", [HOURS, DAYS], ids=["roll back", "repeat"])
@pytest.mark.parametrize("step", ["rows", "end"])
def test_reader_of_an_interrupted_edit(cluster, step, then):
    start(cluster, HOURS, TOTALS)
    interrupt(cluster, step, VIEW + DAYS)
    with pytest.raises(SqlError, match="was interrupted"):
        cluster.sql("SELECT * FROM r")
    cluster.sql(VIEW + then)
    check(cluster, TOTALS)


def test_reader_of_an_accepted_edit(cluster):
    view = """CREATE OR REPLACE STREAM v WITH (value_format='DELIMITED', value_delimiter='{}', on_change='accept')
        AS SELECT shop, cents FROM sales"""
    cluster.sql(f"{SALES}; {view.format(',')}; CREATE STREAM r AS SELECT * FROM v; SELECT * FROM r")
    cluster.sql(f"{view.format('|')}; {SELL}")
    assert rows(cluster, "SELECT * FROM r") == [("a", 1), ("a", 10), ("b", 10)]


def test_push_query_fails_if_the_windows_change(cluster):
    start(cluster, HOURS, TOTALS)
    changes = iter(cluster.sql("SELECT windowend, s FROM v EMIT CHANGES"))
    next(changes)
    cluster.sql(f"{VIEW}{DAYS}; {SELL}")
    with pytest.raises(SqlError, match="run the push query again"):
        next(row for row in changes if row.s == 2)
    changes.close()


def test_advice_to_drop_a_view_names_its_readers(cluster):
    start(cluster, HOURS, TOTALS)
    last = "CREATE TABLE best AS SELECT MAX(s) s FROM r"
    edit = VIEW + HOURS.replace("SUM", "AVG")
    with pytest.raises(SqlError) as caught:
        cluster.sql(f"{last}; {edit}")
    cluster.sql(re.search("Run (.*?) and create", str(caught.value))[1])
    cluster.sql(f"{edit}; CREATE TABLE r AS {TOTALS}; {last}")
    check(cluster, TOTALS)
