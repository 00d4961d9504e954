"""Change data capture from a real PostgreSQL server into topics."""

import json
import tracemalloc
from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from threading import Event, Thread

import pytest

import streamlog
from streamlog import connectors
from streamlog.cli import main
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.importing import VISITS, described
from tests.integration.connectors.postgres_database import Tables, copy, next_batch, server, summary, tables
from tests.support import waiting

__all__ = ["server", "tables"]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def test_snapshot_is_followed_by_every_change(cluster, tables: Tables) -> None:
    tables.run("CREATE TABLE people (id INT PRIMARY KEY, name TEXT)", "INSERT INTO people VALUES (1, 'ann')")
    assert summary(copy(cluster, tables.url, "people")) == [("r", b'{"id":1}', b'{"id":1,"name":"ann"}')]
    tables.run(
        "INSERT INTO people VALUES (2, 'bob')",
        "UPDATE people SET name = 'eve' WHERE id = 1",
        "UPDATE people SET id = 3 WHERE id = 2",
        "DELETE FROM people WHERE id = 1",
        "BEGIN",
        "INSERT INTO people VALUES (9, 'rolled back')",
        "ROLLBACK",
        "TRUNCATE people",
    )
    records = copy(cluster, tables.url, ["people"])
    assert summary(records) == [
        ("c", b'{"id":2}', b'{"id":2,"name":"bob"}'),
        ("u", b'{"id":1}', b'{"id":1,"name":"eve"}'),
        ("d", b'{"id":2}', None),
        ("c", b'{"id":3}', b'{"id":3,"name":"bob"}'),
        ("d", b'{"id":1}', None),
        ("d", b'{"id":3}', None),
    ]
    headers = [dict(record.headers) for record in records]
    assert {(one["__schema"], one["__table"]) for one in headers} == {(b"public", b"people")}
    assert [one.get("__debezium.newkey") for one in headers] == [None, None, b'{"id":3}', None, None, None]
    assert len({one["__txId"] for one in headers}) == 5
    assert all(0 <= one.timestamp - int(dict(one.headers)["__source_ts_ms"]) < 600_000 for one in records)
    assert copy(cluster, tables.url, "people") == []


def test_late_commit_of_a_lower_id_is_captured(cluster, tables: Tables) -> None:
    tables.run("CREATE TABLE orders (id SERIAL PRIMARY KEY)")
    copy(cluster, tables.url, "orders")
    with tables.connected() as late:
        late.execute("BEGIN")
        late.execute("INSERT INTO orders DEFAULT VALUES")
        tables.run("INSERT INTO orders DEFAULT VALUES")
        assert [key for _, key, _ in summary(copy(cluster, tables.url, "orders"))] == [b'{"id":2}']
        late.execute("COMMIT")
    assert [key for _, key, _ in summary(copy(cluster, tables.url, "orders"))] == [b'{"id":1}']


def test_snapshot_with_concurrent_writers(cluster, tables: Tables) -> None:
    """Each counter increases by one per record, without gaps or duplicates."""
    tables.run("CREATE TABLE counters (id INT PRIMARY KEY, n INT)")
    tables.run("INSERT INTO counters SELECT i, 0 FROM generate_series(0, 29) i")
    stopping = Event()

    def write(first: int) -> None:
        with tables.connected() as connection:
            for number in range(1_000_000):
                if stopping.is_set():
                    break
                connection.execute(f"UPDATE counters SET n = n + 1 WHERE id = {(first + number * 7) % 30}")

    writers = [Thread(target=write, args=(first,)) for first in range(3)]
    for writer in writers:
        writer.start()
    try:
        waiting.until(lambda: tables.run("SELECT min(n) FROM counters")[0][0] > 3, seconds=20)
        with connectors.Worker(cluster) as worker:
            worker.source("from-t", connectors.postgres(tables.url, "counters"), to="t")
            waiting.until(lambda: worker.status()[0].records > 300, seconds=20)
    finally:
        stopping.set()
        for writer in writers:
            writer.join()
    copy(cluster, tables.url, "counters")
    seen = defaultdict(list)
    for record in cluster.topic("t")[0].read(max_records=1_000_000):
        row = json.loads(record.value)
        seen[row["id"]].append(row["n"])
    assert all(after == before + 1 for one in seen.values() for before, after in pairwise(one))
    assert {id: numbers[-1] for id, numbers in seen.items()} == dict(tables.run("SELECT id, n FROM counters"))


