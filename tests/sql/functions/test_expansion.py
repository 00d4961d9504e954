"""EXPLODE inside expressions and `struct->*`, in pull and persistent queries."""

from decimal import Decimal

import pytest

from streamlog.errors import SqlError


@pytest.fixture(autouse=True)
def orders(sql):
    sql("CREATE STREAM orders (n INT, tags STRING, items ARRAY<STRUCT<name STRING, price DECIMAL(4, 2)>>)")
    items = [{"name": "nut", "price": "0.10"}, {"name": "bolt", "price": "0.25"}]
    sql("INSERT INTO orders VALUES (3, 'a,b,c', ?), (1, NULL, NULL)", items)


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        ("EXPLODE(items)->price * n", [(Decimal("0.30"),), (Decimal("0.75"),)]),
        (
            "IFNULL(EXPLODE(items)->name, '-'), UCASE(EXPLODE(SPLIT(tags, ',')))",
            [("nut", "A"), ("bolt", "B"), ("-", "C")],
        ),
        ("CUBE_EXPLODE(ARRAY[n])[1]", [(None,), (3,), (None,), (1,)]),
        ("items[1]->*, n AS 1st", [("nut", Decimal("0.10"), 3), (None, None, 1)]),
    ],
)
def test_expansion(sql, columns, expected):
    assert sql(f"SELECT {columns} FROM orders") == expected
    sql(f"CREATE STREAM result AS SELECT {columns} FROM orders")
    assert sql("SELECT * FROM result") == expected


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELECT EXPLODE(EXPLODE(ARRAY[items])) FROM orders", "cannot be nested"),
        ("SELECT n FROM orders WHERE EXPLODE(ARRAY[TRUE])", "only in the SELECT list"),
        ("SELECT COUNT(EXPLODE(items)) FROM orders", "EXPLODE"),
        ("SELECT EXPLODE(n) + 1 FROM orders", "array"),
        ("SELECT EXPLODE(items)->* FROM orders", "name the fields"),
        ("SELECT n->* FROM orders", "STRUCT"),
    ],
)
def test_invalid_expansion(sql, query, message):
    with pytest.raises(SqlError, match=message):
        sql(query)
