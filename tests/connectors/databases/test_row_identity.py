"""The SQL sink identifies rows in the same way for inserts, updates and tombstones."""

import json

import pytest

from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import dialect_of, export, rejected, run, send


@pytest.mark.parametrize("count", [1, 60])
def test_tombstone_never_deletes_the_row_of_another_key(cluster, url: str, count: int, caplog) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, name VARCHAR(9))")
    send(cluster, "t", *[(b"7", {"id": 1, "name": "ann"}), (b"8", {"id": 7, "name": "bob"})] * count)
    export(cluster, url, "t")
    assert not caplog.text
    send(cluster, "t", (b"7", None), (b"1", {"name": "eve"}), (b"9", {"id": 9, "name": "cid"}))
    assert rejected(cluster, url) == [b"7", b"1"] and "To delete rows, set key=" in caplog.text
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, "ann"), (7, "bob"), (9, "cid")]


def test_emptied_table_is_identified_by_record_keys_again(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    send(cluster, "t", (b"7", {"id": 1}))
    export(cluster, url, "t")
    run(url, "DELETE FROM t")
    send(cluster, "t", (b"1", {"n": 1}), (b"2", {"n": 2}), (b"1", None))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(2, 2)]
    assert run(url, "SELECT count(*) FROM streamlog_offsets WHERE place LIKE 'fields%'") == [(0,)]


def test_rejected_record_decides_nothing(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT CHECK (n > 0))")
    send(cluster, "t", (b"1", {"id": 1, "n": 1}), (b"7", {"id": 2, "n": 0}))
    assert rejected(cluster, url) == [b"7"]
    send(cluster, "t", (b"1", None))
    assert rejected(cluster, url) == [b"7"]
    assert run(url, "SELECT * FROM t") == []


def test_field_cannot_take_over_the_column_of_the_record_key(cluster, url: str) -> None:
    send(cluster, "t", (b"a", {"n": 1}))
    export(cluster, url, "t")
    send(cluster, "t", (b"b", {"key": "a", "n": 2}))
    assert rejected(cluster, url) == [b"b"]
    assert run(url, "SELECT * FROM t") == [("a", 1)]