def test_interrupted_snapshot_resumes(tables: Tables) -> None:
    """It resumes after the last row, and rows changed since it began come only from the log."""
    tables.run("CREATE TABLE t (id INT PRIMARY KEY, n INT, v TEXT) WITH (fillfactor = 50)")
    tables.run("INSERT INTO t SELECT i, 0 FROM generate_series(1, 20000) i")
    source = connectors.postgres(tables.url, "t")
    records, position = [], None
    for wanted in range(3):
        batches = source(position)
        some, position = next(batches)
        records += some
        batches.close()
        tables.run(
            "UPDATE t SET n = n + 1 WHERE id % 10 = 0",
            "DELETE FROM t WHERE id % 1000 = 1",
            f"INSERT INTO t VALUES ({30000 + wanted}, 0)",
            f"BEGIN; SAVEPOINT a; INSERT INTO t VALUES ({40000 + wanted}, 0); RELEASE a; COMMIT",
        )
    assert len(records) == 15_000 and "after" in position
    batches = source(position)
    while some:
        some, position = next(batches)
        records += some
    batches.close()
    assert "after" not in position
    rows: dict[int, int] = {}
    for operation, key, value in summary(records):
        number = json.loads(key)["id"]
        if operation == "d":
            rows.pop(number, None)
            continue
        n = json.loads(value)["n"]
        assert number not in rows or (operation == "u" and n == rows[number] + 1)
        rows[number] = n
    assert rows == dict(tables.run("SELECT id, n FROM t"))


def test_large_transaction_is_split_into_batches(tables: Tables) -> None:
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "CREATE TABLE others (id INT)")
    source = connectors.postgres(tables.url, "t")
    _, position = next_batch(source, None)
    tables.run(
        "INSERT INTO others SELECT generate_series(1, 1000)", "INSERT INTO t SELECT generate_series(1, 12000)"
    )
    sizes, keys = [1], []
    while sizes[-1]:
        records, position = next_batch(source, position)
        sizes.append(len(records))
        keys += [record.key for record in records]
    assert max(sizes) == 5_000 and len(keys) == len(set(keys)) == 12_000


def test_large_transaction_uses_bounded_memory(tables: Tables) -> None:
    """The transaction has 60 MB of rows."""
    tables.run("CREATE TABLE t (id INT PRIMARY KEY, text TEXT)")
    batches = connectors.postgres(tables.url, "t")(None)
    next(batches)
    tables.run("INSERT INTO t SELECT i, repeat('x', 100000) FROM generate_series(1, 600) i")
    tracemalloc.start()
    try:
        count = 0
        while count < 600:
            records, _ = next(batches)
            count += len(records)
            del records
        assert tracemalloc.get_traced_memory()[1] < 15_000_000
    finally:
        tracemalloc.stop()
        batches.close()


def test_dropped_or_recreated_slot_is_an_error(cluster, tables: Tables) -> None:
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    copy(cluster, tables.url, "t")
    [(slot,)] = tables.run("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")
    # The server releases the slot some time after the connector has disconnected.
    waiting.until(
        lambda: not tables.run(f"SELECT 1 FROM pg_replication_slots WHERE slot_name = '{slot}' AND active")
    )
    tables.run(f"SELECT pg_drop_replication_slot('{slot}')", "INSERT INTO t VALUES (2)")
    with pytest.raises(ConnectorError, match=f"slot '{slot}' does not exist. Changes are lost"):
        copy(cluster, tables.url, "t")
    tables.run(f"SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')")
    with pytest.raises(ConnectorError, match="recreated or read by another client"):
        copy(cluster, tables.url, "t")
    with connectors.Worker(cluster) as worker:
        worker.source("from-t", connectors.postgres(tables.url, "t"), to="t")
        waiting.until(lambda: worker.status()[0].state == "FAILED")
        worker.alter_offsets("from-t")
        worker.restart("from-t")
        worker.run(stop_at_end=True)
    keys = [record.key for record in cluster.topic("t")[0].read()]
    assert keys == [b'{"id":1}', b'{"id":1}', b'{"id":2}']


