"""The SQL sink stores a value unchanged, widens its column, or rejects it."""

import json
import sqlite3
from datetime import date, datetime
from decimal import Decimal

import pytest

from streamlog.errors import ConnectorError
from streamlog.files.json_numbers import may_be_inexact
from streamlog.values.numbers import is_exact
from tests.connectors.databases.helpers import (
    csv_row,
    dead_letters,
    dialect_of,
    export,
    rejected,
    run,
    send,
    send_records,
)

LONG = "12345678901234.1234567891"
TYPES = {"id": "integer", "price": "double:,", "day": "date:dmy", "paid": "boolean", "at": "timestamptz"}


def numbers(url: str, column: str = "n") -> list[Decimal]:
    return [Decimal(str(value)) for (value,) in run(url, f"SELECT {column} FROM t ORDER BY _offset")]


@pytest.mark.parametrize(
    ("literal", "expected"),
    [
        ("0.10", True),
        ("0.30000000000000004", True),
        ("0.10000000000000001", True),
        ("1e300", True),
        ("9007199254740993", False),
        ("0.123456789012345678", False),
        ("1e-400", False),
    ],
)
def test_exactness_of_floats(literal: str, expected: bool) -> None:
    assert is_exact(Decimal(literal)) is expected
    assert expected or may_be_inexact(literal.encode())


def test_integer_column_is_widened_only_with_auto_evolve(cluster, url: str) -> None:
    send(cluster, "t", (None, {"n": 2**60 + 1}))
    export(cluster, url, "t")
    send(cluster, "t", (None, {"n": 10.5}), (None, {"n": 2**60 + 3}))
    with pytest.raises(ConnectorError, match=r"does not hold 10\.5.*auto_evolve=True"):
        export(cluster, url, "t")
    export(cluster, url, "t", auto_evolve=True)
    assert numbers(url) == [2**60 + 1, Decimal("10.5"), 2**60 + 3]


def test_auto_evolve_does_not_turn_numbers_into_text(cluster, url: str) -> None:
    send(cluster, "t", (None, {"n": 1}))
    export(cluster, url, "t")
    send(cluster, "t", (None, {"n": "many"}), (None, {"n": 1.5}), (None, {"n": 2.0}))
    export(cluster, url, "t", auto_evolve=True, errors_deadletterqueue_topic_name="letters")
    assert numbers(url) == [1, Decimal("1.5"), 2]
    assert len(dead_letters(cluster)) == 1


@pytest.mark.parametrize("literal", [LONG, str(2**70)])
def test_long_number_in_the_first_batch_keeps_its_digits(cluster, url: str, literal: str) -> None:
    send(cluster, "t", (None, {"n": 0.5}), (None, b'{"n": %s}' % literal.encode()))
    export(cluster, url, "t")
    assert numbers(url) == [Decimal("0.5"), Decimal(literal)]


@pytest.mark.parametrize("literal", [LONG, "9007199254740993"])
def test_float_column_never_rounds(cluster, url: str, literal: str) -> None:
    """The second batch is large enough for COPY. Only PostgreSQL can convert the column without loss."""
    literals = [repr(number / 7) for number in range(119)] + [literal]
    send(cluster, "t", *((None, b'{"n": %s}' % one.encode()) for one in literals))
    export(cluster, url, "t", max_poll_records=60, errors_deadletterqueue_topic_name="letters")
    stored = literals if url.startswith("postgresql") else literals[:-1]
    assert numbers(url) == [Decimal(one) for one in stored]
    assert len(dead_letters(cluster)) == len(literals) - len(stored)


def test_timestamps_keep_their_instant_and_dates_reject_a_time(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, at TIMESTAMP NULL, day DATE)")
    row = {"at": "2026-01-02T03:04:05+02:00", "day": "2026-01-02"}
    send(
        cluster, "t", *((None, {"id": n, **row}) for n in range(120)), (b"-1", {"day": "2026-01-02T10:00:00"})
    )
    export(cluster, url, "t", max_poll_records=60, errors_deadletterqueue_topic_name="letters")
    [(at, day)] = run(url, "SELECT DISTINCT at, day FROM t")
    assert (str(at)[:19], str(day)) == ("2026-01-02 01:04:05", "2026-01-02")
    assert [letter.key for letter in dead_letters(cluster)] == [b"-1"]


