"""A batch leaves the tables as its records would one at a time."""

import pytest

from tests.connectors.databases.helpers import add_trigger, export, rejected, run, send_in_order


@pytest.mark.parametrize(
    ("constraint", "invalid"), [("CHECK (n > 0)", -1), ("UNIQUE", 9), ("NOT NULL", None)]
)
def test_invalid_record_leaves_no_field_in_its_row(cluster, url: str, constraint: str, invalid) -> None:
    run(url, f"CREATE TABLE t (id INT PRIMARY KEY, d INT DEFAULT 0, n INT {constraint})")
    send_in_order(cluster, (b"2", {"n": 9}), (b"1", {"d": 99, "n": invalid}), (b"1", {"n": 2}))
    assert rejected(cluster, url) == [b"1"]
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 0, 2), (2, 0, 9)]


def test_triggers_see_each_change_once_and_in_order(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)", "CREATE TABLE seen (at INT, n INT)")
    for event, n in (("BEFORE INSERT", "NEW.n"), ("AFTER UPDATE", "100 + NEW.n"), ("AFTER DELETE", "-OLD.n")):
        add_trigger(url, event, f"INSERT INTO seen SELECT count(*), {n} FROM seen")
    send_in_order(cluster, *((b"%d" % (n % 30), {"id": n % 30, "n": n}) for n in range(60)))  # a bulk load
    export(cluster, url, "t")
    send_in_order(cluster, (b"1", None), (b"70", {"n": 70}), (b"2", {"n": 71}))
    export(cluster, url, "t")
    seen = [n for (n,) in run(url, "SELECT n FROM seen ORDER BY at")]
    assert seen == [*range(30), *range(130, 160), -31, 70, 171]


def test_delete_frees_a_value_whose_conflicts_sqlite_ignores(cluster, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/a.db"
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, n INT UNIQUE ON CONFLICT IGNORE)",
        "INSERT INTO t VALUES (1, 5)",
    )
    send_in_order(cluster, (b"1", None), (b"2", {"n": 5}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(2, 5)]