def test_key_completes_fields_but_does_not_override_them(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (a INT, b INT, PRIMARY KEY (a, b))")
    send(cluster, "t", (b'{"a":1}', {"b": 2}), (b'{"a":3,"b":4}', {"b": 5}), (b'{"a":1}', None))
    assert rejected(cluster, url) == [b'{"a":3,"b":4}', b'{"a":1}']
    assert run(url, "SELECT * FROM t") == [(1, 2)]


def test_key_that_does_not_fit_rejects_only_its_tombstone(cluster, url: str, caplog) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    send(cluster, "t", (b"ann", {"id": 1, "n": 1}))
    assert (rejected(cluster, url), caplog.text) == ([], "")
    send(cluster, "t", (b"ann", None))
    assert rejected(cluster, url) == [b"ann"] and "To delete rows, set key=" in caplog.text


def test_key_with_a_further_field_needs_the_key_option(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    send(cluster, "t", *[(b'{"id":1,"region":"eu"}', {"id": 1, "n": 1})] * 60)
    with pytest.raises(ConnectorError, match=r"would share a row.*key='id'"):
        rejected(cluster, url)
    export(cluster, url, "t", key="id")
    assert run(url, "SELECT * FROM t") == [(1, 1)]


def test_key_of_a_created_table_cannot_gain_a_field(cluster, url: str) -> None:
    send(cluster, "t", (b'{"id":1}', {"n": 1}))
    export(cluster, url, "t")
    send(cluster, "t", (b'{"id":1,"region":"eu"}', {"n": 2}))
    with pytest.raises(ConnectorError, match="'region', which is not in the primary key"):
        export(cluster, url, "t")


def test_rows_without_a_value_in_the_named_column_are_appended(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT UNIQUE, n INT)")
    send(cluster, "t", *((None, {"id": None, "n": n}) for n in range(60)))
    export(cluster, url, "t", key="id")
    assert run(url, "SELECT count(*) FROM t") == [(60,)]


def test_row_under_the_json_of_its_key_is_still_found(cluster, url: str) -> None:
    """Earlier releases stored the whole key if its field was spelled in another case than the column."""
    run(
        url,
        "CREATE TABLE t (id VARCHAR(20) PRIMARY KEY, n INT)",
        r"""INSERT INTO t VALUES ('{"ID"\:1}', 0)""",
    )
    send(cluster, "t", (b'{"ID":1}', {"n": 1}), (b'{"ID":2}', {"n": 2}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY n") == [('{"ID":1}', 1), ("2", 2)]


def test_fields_that_differ_only_in_case(cluster, url: str) -> None:
    send(cluster, "t", (b"1", {"a": 1, "Key": "x"}), (b"2", {"A": 2}), (b"3", {"a": 3, "A": 4}))
    if dialect_of(url) == "postgresql":
        assert rejected(cluster, url) == []
        assert run(url, 'SELECT a, "A" FROM t ORDER BY key') == [(1, None), (None, 2), (3, 4)]
    else:
        assert rejected(cluster, url) == [b"3"]
        assert run(url, "SELECT * FROM t ORDER BY 1") == [("1", 1, "x"), ("2", 2, None)]


def test_column_in_another_case_is_widened(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    send(cluster, "t", (b'{"Id":1}', {"N": 1.5, "New": 2}))
    export(cluster, url, "t", auto_evolve=True)
    assert run(url, "SELECT * FROM t") == [(1, 1.5, 2)]


def test_field_that_cannot_be_a_column_rejects_only_its_record(cluster, url: str) -> None:
    send(cluster, "t", (b"1", {"": 1}), (b"2", {"n": 2}), (b"3", {"a\0": 3}))
    assert rejected(cluster, url) == [b"1", b"3"]
    assert run(url, "SELECT * FROM t") == [("2", 2)]


def test_sqlite_key_has_the_collation_of_its_index(cluster, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/a.db"
    run(url, "CREATE TABLE t (id TEXT, untyped, PRIMARY KEY (id COLLATE NOCASE))")
    send(cluster, "t", (b"a", {"untyped": 1}), (b"b", {"untyped": 1.5}), (b"c", {"untyped": 2**70 + 1}))
    assert rejected(cluster, url) == [b"c"]
    send(cluster, "t", (b"A", None))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [("b", 1.5)]


def test_table_name_or_width_that_cannot_exist_rejects_only_its_record(cluster, url: str) -> None:
    names = {
        "sqlite": ["sqlite_master", "SQLITE_x"],
        "postgresql": ["x" * 64, "é" * 32, "public." + "x" * 300],
        "mysql": ["x" * 65, "x ", "😀", "表" * 60],
    }[dialect_of(url)]
    bad = [json.dumps({"__table": name, "id": 1}).encode() for name in (*names, "a\0.b")]
    send(cluster, "t", *[(bad[0], {"n": 1})] * 60)  # enough for a bulk load
    assert rejected(cluster, url) == [bad[0]] * 60
    wide = dict.fromkeys(map(str, range(2_001)), 1)
    send(cluster, "t", *((key, {"n": 1}) for key in bad), (b"1", wide), (b"2", {"n": 2}))
    assert rejected(cluster, url)[60:] == [*bad, b"1"]
    assert run(url, "SELECT * FROM t") == [("2", 2)]


def write_as_an_earlier_release(cluster, url: str, *records: tuple[bytes, object]) -> None:
    """Send records to two partitions, and store the offsets after them as if their rows had been written."""
    run(url, "CREATE TABLE streamlog_offsets (place VARCHAR(200) PRIMARY KEY, next_offset BIGINT NOT NULL)")
    topic = cluster.create_topic("t", partitions=2)
    send(cluster, "t", *records)
    for partition in topic:
        place = f"export {partition.topic_partition} {topic.topic_id}"
        run(url, f"INSERT INTO streamlog_offsets VALUES ('{place}', {len(list(partition.read()))})")


def test_tombstone_never_deletes_the_row_of_another_key_from_an_earlier_release(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (7)")
    write_as_an_earlier_release(cluster, url, (b"7", {"id": 1}), (b"8", {"id": 7}))
    send(cluster, "t", (b"7", None))
    assert rejected(cluster, url) == [b"7"]
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1,), (7,)]
    run(url, "DELETE FROM streamlog_offsets WHERE place LIKE 'fields%'")  # the check is not repeated
    send(cluster, "t", (b"7", None))
    assert rejected(cluster, url) == [b"7"]
    assert run(url, "SELECT * FROM t") == [(1,)]


def test_only_written_records_of_an_earlier_release_decide(cluster, url: str, caplog) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY CHECK (id > 0))", "INSERT INTO t VALUES (1), (2)")
    records = [
        (b"1", {"id": 1}),
        (b"2", {"id": 2}),
        (b"3", {"id": 0}),
        (b"4", {"id": "x"}),
        (b"5", {"id": 1}),
    ]
    write_as_an_earlier_release(cluster, url, *records)
    send(cluster, "t", (b"1", None))
    export(cluster, url, "t", predicate=lambda record: record.key != b"5")
    assert (run(url, "SELECT * FROM t"), caplog.text) == ([(2,)], "")


def test_deleted_records_of_an_earlier_release_rule_out_tombstones(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    write_as_an_earlier_release(cluster, url, (b"1", {"id": 1}))
    for partition in cluster.topic("t"):
        partition.delete_records(len(list(partition.read())))
    export(cluster, url, "t")
    send(cluster, "t", (b"1", None))
    assert rejected(cluster, url) == [b"1"]


def test_sqlite_key_matches_the_spellings_of_other_programs(cluster, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/a.db"
    stored = ["2026-01-01 10:00:00", "2026-01-02T10:00:00.500Z", "2026-01-03", "2026-01-04T12:00:00+02:00"]
    keys = ["2026-01-01T10:00:00Z", "2026-01-02 10:00:00.5", "2026-01-03 00:00:00", stored[3]]
    run(url, "CREATE TABLE t (id, at TIMESTAMP, n INT, PRIMARY KEY (id, at))")
    run(url, *(f"INSERT INTO t VALUES (7, '{at}', 0)" for at in stored))
    send(cluster, "t", *((json.dumps({"id": "7", "at": at}).encode(), {"n": 1}) for at in keys))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY at") == [(7, at, 1) for at in stored]
    send(cluster, "t", *((json.dumps({"id": 7, "at": at}).encode(), None) for at in keys[1:]))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(7, stored[0], 1)]


def test_null_in_a_generated_key_is_generated(cluster, url: str) -> None:
    run(url, f"CREATE TABLE t (id {serial(url)} PRIMARY KEY, n INT)")
    send(cluster, "t", (None, {"id": None, "n": 5}), (None, {"id": None}), (b"9", {"id": None, "n": 6}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 5), (2, None), (9, 6)]


def test_omitted_column_is_null_unless_it_has_a_default(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, b INT DEFAULT 0)",
    )
    send(cluster, "t", (b"1", {"a": 2, "b": 3}), (b"1", {}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(1, None, 3)]


def test_key_column_is_widened_only_on_postgresql(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    send(cluster, "t", (None, {"id": 1.5, "n": 1}), (None, {"id": 2, "n": 2}))
    is_widened = dialect_of(url) == "postgresql"
    assert rejected(cluster, url, auto_evolve=True) == [None] * (not is_widened)
    assert run(url, "SELECT id FROM t ORDER BY n") == [(1.5,)] * is_widened + [(2,)]


def serial(url: str) -> str:
    return {"sqlite": "INTEGER", "postgresql": "SERIAL", "mysql": "INT AUTO_INCREMENT"}[dialect_of(url)]


def test_tombstone_does_not_delete_a_row_that_is_generated_later(cluster, url: str) -> None:
    run(url, f"CREATE TABLE t (id {serial(url)} PRIMARY KEY, n INT)")
    send(cluster, "t", (b"1", None), (None, {"n": 1}), (b"2", {"n": 2}), (b"2", {"n": 3}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 1), (2, 3)]


def test_later_change_does_not_overwrite_a_generated_row(cluster, url: str) -> None:
    run(url, f"CREATE TABLE t (id {serial(url)} PRIMARY KEY, n INT)")
    send(cluster, "t", (b"1", {"n": 1}), (None, {"n": 2}), (b"1", {"n": 3}))
    assert rejected(cluster, url) == []
    assert run(url, "SELECT n FROM t ORDER BY id") == [(3,), (2,)]


def test_retried_change_does_not_overwrite_a_generated_row(cluster, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/a.db"
    run(url, "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT UNIQUE)", "INSERT INTO t VALUES (1, 1), (2, 2)")
    send(cluster, "t", (b"3", {"n": 1}), (b"2", {"n": 1}), (None, {"n": 3}), (b"1", None))
    assert rejected(cluster, url) == [b"3"]
    assert run(url, "SELECT * FROM t") == [(2, 1), (3, 3)]


@pytest.mark.parametrize("rest", ["", "NOT NULL"])
def test_null_keeps_the_generated_id_of_an_existing_row(cluster, url: str, rest: str) -> None:
    run(url, f"CREATE TABLE t (id {serial(url)} {rest} PRIMARY KEY, u INT UNIQUE, n INT)")
    run(url, "INSERT INTO t (u) VALUES (7), (8)")
    send(cluster, "t", (b"7", {"id": None, "n": 1}))
    export(cluster, url, "t", key="u")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 7, 1), (2, 8, None)]


@pytest.mark.parametrize("batch", [1, 2, 100])
def test_omitted_required_column_keeps_its_value(cluster, url: str, batch: int) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, a INT NOT NULL, b INT, c INT DEFAULT 0)")
    run(url, "INSERT INTO t VALUES (1, 1, 1, 1), (4, 4, 4, 4)")
    records = [(b"2", {"a": 2}), (b"2", {"b": 2}), (b"3", {"c": 3}), (b"3", {"a": 3}), (b"4", None)]
    send(cluster, "t", *records, (b"4", {"b": 4}), (b"1", {"c": 5}), (b"2", {"a": None}))
    assert rejected(cluster, url, max_poll_records=batch) == [b"3", b"4", b"2"]
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 1, None, 5), (2, 2, 2, 0), (3, 3, None, 0)]


def test_update_is_checked_with_the_kept_value_and_not_the_default(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT, cap INT DEFAULT 0, CHECK (n <= cap))")
    run(url, "INSERT INTO t VALUES (1, 0, 9)")
    send(cluster, "t", (b"1", {"n": 5}), (b"2", {"n": 5}))
    assert rejected(cluster, url) == [b"2"]
    assert run(url, "SELECT * FROM t") == [(1, 5, 9)]


def test_conflicting_change_that_is_only_partly_replaced_is_rejected(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, a INT NOT NULL UNIQUE, b INT)")
    run(url, "INSERT INTO t VALUES (1, 1, 0), (2, 2, 0)")
    send(cluster, "t", (b"1", {"a": 2}), (b"1", {"b": 5}))
    assert rejected(cluster, url) == [b"1"]
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 1, 5), (2, 2, 0)]