def test_recreated_table_is_an_error(cluster, tables: Tables) -> None:
    """The new table is not in the publication, so its changes would be missed."""
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)")
    copy(cluster, tables.url, "t")
    tables.run("DROP TABLE t", "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    with pytest.raises(ConnectorError, match=r"does not have t: the table was recreated.* Changes are lost"):
        copy(cluster, tables.url, "t")


def test_retained_log_is_reported_and_released(cluster, tables: Tables) -> None:
    """While the connector is paused, writes to other tables also add to the retained log."""
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "CREATE TABLE others (x TEXT)")
    with connectors.Worker(cluster) as worker:
        worker.source("t", connectors.postgres(tables.url, "t"), to="t")

        def kept_bytes() -> int:
            return worker.status()[0].details.get("kept_bytes") or 0

        waiting.until(lambda: worker.offsets("t"), seconds=10)
        worker.pause("t")
        waiting.until(lambda: worker.status()[0].state == "PAUSED")
        tables.run("CHECKPOINT", "INSERT INTO others SELECT repeat('x', 1000) FROM generate_series(1, 40000)")
        waiting.until(lambda: kept_bytes() > 40_000_000, seconds=10)
        [(end,)] = tables.run("SELECT pg_current_wal_flush_lsn()::text")
        worker.resume("t")
        confirmed = (
            "SELECT 1 FROM pg_replication_slots "
            f"WHERE database = current_database() AND confirmed_flush_lsn >= '{end}'"
        )
        waiting.until(lambda: tables.run(confirmed), seconds=waiting.SECONDS_MAX)
        # The server frees the log before a checkpoint once a later position has been confirmed. A connector
        # without records confirms one only after LOG_BYTES_IDLE more bytes.
        tables.run("CHECKPOINT", "INSERT INTO others SELECT repeat('x', 1000) FROM generate_series(1, 17000)")
        waiting.until(lambda: 0 < kept_bytes() < 40_000_000, seconds=waiting.SECONDS_MAX)
        assert worker.status()[0].records == 0


def test_added_and_dropped_column(cluster, tables: Tables) -> None:
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    copy(cluster, tables.url, "t")
    tables.run(
        "ALTER TABLE t ADD COLUMN n INT DEFAULT 7", "INSERT INTO t VALUES (2)", "ALTER TABLE t DROP COLUMN n"
    )
    tables.run("INSERT INTO t VALUES (3)")
    assert [value for _, _, value in summary(copy(cluster, tables.url, "t"))] == [
        b'{"id":2,"n":7}',
        b'{"id":3}',
    ]


def test_unchanged_large_values_are_read_from_the_table(cluster, tables: Tables) -> None:
    tables.run(
        'CREATE TABLE t (a INT, "b %s" TEXT, big TEXT, n INT, PRIMARY KEY ("b %s", a))',
        "ALTER TABLE t ALTER big SET STORAGE EXTERNAL",
        "INSERT INTO t SELECT i, 'x', repeat(i::text, 9000), 0 FROM generate_series(1, 3) i",
    )
    copy(cluster, tables.url, "t")
    tables.run(
        "UPDATE t SET n = 1",
        "DELETE FROM t WHERE a = 3",
        "ALTER TABLE t REPLICA IDENTITY FULL",
        "UPDATE t SET n = 2",
    )
    updates = [record for record in copy(cluster, tables.url, "t") if ("__op", b"u") in record.headers]
    assert [dict(one.headers).get("__unavailable") for one in updates] == [None, None, b'["big"]', None, None]
    rows = [json.loads(record.value) for record in updates]
    assert [(row["a"], row["n"], row.get("big")) for row in rows] == [
        *((1, 1, "1" * 9000), (2, 1, "2" * 9000), (3, 1, None)),
        *((1, 2, "1" * 9000), (2, 2, "2" * 9000)),
    ]


