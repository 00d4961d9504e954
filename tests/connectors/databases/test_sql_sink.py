"""The SQL sink: keys, tombstones, rejected records and stored offsets."""

from pathlib import Path

import pytest

import streamlog
from streamlog import Record, TopicPartition, connectors
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.conftest import run_and_kill
from tests.connectors.databases.helpers import (
    dead_letters,
    dialect_of,
    export,
    run,
    sa,
    send,
    send_in_order,
    send_records,
)


def test_table_mirrors_the_topic(cluster, url: str) -> None:
    first = {"name": "ann", "n": 1, "price": 2, "on": True, "tags": ["a"], "none": None}
    send(cluster, "orders", (b"1", first), (b"2", {"name": "bob", "price": 2.5}), (b"3", {"name": "cid"}))
    export(cluster, url, "orders")
    tables = 'SELECT "key", name, n, price, "on" FROM orders ORDER BY "key"'
    assert run(url, tables) == [
        ("1", "ann", 1, 2, True),
        ("2", "bob", None, 2.5, None),
        ("3", "cid", None, None, None),
    ]
    send(
        cluster, "orders", (b"1", {"name": "eve"}), (b"2", None), (b"3", None), (b"3", {"n": 3}), (b"9", None)
    )
    export(cluster, url, "orders")
    assert run(url, tables) == [("1", "eve", None, None, None), ("3", None, 3, None, None)]


def test_empty_key_deletes_only_one_row(cluster, url: str) -> None:
    send(cluster, "t", (b"x", {"a": 1}), (b"", {"a": 2}))
    export(cluster, url, "t")
    send(cluster, "t", (b"", None))
    export(cluster, url, "t")
    assert run(url, 'SELECT "key", a FROM t') == [("x", 1)]


def test_records_cannot_write_to_the_offsets_table(cluster, url: str) -> None:
    moved = {"place": "export", "next_offset": 9}
    send(cluster, "t", (b'{"__table":"Streamlog_Offsets"}', moved), (b'{"__table":["x"],"id":2}', {"a": 1}))
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    assert [letter.key for letter in cluster.topic("letters")[0].read()] == [
        b'{"__table":"Streamlog_Offsets"}'
    ]
    [(place, offset)] = run(
        url, "SELECT place, next_offset FROM streamlog_offsets WHERE place LIKE 'export %'"
    )
    assert place.startswith("export t-0 ") and offset == 2
    assert run(url, "SELECT id, a FROM t") == [("2", 1)]


def test_log_lines_are_appended(cluster, url: str, tmp_path: Path) -> None:
    (tmp_path / "a.log").write_bytes(b"one\n12\n\xff\n")
    with connectors.Worker(cluster) as worker:
        worker.source("logs", connectors.files(tmp_path / "*.log"), to="lines")
        worker.sink("table", connectors.sql(url), "lines")
        worker.run(stop_at_end=True)
    rows = run(url, 'SELECT value, file, _offset FROM "lines" ORDER BY _offset')
    name = str(tmp_path / "a.log")
    assert rows == [("one", name, 0), ("12", name, 1), ("\\xff", name, 2)]


def test_existing_table_determines_key_and_defaults(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE people (id BIGINT PRIMARY KEY, name VARCHAR(9), seen TIMESTAMP NULL, made INT NOT NULL DEFAULT 7)",
    )
    send(
        cluster, "t", (b"1", {"name": "ann", "seen": "2026-01-02T03:04:05"}), (b"x", {"id": 2, "name": "bob"})
    )
    send(cluster, "t", (b"5", {"name": "cid"}), (b"5", None))
    export(cluster, url, "t", table="people")
    assert run(url, "SELECT id, name, made FROM people ORDER BY id") == [(1, "ann", 7), (2, "bob", 7)]


def test_new_fields(cluster, url: str) -> None:
    send(cluster, "t", (b"1", {"a": 1}))
    export(cluster, url, "t", key="id")
    send(cluster, "t", (b"2", {"a": 2, "b c": "x"}))
    with pytest.raises(
        ConnectorError, match=r"no column \'b c\'.*ALTER TABLE t ADD COLUMN .b c. (LONG)?TEXT"
    ):
        export(cluster, url, "t")
    export(cluster, url, "t", auto_evolve=True)
    assert run(url, 'SELECT id, a, "b c" FROM t ORDER BY id') == [("1", 1, None), ("2", 2, "x")]


def test_invalid_rows_are_rejected_individually(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT CHECK (n < 10))")
    send(
        cluster,
        "t",
        (b"1", {"n": 1}),
        (b"2", {"n": 1.5}),
        (b"x", {"n": 3}),
        (b"4", {"n": 99}),
        (b"5", {"n": 5}),
    )
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    assert run(url, "SELECT id, n FROM t ORDER BY id") == [(1, 1), (5, 5)]
    letters = cluster.topic("letters")[0].read()
    assert [letter.key for letter in letters] == [b"2", b"x", b"4"]
    assert "does not hold 1.5" in dict(letters[0].headers)["__connect.errors.exception.message"].decode()