def test_csv_rows_create_typed_columns(cluster, url: str) -> None:
    cells = {"code": "007", "day": "01.03.2024", "paid": "yes", "at": "2024-03-01T10:00:00.5Z"}
    send_records(
        cluster, "t", csv_row(TYPES, id="1", price="1.234,50", **cells), csv_row(TYPES, id="2", price="N/A")
    )
    export(cluster, url, "t")
    first, second = run(url, "SELECT id, price, code, day, paid, at FROM t ORDER BY id")
    assert first[:3] == (1, 1234.5, "007") and first[4] == 1
    assert first[3] in (date(2024, 3, 1), "2024-03-01")
    assert (datetime.fromisoformat(first[5]) if url.startswith("sqlite") else first[5]).microsecond == 500_000
    assert second == (2, None, None, None, None, None)


def test_text_columns_keep_the_original_csv_cells(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, price TEXT, day DATE)")
    send_records(
        cluster, "t", *(csv_row(TYPES, id=str(n), price="9,50", day="01.03.2024") for n in range(120))
    )
    export(cluster, url, "t", max_poll_records=60)
    [(price, day)] = run(url, "SELECT DISTINCT price, day FROM t")
    assert (price, str(day)) == ("9,50", "2024-03-01")


def test_created_table_follows_later_csv_rows(cluster, url: str) -> None:
    send_records(
        cluster,
        "t",
        csv_row({"n": "integer", "m": "integer", "day": "date"}, n="1", m="1", day="2024-03-01"),
        csv_row({"n": "double", "day": "timestamp"}, n="1.5", m="about 2", day="2024-03-01 10:00:00"),
        csv_row({"n": "double", "m": "integer", "day": "date"}, n="2", m="3", day="2024-03-02"),
    )
    export(cluster, url, "t", max_poll_records=1)
    assert numbers(url) == [1, Decimal("1.5"), 2]
    rows = run(url, "SELECT m, day FROM t ORDER BY _offset")
    assert [str(m) for m, _ in rows] == ["1", "about 2", "3"]
    assert str(rows[1][1]).startswith("2024-03-01 10:00:00")


def test_csv_rows_do_not_alter_a_table_that_the_user_created(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (n INT)")
    send_records(cluster, "t", csv_row({"n": "double"}, n="1.5"))
    with pytest.raises(ConnectorError, match=r"does not hold 1\.5"):
        export(cluster, url, "t")


def test_strings_and_long_numbers_in_a_json_column(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, j JSON)")
    values = ["123", "hello", "[oops", {"a": 1}, 2**64 - 1]
    send(cluster, "t", *((b"%d" % id, {"j": value}) for id, value in enumerate(values)))
    is_sqlite = dialect_of(url) == "sqlite"
    assert rejected(cluster, url) == [b"4"] * is_sqlite
    stored = run(url, "SELECT CAST(j AS CHAR(30)) FROM t ORDER BY id")
    assert [json.loads(text) for (text,) in stored] == values[: 5 - is_sqlite]


@pytest.mark.skipif(sqlite3.sqlite_version_info < (3, 37), reason="STRICT tables need SQLite 3.37")
def test_any_column_of_a_strict_table_keeps_strings(cluster, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/a.db"
    run(url, "CREATE TABLE t (id ANY PRIMARY KEY, a ANY) STRICT")
    send(cluster, "t", *((b"%d" % id, {"id": id, "a": a}) for id, a in enumerate(["12", "007", 1.5, 3])))
    export(cluster, url, "t")
    send(cluster, "t", (b"3", None))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(0, "12"), (1, "007"), (2, 1.5)]