def test_several_tables(cluster, tables: Tables) -> None:
    """A partitioned table is captured as one table, and names may contain any character."""
    tables.run(
        "CREATE SCHEMA sales",
        'CREATE TABLE sales."Odd ""Name"", 1.5%" (id INT PRIMARY KEY)',
        "CREATE TABLE parts (id INT, at DATE, PRIMARY KEY (id, at)) PARTITION BY RANGE (at)",
        "CREATE TABLE old PARTITION OF parts FOR VALUES FROM ('2000-01-01') TO ('2020-01-01')",
        "CREATE TABLE new PARTITION OF parts FOR VALUES FROM ('2020-01-01') TO ('2040-01-01')",
        "INSERT INTO parts VALUES (1, '2010-01-01'), (2, '2030-01-01')",
    )
    names = ["parts", 'sales.Odd "Name", 1.5%']
    assert sorted(summary(copy(cluster, tables.url, names))) == [
        ("r", b'{"__table":"parts","id":1,"at":"2010-01-01"}', b'{"id":1,"at":"2010-01-01"}'),
        ("r", b'{"__table":"parts","id":2,"at":"2030-01-01"}', b'{"id":2,"at":"2030-01-01"}'),
    ]
    tables.run(
        "UPDATE parts SET at = '2031-01-01' WHERE id = 1",
        'INSERT INTO sales."Odd ""Name"", 1.5%" VALUES (7)',
        "TRUNCATE old",
        "TRUNCATE parts",
    )
    found = summary(copy(cluster, tables.url, names))
    assert found == [
        ("d", b'{"__table":"parts","id":1,"at":"2010-01-01"}', None),
        ("c", b'{"__table":"parts","id":1,"at":"2031-01-01"}', b'{"id":1,"at":"2031-01-01"}'),
        ("c", b'{"__table":"sales.Odd \\"Name\\", 1.5%","id":7}', b'{"id":7}'),
        ("d", b'{"__table":"parts","id":1,"at":"2031-01-01"}', None),
        ("d", b'{"__table":"parts","id":2,"at":"2030-01-01"}', None),
    ]


def test_table_without_a_key_is_append_only(cluster, tables: Tables) -> None:
    """The application can still update and delete its rows."""
    tables.run(
        "CREATE TABLE log (line TEXT); ALTER TABLE log REPLICA IDENTITY FULL", "INSERT INTO log VALUES ('a')"
    )
    assert summary(copy(cluster, tables.url, "log")) == [("r", None, b'{"line":"a"}')]
    tables.run("INSERT INTO log VALUES ('b')")
    assert summary(copy(cluster, tables.url, "log")) == [("c", None, b'{"line":"b"}')]
    tables.run("UPDATE log SET line = 'c'", "DELETE FROM log")


def test_topic_per_table(cluster, tables: Tables) -> None:
    tables.run(
        "CREATE TABLE orders (id INT PRIMARY KEY)",
        'CREATE TABLE "log lines" (line TEXT); ALTER TABLE "log lines" REPLICA IDENTITY FULL',
        "INSERT INTO orders VALUES (1)",
    )
    for statement in (
        "SELECT 1",
        "BEGIN; INSERT INTO \"log lines\" VALUES ('a'); DELETE FROM orders; COMMIT",
    ):
        tables.run(statement)
        with connectors.Worker(cluster) as worker:
            source = connectors.postgres(tables.url, ["orders", "log lines"], topic_per_table=True)
            worker.source("shop", source, to="shop")
            worker.run(stop_at_end=True)
    assert summary(cluster.topic("shop.orders")[0].read()) == [
        ("r", b'{"id":1}', b'{"id":1}'),
        ("d", b'{"id":1}', None),
    ]
    assert summary(cluster.topic("shop.log_lines")[0].read()) == [("c", None, b'{"line":"a"}')]