def test_generated_key_column_selects_the_row(cluster, url: str, caplog) -> None:
    constraint = "PRIMARY KEY" if dialect_of(url) == "postgresql" else "UNIQUE"
    computed = "INT GENERATED ALWAYS AS (a * 2) STORED"
    run(url, f"CREATE TABLE t (a INT, b INT, id {computed}, g {computed}, {constraint} (id))")
    send(
        cluster,
        "t",
        *[(b"2", {"a": 1, "b": 1})] * 60,
        (b"4", {"a": 2, "id": 4}),
        (None, {"a": 3, "id": None}),
    )
    assert (rejected(cluster, url, key="id"), caplog.text) == ([], "")
    send(cluster, "t", (b"2", {"a": 1, "b": 2, "g": 5}), (b"4", None), (b"6", {"a": 4}), (b"9", {"a": 5}))
    assert rejected(cluster, url, key="id") == [b"6", b"9"]
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 2, 2, 2), (3, None, 6, 6)]


def test_field_matches_a_column_in_another_case_beyond_ascii(cluster, url: str) -> None:
    run(url, 'CREATE TABLE t ("É" INT PRIMARY KEY, "Änderung" INT)')
    send(cluster, "t", ('{"é":1}'.encode(), {"änderung": 2}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(1, 2)]


def test_sqlite_table_in_another_case_keeps_its_primary_key(cluster, tmp_path) -> None:
    path = f"sqlite:///{tmp_path}/a.db"
    run(
        path,
        "CREATE TABLE T (id INTEGER PRIMARY KEY, n INT, g INT AS (n * 2))",
        "INSERT INTO T VALUES (1, 1), (2, 1)",
    )
    send(cluster, "t", (b"1", {"id": 1, "n": 2}), (b"2", None))
    export(cluster, path, "t")
    assert run(path, "SELECT * FROM t") == [(1, 2, 4)]


def test_default_of_null_is_no_default(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, a VARCHAR(9) DEFAULT NULL, b NUMERIC(5, 2) DEFAULT (null), "
        "c VARCHAR(9) DEFAULT 'NULL')",
    )
    send(cluster, "t", (b"1", {"id": 1, "a": "old", "b": 1, "c": "old"}), (b"1", {"id": 1}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(1, None, None, "old")]


def test_two_fields_for_one_column_reject_only_their_record(cluster, url: str) -> None:
    run(url, 'CREATE TABLE t (id INT PRIMARY KEY, "Name" TEXT)')
    send(cluster, "t", (b"1", {"name": "a"}), (b"2", {"name": "a", "Name": "b"}), (b"3", {"NAME": "c"}))
    assert rejected(cluster, url) == [b"2"]
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, "a"), (3, "c")]


def test_error_names_all_missing_key_columns(cluster, url: str, caplog) -> None:
    run(url, "CREATE TABLE t (id INT, day INT, PRIMARY KEY (id, day))")
    send(cluster, "t", (b"1", None))
    assert rejected(cluster, url) == [b"1"]
    assert "no value for id, day," in caplog.text
