"""The axes of SQL: the forms in which a query reads the items, and questions with their answers in Python."""

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID

from tests.laws.routes import COLUMNS, JOIN
from tests.laws.samples import UTC


class Form(NamedTuple):
    """A FROM clause in which `i` has each item once, and the statement that it needs first."""

    source: str
    setup: str | None = None
    is_table: bool = False


FORMS = {
    "plain": Form("items i"),
    "join": Form(JOIN),
    "self_join": Form("items o JOIN items i WITHIN 1 HOUR ON o.n = i.n"),
    "nested": Form("(SELECT * FROM items) i"),
    "nested_join": Form(f"(SELECT {COLUMNS} FROM {JOIN}) i", is_table=True),
    "chain": Form("middle i", "CREATE STREAM middle AS SELECT * FROM items"),
    "repartitioned": Form(
        "middle i", f"CREATE STREAM middle AS SELECT {COLUMNS} FROM items i PARTITION BY n"
    ),
    "rekeyed": Form("middle i", f"CREATE STREAM middle AS SELECT {COLUMNS} FROM items i PARTITION BY shop"),
    "aggregated": Form(
        "middle i",
        "CREATE TABLE middle AS SELECT n, shop, MAX(detail) AS detail FROM items GROUP BY n, shop",
        is_table=True,
    ),
}


class Question(NamedTuple):
    """A query, and the function that computes its rows from the three ascending details."""

    query: str
    answer: Callable[..., list[tuple[Any, ...]]]
    is_table: bool = True


QUESTIONS = {
    "compare": Question(
        "SELECT i.n AS a, i.detail AS b, i.detail = {middle} AS c FROM {source} WHERE i.detail >= {middle}",
        lambda low, middle, high: [(1, middle, True), (2, high, False)],
        is_table=False,
    ),
    "extremes": Question(
        "SELECT MIN(i.detail) AS a, MAX(i.detail) AS b, COUNT(DISTINCT i.detail) AS c, i.shop AS d "
        "FROM {source} GROUP BY i.shop",
        lambda low, middle, high: [(low, high, 3, "s")],
    ),
    "group": Question(
        "SELECT i.detail AS a, SUM(i.n) AS b FROM {source} GROUP BY i.detail",
        lambda *details: [(detail, n) for n, detail in enumerate(details)],
    ),
    "top": Question(
        "SELECT i.n AS a, i.detail AS b FROM {source} ORDER BY b DESC LIMIT 1",
        lambda low, middle, high: [(2, high)],
    ),
    "join_on": Question(
        "SELECT i.n AS a, j.detail AS b FROM {source} JOIN (SELECT * FROM items) j ON i.detail = j.detail",
        lambda *details: list(enumerate(details)),
    ),
    "arithmetic": Question(
        "SELECT SUM(i.detail * 2) AS a, i.shop AS b FROM {source} WHERE i.n > 0 GROUP BY i.shop",
        lambda low, middle, high: [(middle * 2 + high * 2, "s")],
    ),
}


# The answers for the numbers 0 to 11 in this order.
IN_ORDER = {
    "earliest": ("EARLIEST_BY_OFFSET(i.n)", 0),
    "latest": ("LATEST_BY_OFFSET(i.n)", 11),
    "first_three": ("FIRST(i.n, 3)", [0, 1, 2]),
    "last_three": ("LAST(i.n, 3)", [9, 10, 11]),
    "without_nulls": ("LAST(NULLIF(i.n, 11))", 10),
    "with_nulls": ("LAST(NULLIF(i.n, 11), 2, FALSE)", [10, None]),
    "null": ("LAST(NULLIF(i.n, 11), FALSE)", None),
    "list": ("COLLECT_LIST(i.n)", list(range(12))),
    "set": ("COLLECT_SET(i.n % 7, 5)", [0, 1, 2, 3, 4]),
    "string": ("STRING_AGG(CAST(i.n AS STRING), '')", "01234567891011"),
    "distinct_string": ("STRING_AGG_DISTINCT(CAST(i.n % 7 AS STRING), '')", "0123456"),
}


def _of_each_row(expression):
    return f"STREAM copies AS SELECT n, shop, {expression} AS detail FROM items"


def _of_each_group(expression, source="items"):
    query = f"SELECT n, shop, {expression} AS detail FROM {source} GROUP BY n, shop"
    return f"TABLE copies WITH (key_in_value=true) AS {query}"


# Each of these statements selects the detail itself, because every group has one row.
SELECTIONS = {
    "star": "STREAM copies AS SELECT * FROM items",
    "coalesce": _of_each_row("COALESCE(detail, detail)"),
    "case": _of_each_row("CASE WHEN n >= 0 THEN detail END"),
    "greatest": _of_each_row("GREATEST(detail, detail)"),
    "array": _of_each_row("ARRAY[detail][1]"),
    "explode": _of_each_row("EXPLODE(ARRAY[detail])"),
    "struct": _of_each_row("STRUCT(inside := detail)->inside"),
    "over": _of_each_row("FIRST_VALUE(detail) OVER (PARTITION BY n ORDER BY PROCTIME())"),
    "min": _of_each_group("MIN(detail)"),
    "max": _of_each_group("MAX(detail)"),
    "max_nested": _of_each_group("MAX(detail)", "(SELECT * FROM items)"),
    "max_windowed": _of_each_group("MAX(detail)", "items WINDOW TUMBLING (SIZE 1 HOUR)"),
    "earliest": _of_each_group("EARLIEST_BY_OFFSET(detail)"),
    "arg_max": _of_each_group("ARG_MAX(detail, n)"),
    "collect_list": _of_each_group("COLLECT_LIST(detail)[1]"),
    "collect_set": _of_each_group("COLLECT_SET(detail)[1]"),
    "topk": _of_each_group("TOPK(detail, 1)[1]"),
    "group_key": "TABLE copies WITH (key_in_value=true) AS "
    "SELECT MAX(n) AS n, MAX(shop) AS shop, detail FROM items GROUP BY detail",
    "distinct": "STREAM copies AS SELECT DISTINCT n, shop, detail FROM (SELECT * FROM items)",
}


def selected(value):
    """Return a declared value as a SELECT returns it."""
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC)
    return value.value if isinstance(value, Enum) else value


def in_sql(value):
    """Return a value as SQL computes with it: a time is naive and in UTC, and a UUID is a string."""
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC).replace(tzinfo=None)
    if isinstance(value, Enum):
        return value.value
    return str(value) if isinstance(value, UUID) else value


def literal(value):
    return str(value) if isinstance(value, (int, float, Decimal)) else f"'{value}'"