def test_configuration_file(tables: Tables, tmp_path: Path) -> None:
    """`tables` selects change data capture instead of the query source."""
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    step = {"from": tables.url, "to": "shop", "tables": ["t"], "topic_per_table": True}
    (tmp_path / "connectors.json").write_text(json.dumps({"shop": step}))
    for _ in range(2):
        assert (
            main(["connect", "run", str(tmp_path / "connectors.json"), "--dir", str(tmp_path / "data")]) == 0
        )
        tables.run("DELETE FROM t")
    with streamlog.open(tmp_path / "data") as cluster:
        assert summary(cluster.topic("shop.t")[0].read()) == [
            ("r", b'{"id":1}', b'{"id":1}'),
            ("d", b'{"id":1}', None),
        ]


def test_invalid_arguments(cluster, tables: Tables) -> None:
    tables.run(
        "CREATE TABLE orders (id INT PRIMARY KEY)",
        "CREATE TABLE log (line TEXT)",
        "CREATE PUBLICATION p FOR TABLE log",
    )
    for given, message in (
        (["order"], "did you mean 'orders'"),
        (["orders", "log"], "'log' has no primary key"),
    ):
        with pytest.raises(ConnectorError, match=message):
            copy(cluster, tables.url, given)
    with pytest.raises(ConnectorError, match="publication 'p' does not have orders"):
        copy(cluster, tables.url, "orders", publication="p")
    tables.run("ALTER TABLE log REPLICA IDENTITY FULL")
    assert summary(copy(cluster, tables.url, "log", publication="p")) == []
    with pytest.raises(ConnectorError, match="the stored position is for"):
        copy(cluster, tables.url, "orders")
    for url, names in ((tables.url, []), (tables.url, ["a", "a"]), ("sqlite:///x.db", "a")):
        with pytest.raises(ConfigError):
            connectors.postgres(url, names)


@pytest.mark.parametrize(
    ("statement", "names", "kind"),
    [
        ("ALTER TABLE t ADD COLUMN paid BOOLEAN", ["t"], "table"),
        ("ALTER TABLE t RENAME id TO number", ["t"], "table"),
        ("CREATE TABLE other (id INT PRIMARY KEY)", ["t", "other"], None),
    ],
)
def test_capture_is_a_table_while_its_keys_identify_rows(cluster, tables, statement, names, kind):
    tables.run(*VISITS)
    assert described(cluster, connectors.postgres(tables.url, "t")).kind == "table"
    tables.run(statement, "UPDATE t SET patient = 8")
    assert described(cluster, connectors.postgres(tables.url, names)).kind == kind


def test_excluded_column_is_in_neither_the_snapshot_nor_the_changes(cluster, tables: Tables) -> None:
    tables.run("CREATE TABLE people (id INT PRIMARY KEY, pin INT)", "INSERT INTO people VALUES (1, 1234)")
    for column, problem in {"id": "identifies", "pim": "no column 'pim'"}.items():
        with pytest.raises(ConnectorError, match=problem):
            copy(cluster, tables.url, "people", exclude=column)
    records = copy(cluster, tables.url, "people", exclude="pin")
    tables.run("UPDATE people SET pin = 4321", "DELETE FROM people")
    records += copy(cluster, tables.url, "people", exclude="people.pin")
    assert [record.value for record in records] == [b'{"id":1}', b'{"id":1}', None]
    assert not any(b"pin" in value for record in records for _, value in record.headers)


def test_renamed_capture_stops_before_it_creates_a_slot(cluster, tables: Tables) -> None:
    tables.run(*VISITS)
    described(cluster, connectors.postgres(tables.url, "t"), "old")
    with pytest.raises(ConnectorError, match="`streamlog connect delete old`"):
        described(cluster, connectors.postgres(tables.url, "t"), "new")
    with tables.connected() as connection:
        slots = "SELECT COUNT(*) FROM pg_replication_slots WHERE database = current_database()"
        assert connection.execute(slots).fetchone() == (1,)
    cluster.connectors.delete("old", url=tables.url)
    assert described(cluster, connectors.postgres(tables.url, "t"), "new").kind == "table"