@pytest.mark.parametrize("key", [None, b"%d"])
def test_many_rows(cluster, url: str, key: bytes | None) -> None:
    """PostgreSQL loads a batch of this size with COPY."""
    values = [
        {"n": number, "text": f"\\N\t{number}\n", "list": [number] if number % 2 else None}
        for number in range(300)
    ]
    values[7]["text"] = "\0"  # only PostgreSQL cannot store it
    values[9]["list"] = {"%s:a": True}
    send(cluster, "t", *((key and key % value["n"], value) for value in values))
    for _ in range(2):
        export(cluster, url, "t", key_ignore=False)
        send(cluster, "t", *((key and key % value["n"], value) for value in values if key))
    values[7]["text"] = "\\x00" if url.startswith("postgresql") else "\0"
    rows = run(url, "SELECT n, text, list IS NULL FROM t ORDER BY n")
    assert rows == [(one["n"], one["text"], one["list"] is None) for one in values]


def test_stored_offsets_override_the_group(cluster, url: str) -> None:
    """Deleting the consumer group causes no duplicates. Altering the offsets writes records again."""
    send(cluster, "t", (None, {"a": 1}), (None, {"a": 2}))
    export(cluster, url, "t")
    cluster.consumer_group("connect-export").delete()
    with connectors.Worker(cluster) as worker:
        worker.sink("export", connectors.sql(url), "t")
        worker.run(stop_at_end=True)
        assert run(url, "SELECT a FROM t ORDER BY a") == [(1,), (2,)]
        run(url, "UPDATE t SET a = 0, _offset = -1")
        worker.alter_offsets("export", {TopicPartition("t", 0): 1})
        worker.restart("export")
        worker.run(stop_at_end=True)
    assert run(url, "SELECT a FROM t ORDER BY a") == [(0,), (0,), (2,)]


def test_zombie_worker_is_fenced(url: str) -> None:
    old, new = connectors.sql(url, "t"), connectors.sql(url, "t")
    record = Record(topic="t", partition=0, offset=0, value=b'{"a":1}')
    for sink in (old, new):
        assert sink.positions() == {}
    new.write([record], {"place": 1})
    with pytest.raises(ConnectionError, match="another worker"):
        old.write([record], {"place": 1})
    assert old.positions() == {"place": 1}
    assert run(url, "SELECT a FROM t") == [(1,)]
    old.close()
    new.close()


def test_invalid_options(tmp_path: Path) -> None:
    for url in ("report.db", "postgresql//u:geheim@h/db", "oracle://u:geheim@h/db"):
        with pytest.raises(ConfigError) as caught:
            connectors.sql(url)
        assert "geheim" not in str(caught.value)
    with pytest.raises(ConfigError, match="another name"):
        connectors.sql("sqlite:///x", "streamlog_offsets")


@pytest.mark.storm
def test_exactly_once_across_kills(tmp_path: Path, url: str) -> None:
    with streamlog.open(tmp_path / "data") as cluster:
        cluster.create_topic("t", partitions=3)
        with cluster.producer() as producer:
            producer.send_many("t", [Record(value=b'{"n":%d}' % number) for number in range(5_000)])

    def count() -> int:
        try:
            return run(url, "SELECT count(*) FROM t")[0][0]
        except sa.exc.DBAPIError:  # the table is missing or locked
            return 0

    before: list[int] = []

    def may_kill(kill: int) -> bool:
        if len(before) == kill:
            before.append(count())
        return count() > before[kill]

    run_and_kill("database", tmp_path / "data", url, kills=3, may_kill=may_kill)
    assert run(url, "SELECT count(*), count(DISTINCT n), sum(n) FROM t") == [
        (5_000, 5_000, sum(range(5_000)))
    ]


def test_duplicates_within_a_batch_are_rejected(cluster, url: str) -> None:
    """Each row would be valid by itself."""
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, mail VARCHAR(9) UNIQUE)")
    mails = [f"{number}" if number not in (70, 90) else "7" for number in range(100)]
    send(cluster, "t", *((b"%d" % number, {"id": number, "mail": mail}) for number, mail in enumerate(mails)))
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    assert run(url, "SELECT count(*), count(DISTINCT mail) FROM t") == [(98, 98)]
    assert [letter.key for letter in cluster.topic("letters")[0].read()] == [b"70", b"90"]


def test_unique_value_passes_from_one_row_to_another(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, name VARCHAR(9) UNIQUE)")
    for changes in ([(1, "a"), (2, "b"), (3, "c")], [(1, "x"), (2, "a"), (1, "b"), (3, None), (4, "c")]):
        send(cluster, "t", *((b"%d" % key, name and {"name": name}) for key, name in changes))
        export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, "b"), (2, "a"), (4, "c")]


def test_retried_row_does_not_overwrite_a_later_change(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, name VARCHAR(9) UNIQUE)")
    changes = [(1, "a"), (2, "a"), (2, "b"), (3, "a"), (1, "c"), (4, "b")]
    send(cluster, "t", *((b"%d" % key, {"name": name}) for key, name in changes))
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, "c"), (2, "b"), (3, "a")]
    assert [letter.key for letter in dead_letters(cluster)] == [b"4"]


