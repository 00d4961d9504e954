"""A view does not silently lack the earlier records of a stream whose query was edited."""

import re

import pytest

import streamlog
from streamlog.errors import SqlError

PAID = "SELECT shop, cents FROM orders WHERE cents > 100"
WITH_QTY = PAID.replace(" FROM", ", qty FROM")
CENTS, QTY = "SUM(cents) AS cents", "SUM(cents) AS cents, SUM(qty) AS qty"
EDITS = {
    "column added": (WITH_QTY, QTY),
    "column edited": (PAID.replace("cents FROM", "cents * 2 AS cents FROM"), CENTS),
    "filter widened": (PAID.replace("100", "0"), CENTS),
    "filter narrowed": (PAID.replace("100", "200"), CENTS),
}


@pytest.fixture
def sql():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.sql(
            "CREATE STREAM orders (id STRING KEY, shop STRING, cents INT, qty INT) WITH (partitions=2)"
        )
        cluster.sql("INSERT INTO orders VALUES ('a', 'x', 100, 1), ('b', 'x', 200, 2), ('d', 'y', 300, 4)")
        yield cluster.sql


def script(stream, sums, shape="view", options=""):
    statements = [f"CREATE OR REPLACE STREAM paid {options} AS {stream}"]
    if shape == "chain":
        statements.append(f"CREATE OR REPLACE STREAM copy {options} AS SELECT * FROM paid")
    if sums:
        source = "copy" if shape == "chain" else "paid"
        statements.append(f"CREATE OR REPLACE TABLE v AS SELECT shop, {sums} FROM {source} GROUP BY shop")
    return "; ".join([*statements, f"SELECT * FROM {'v' if sums else 'paid'}"])


def rows(sql, query):
    return sorted(map(tuple, sql(query)))


def error(sql, statement):
    with pytest.raises(SqlError) as caught:
        sql(statement)
    return str(caught.value)


def steps(message):
    return re.search(r"DROP .* DELETE TOPIC", message)[0]


def from_orders(sql, stream, sums):
    return rows(sql, f"SELECT shop, {sums} FROM ({stream}) GROUP BY shop")


@pytest.mark.parametrize("shape", ["view", "chain", "new view"])
@pytest.mark.parametrize("edit", EDITS)
def test_edit_fails_with_steps_that_include_the_earlier_records(sql, edit, shape):
    before = rows(sql, script(PAID, "" if shape == "new view" else CENTS, shape))
    message = error(sql, script(*EDITS[edit], shape))
    assert shape == "new view" or rows(sql, "SELECT * FROM v") == before
    sql(steps(message))
    assert rows(sql, script(*EDITS[edit], shape)) == from_orders(sql, *EDITS[edit])


@pytest.mark.parametrize("edit", ["column added", "filter widened"])
def test_edit_can_apply_only_to_later_records(sql, edit):
    stream, sums = EDITS[edit]
    sql(script(PAID, CENTS))
    assert "accept" in error(sql, script(stream, sums, options="WITH (on_change='rebuild')"))
    options = re.search(r"WITH \(on_change.*?\)", error(sql, script(stream, sums)))[0]
    sql(
        script(stream, sums, options=options)
        + "; INSERT INTO orders VALUES ('a', 'y', 50, 8), ('a', 'y', 400, 16)"
    )
    assert rows(sql, script(stream, sums))[1] == (("y", 700, 16) if edit == "column added" else ("y", 750))


def test_another_name_repeats_nothing_for_the_readers_of_the_stream(sql):
    sql(script(PAID, CENTS))
    assert "another name" in error(sql, script(*EDITS["filter widened"]))
    renamed = script(*EDITS["filter widened"]).replace("paid", "sold").replace(" v", " w")
    assert rows(sql, renamed) == [("x", 300), ("y", 300)] and len(sql("SELECT * FROM paid")) == 2


@pytest.mark.parametrize("shape", ["view", "chain"])
def test_column_that_no_view_uses_can_be_added(sql, shape):
    sql(script(PAID, CENTS, shape))
    assert rows(sql, script(WITH_QTY, f"{CENTS}, COUNT(*)", shape)) == [("x", 200, 1), ("y", 300, 1)]


def test_column_that_the_earlier_input_lacks_too_can_be_used(sql):
    sql(script(PAID, CENTS) + "; ALTER STREAM orders ADD COLUMN tax INT")
    sql(
        script(WITH_QTY.replace("qty", "tax"), "SUM(tax)")
        + "; INSERT INTO orders VALUES ('a', 'x', 500, 1, 7)"
    )
    assert rows(sql, "SELECT * FROM v") == [("x", 7), ("y", None)]


def test_stream_that_has_read_nothing_can_be_edited(sql):
    sql("CREATE STREAM empty (shop STRING, cents INT) WITH (partitions=2)")
    for stream in (PAID, EDITS["filter widened"][0]):
        assert rows(sql, script(stream.replace("orders", "empty"), CENTS)) == []


def test_refused_rebuild_of_a_stream_names_the_steps(sql):
    sql(script(PAID, CENTS) + "; " + script(WITH_QTY, QTY, options="WITH (on_change='accept')"))
    sql(steps(error(sql, "REBUILD paid")))
    assert rows(sql, script(WITH_QTY, QTY)) == from_orders(sql, WITH_QTY, QTY)