def test_default_does_not_depend_on_the_other_rows_of_a_batch(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, a INT DEFAULT 7, b INT NOT NULL DEFAULT 8)")
    send(cluster, "t", (b"1", {"a": 1}), (b"2", {"b": 2}), (b"3", {"a": None}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, 1, 8), (2, 7, 2), (3, None, 8)]


def test_similar_keys_remain_distinct(cluster, url: str) -> None:
    keys = [b"a", b"A", b"a ", "ä".encode(), b"\x80", b"\x81", "\N{PILE OF POO}".encode()]
    send(cluster, "t", *((key, {"n": number}) for number, key in enumerate(keys)), (b"A", None))
    export(cluster, url, "t")
    assert run(url, "SELECT n FROM t ORDER BY n") == [(0,), (2,), (3,), (4,), (5,), (6,)]


def test_field_named_key_does_not_replace_the_record_key(cluster, url: str) -> None:
    send(
        cluster,
        "t",
        (b"1", {"key": "color"}),
        (b"2", {"key": "color"}),
        (b"3", {"key": "size"}),
        (b"3", None),
    )
    export(cluster, url, "t")
    assert run(url, 'SELECT _key, "key" FROM t ORDER BY 1') == [("1", "color"), ("2", "color")]


def test_topic_with_a_dot_is_one_table_name(cluster, url: str) -> None:
    send(cluster, "shop.orders", (b"1", {"n": 1}))
    export(cluster, url, "shop.orders")
    assert run(url, 'SELECT n FROM "shop.orders"') == [(1,)]


@pytest.mark.parametrize("batch", [40, 60])
def test_field_names_with_punctuation(cluster, url: str, batch: int) -> None:
    names = ["a b", "a_b", "a.b", "50 %", "50 P", "price (EUR)", "%s", ":x", "?", 'a"b', "key_0"]
    for start in (0, 100):
        row = {name: start + index for index, name in enumerate(names)}
        send(cluster, "t", *((b"%d" % number, row) for number in range(120)), (b"7", None))
        export(cluster, url, "t", max_poll_records=batch)
        assert {found[1:] for found in run(url, "SELECT * FROM t")} == {tuple(row.values())}


@pytest.mark.parametrize("batch", [1, 100])
def test_row_with_an_unavailable_required_value_only_updates(cluster, url: str, batch: int) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT, note TEXT NOT NULL)")
    send(cluster, "t", (b"1", {"n": 1, "note": "large"}), (b"2", None))
    headers = (("__unavailable", b'["note"]'),)
    send_records(
        cluster, "t", *(Record(key=key, value=b'{"n": 2}', headers=headers) for key in (b"1", b"2", b"3"))
    )
    export(cluster, url, "t", max_poll_records=batch)
    assert run(url, "SELECT * FROM t") == [(1, 2, "large")]


@pytest.mark.parametrize(
    ("values", "state"), [([None, {"n": 1}], "new"), ([{"state": "paid"}, {"n": 0}, {"n": 1}], "paid")]
)
def test_omitted_column_with_a_default_does_not_depend_on_batching(cluster, url: str, values, state) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, state VARCHAR(9) DEFAULT 'new', n INT)",
        "INSERT INTO t VALUES (1, 'old', 0)",
    )
    send(cluster, "t", *((b"1", value) for value in values))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(1, state, 1)]


@pytest.mark.parametrize("value", [b"M\xfcller", b'{"value": "M\xfcller"}'])
def test_undecodable_bytes_are_escaped(cluster, url: str, value: bytes) -> None:
    send_in_order(cluster, (b"1", value))
    export(cluster, url, "t")
    assert run(url, "SELECT value FROM t") == [("M\\xfcller",)]


def test_object_with_a_bare_nan_keeps_its_fields(cluster, url: str) -> None:
    numbers = ["1.5", "nan", "-inf"]
    send_in_order(cluster, *((None, {"a": 'a "NaN', "v": float(number)}) for number in numbers))
    export(cluster, url, "t")
    rows = run(url, "SELECT a, v FROM t ORDER BY _offset")
    assert [(a, str(float(v))) for a, v in rows] == [('a "NaN', number) for number in numbers]
    assert isinstance(rows[0][1], float if dialect_of(url) == "postgresql" else str)


def test_sqlite_url_without_a_file_is_rejected():
    with pytest.raises(ConfigError, match="names no file"):
        connectors.sql("sqlite:///")
    for url in ("sqlite://", "sqlite:///:memory:"):
        with pytest.raises(ConfigError, match="names no file"):
            connectors.sql(url)


def test_another_sink_creates_the_table_of_positions_first(tmp_path) -> None:
    import sqlalchemy

    first, second = (connectors.sql(f"sqlite:///{tmp_path}/new.db") for _ in range(2))
    calls = []

    def overtake(*_, **__):
        calls.append(True)
        if len(calls) == 1:
            second.positions()

    sqlalchemy.event.listen(sqlalchemy.Table, "before_create", overtake)
    try:
        assert first.positions() == {} and len(calls) == 2
    finally:
        sqlalchemy.event.remove(sqlalchemy.Table, "before_create", overtake)
        first.close()
        second.close()
