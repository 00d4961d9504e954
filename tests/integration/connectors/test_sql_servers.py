"""The SQL sink and the query source on PostgreSQL and MariaDB, including the tests that also run on SQLite."""

import json
import random
import threading
from contextlib import closing, suppress
from decimal import Decimal

import pytest

from streamlog import Record, connectors
from streamlog.connectors.databases import query_source
from streamlog.errors import ConnectorError
from tests.connectors.conftest import cluster
from tests.connectors.databases import (
    test_batches,
    test_changed_tables,
    test_column_types,
    test_described_rows,
    test_first_types,
    test_moved_keys,
    test_query_source,
    test_random_rows,
    test_registered_rows,
    test_row_identity,
    test_sql_sink,
    test_table_columns,
)
from tests.connectors.databases.helpers import dead_letters, engine_for, export, run, sa, send, send_records
from tests.integration.connectors.sql_servers import only_mariadb, only_postgresql
from tests.integration.connectors.sql_servers import postgresql as postgresql
from tests.integration.connectors.sql_servers import url as url

__all__ = ["cluster"]
write = test_moved_keys.write
test_record_that_another_worker_overtakes_is_skipped = (
    test_moved_keys.test_record_that_another_worker_overtakes_is_skipped
)

globals().update(
    (name, test)
    for module in (
        test_batches,
        test_changed_tables,
        test_column_types,
        test_described_rows,
        test_first_types,
        test_query_source,
        test_random_rows,
        test_registered_rows,
        test_row_identity,
        test_sql_sink,
        test_table_columns,
    )
    for name, test in vars(module).items()
    if name.startswith("test_") and "url" in test.__code__.co_varnames[: test.__code__.co_argcount]
)


SHOP = (
    "CREATE TABLE buyers (id INT PRIMARY KEY, mail VARCHAR(9) UNIQUE)",
    "CREATE TABLE orders (id INT PRIMARY KEY, buyer INT, "
    "FOREIGN KEY (buyer) REFERENCES buyers (id) ON UPDATE CASCADE ON DELETE CASCADE)",
    "CREATE TABLE items (id INT PRIMARY KEY, part_of INT, FOREIGN KEY (part_of) REFERENCES orders (id))",
)


def key(table: str, id: int) -> bytes:
    return json.dumps({"__table": table, "id": id}).encode()


def put(table: str, id: int, **fields: object) -> Record:
    return Record(key=key(table, id), value=json.dumps({"id": id, **fields}).encode())


def delete(table: str, id: int) -> Record:
    return Record(key=key(table, id), value=None)


def captured(record: Record) -> Record:
    return Record(key=record.key, value=record.value, headers=(("__op", b"c"), ("__schema", b"public")))


@only_postgresql
@pytest.mark.parametrize("count", [1, 60])
def test_domains_of_bytes_json_and_arrays(cluster, url: str, count: int) -> None:
    run(
        url,
        "CREATE DOMAIN digest AS BYTEA",
        "CREATE DOMAIN document AS JSONB",
        "CREATE DOMAIN numbers AS INT[]",
        "CREATE TABLE t (id INT PRIMARY KEY, a digest, b document, c numbers, d digest[])",
    )
    engine = engine_for(url)  # early SQLAlchemy 2.0 releases reflect an array of a domain as a scalar
    has_array = isinstance(sa.inspect(engine).get_columns("t")[-1]["type"], sa.ARRAY)
    engine.dispose()
    row = {"a": "AP8=", "b": {"n": 1}, "c": [1, 2], "d": ["AP8="] if has_array else None}
    send(cluster, "t", *((b"%d" % id, row) for id in range(count)))
    export(cluster, url, "t")
    found = run(url, "SELECT encode(a, 'hex'), CAST(b AS TEXT), c[2], encode(d[1], 'hex') FROM t")
    assert found == [("00ff", '{"n": 1}', 2, "00ff" if has_array else None)] * count


@only_postgresql
def test_deferrable_primary_key_stops_the_sink(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY DEFERRABLE, n INT)")
    send(cluster, "t", (b"1", {"n": 1}))
    with pytest.raises(ConnectorError, match="deferrable"):
        export(cluster, url, "t")


@only_mariadb
def test_delete_precedes_write_of_a_key_that_collates_equally(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id VARCHAR(9) COLLATE utf8mb4_general_ci PRIMARY KEY, n INT)")
    send(cluster, "t", ("😀".encode(), None), ("😁".encode(), {"n": 2}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [("😁", 2)]


# -- foreign keys and unique columns -------------------------------------------------------------------------


def test_delete_cascades_although_the_row_is_written_again(cluster, url: str) -> None:
    run(url, *SHOP, "INSERT INTO buyers VALUES (1, 'a')", "INSERT INTO orders VALUES (1, 1), (2, 1)")
    send_records(cluster, "t", delete("buyers", 1), put("buyers", 1, mail="b"), put("orders", 2, buyer=1))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM orders") == [(2, 1)]


@pytest.mark.parametrize("batch", [1, 7, 2_000])
def test_random_valid_changes_give_equal_tables(cluster, url: str, batch: int) -> None:
    run(url, *SHOP)
    generator = random.Random(batch)
    tables: dict[str, dict[int, object]] = {"buyers": {}, "orders": {}, "items": {}}
    columns = {"buyers": "mail", "orders": "buyer", "items": "part_of"}
    parents, children = {"orders": "buyers", "items": "orders"}, {"buyers": "orders", "orders": "items"}
    records = []
    while len(records) < 150:
        table, id = generator.choice(list(tables)), generator.randrange(6)
        rows = tables[table]
        choices = (
            list(tables[parents[table]]) if table in parents else sorted({*"abcdefg"} - {*rows.values()})
        )
        if generator.random() < 0.3 and id not in tables.get(children.get(table), {}).values():
            rows.pop(id, None)
            records.append(delete(table, id))
        elif choices:
            rows[id] = generator.choice(choices)
            records.append(put(table, id, **{columns[table]: rows[id]}))
    send_records(cluster, "t", *records)
    export(cluster, url, "t", max_poll_records=batch)
    assert {table: dict(run(url, f"SELECT * FROM {table}")) for table in tables} == tables


def test_referenced_rows_may_follow_in_later_batches(cluster, url: str) -> None:
    run(url, *SHOP)
    send_records(
        cluster, "t", *(put("orders", n, buyer=n) for n in range(60)), *(put("buyers", n) for n in range(60))
    )
    export(cluster, url, "t", max_poll_records=7)
    assert run(url, "SELECT count(*) FROM orders") == [(60,)]


def test_table_that_references_itself(cluster, url: str) -> None:
    run(url, "CREATE TABLE tree (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES tree (id))")
    send_records(cluster, "t", *(put("tree", n, up=n - 1 if n else None) for n in reversed(range(30))))
    export(cluster, url, "t", max_poll_records=4)
    send_records(cluster, "t", *(delete("tree", n) for n in range(1, 30)))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM tree") == [(0, None)]


def test_only_the_orphan_is_rejected(cluster, url: str) -> None:
    run(url, *SHOP)
    send_records(cluster, "t", put("orders", 1, buyer=1), put("orders", 2, buyer=9), put("buyers", 1))
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    assert run(url, "SELECT * FROM orders") == [(1, 1)]
    assert [letter.key for letter in dead_letters(cluster)] == [key("orders", 2)]


def test_changed_key_keeps_the_referencing_rows(cluster, url: str) -> None:
    run(url, *SHOP)
    moved = Record(key=key("buyers", 1), value=None, headers=(("__debezium.newkey", key("buyers", 2)),))
    send_records(
        cluster, "t", put("buyers", 1, mail="a"), put("orders", 1, buyer=1), put("items", 1, part_of=1)
    )
    send_records(cluster, "t", moved, put("buyers", 2, mail="a"), put("orders", 1, buyer=2))
    export(cluster, url, "t", max_poll_records=1)
    assert run(url, "SELECT * FROM buyers, orders, items") == [(2, "a", 1, 2, 1, 1)]


def test_captured_row_may_precede_the_row_it_references(cluster, url: str, caplog) -> None:
    run(url, "CREATE TABLE pair (id INT PRIMARY KEY, other INT, FOREIGN KEY (other) REFERENCES pair (id))")
    send_records(cluster, "t", captured(put("pair", 1, other=2)), captured(put("pair", 3, other=1)))
    export(cluster, url, "t")
    send_records(cluster, "t", captured(put("pair", 2, other=1)))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM pair ORDER BY id") == [(1, 2), (2, 1), (3, 1)]
    assert "without foreign key checks" in caplog.text


@only_postgresql
def test_user_who_may_not_skip_checks_is_given_the_grant(cluster, url: str, caplog) -> None:
    run(url, *SHOP, "DROP ROLE IF EXISTS plain", "CREATE ROLE plain LOGIN PASSWORD 'geheim'")
    run(url, "GRANT ALL ON SCHEMA public TO plain", "GRANT ALL ON ALL TABLES IN SCHEMA public TO plain")
    send_records(cluster, "t", captured(put("orders", 1, buyer=9)))
    with pytest.raises(ConnectorError, match="foreign key"):
        export(cluster, url.replace("tester", "plain"), "t")
    assert "GRANT SET ON PARAMETER session_replication_role" in caplog.text


@only_postgresql
def test_deferred_constraint_spans_batches(cluster, url: str) -> None:
    run(url, "CREATE TABLE seats (id INT PRIMARY KEY, seat INT UNIQUE DEFERRABLE)")
    send_records(cluster, "t", *(put("seats", n, seat=n) for n in range(9)))
    export(cluster, url, "t")
    send_records(cluster, "t", *(put("seats", n, seat=(n + 1) % 9) for n in range(9)))
    export(cluster, url, "t", max_poll_records=2)
    send_records(cluster, "t", put("seats", 9, seat=1), put("seats", 10, seat=10))
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    assert run(url, "SELECT seat FROM seats ORDER BY id") == [(n,) for n in (*range(1, 9), 0, 10)]
    assert [letter.key for letter in dead_letters(cluster)] == [key("seats", 9)]


@only_mariadb
def test_keys_that_the_collation_equates_are_applied_in_order(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id VARCHAR(9) COLLATE utf8mb4_general_ci PRIMARY KEY, n INT)")
    send(cluster, "t", (b"a", None), (b"A", {"n": 1}), (b"b", {"n": 2}), (b"B", None))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [("A", 1)]


# -- schemas -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("exists", [True, False])
def test_table_in_another_schema(cluster, url: str, exists: bool) -> None:
    run(url, "CREATE SCHEMA sales", *['CREATE TABLE sales."my items" (id INT PRIMARY KEY)'] * exists)
    send(cluster, "t", *((None, {"id": n, **({"name": "x"} if n > 100 else {})}) for n in range(180)))
    export(cluster, url, "t", table='sales."my items"', key="id", auto_evolve=True, max_poll_records=60)
    assert run(url, 'SELECT count(*), count(name) FROM sales."my items"') == [(180, 79)]
    with closing(connectors.query(url, 'sales."my items"', settle_ms=0)(None)) as source:
        assert len(next(source)[0]) == 180


@pytest.mark.parametrize("table", ['"sales.items"', '"sales"."items"'])
def test_ambiguous_table_name_stops_the_sink_until_it_is_quoted(cluster, url: str, table) -> None:
    send(cluster, "t", (None, {"id": 1}))
    with pytest.raises(ConnectorError, match="there is no schema 'sales'"):
        export(cluster, url, "t", table="sales.items")
    run(
        url, "CREATE SCHEMA sales", "CREATE TABLE sales.items (id INT)", 'CREATE TABLE "sales.items" (id INT)'
    )
    with pytest.raises(ConnectorError, match=table):
        export(cluster, url, "t", table="sales.items")
    export(cluster, url, "t", table=table)
    send(cluster, "t", (None, {"id": 2}))
    export(cluster, url, "t", table="sales.items")  # it keeps the table that it has written
    assert run(url, f"SELECT * FROM {table} ORDER BY id") == [(1,), (2,)]


@only_postgresql
@pytest.mark.parametrize(
    ("options", "table"), [("", "sales.items"), ("?options=-csearch_path%3Dpublic", '"sales.items"')]
)
def test_schema_named_in_a_record(cluster, url: str, options: str, table: str) -> None:
    run(url, "CREATE SCHEMA sales", "CREATE TABLE sales.items (id INT PRIMARY KEY)")
    send_records(
        cluster, "t", put("sales.items", 1), put("public.streamlog_offsets", 2), put("pg_catalog.pg_am", 3)
    )
    export(cluster, url + options, "t", errors_deadletterqueue_topic_name="letters")
    assert run(url, f"SELECT id FROM {table}") == [(1,)]
    assert run(url, 'SELECT id FROM "pg_catalog.pg_am"') == [(3,)]
    assert len(dead_letters(cluster)) == 1


# -- column types --------------------------------------------------------------------------------------------


def test_declared_limits_reject_values_or_are_widened(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, n SMALLINT NOT NULL DEFAULT 7, d NUMERIC(5, 2), s VARCHAR(2))",
    )
    good = [(None, {"id": n, "n": 1, "d": 0.1 + 0.2, "s": "ab"}) for n in range(119)]
    send(cluster, "t", *good)
    export(cluster, url, "t", max_poll_records=60)
    send(cluster, "t", (None, {"id": 119, "n": 1, "d": 1.005}))
    with pytest.raises(ConnectorError, match=r"does not hold 1\.005.*ALTER TABLE t "):
        export(cluster, url, "t", max_poll_records=60)
    send(cluster, "t", (None, {"id": 120, "n": 2**40, "s": "abc"}), (None, {"id": 121}))
    export(cluster, url, "t", auto_evolve=True)
    assert run(url, "SELECT n, d, s FROM t WHERE id >= 118 ORDER BY id") == [
        (1, Decimal("0.3"), "ab"),
        (1, Decimal("1.005"), None),
        (2**40, None, "abc"),
        (7, None, None),
    ]


@only_postgresql
def test_field_name_that_would_be_truncated_is_an_error(cluster, url: str) -> None:
    send(cluster, "t", (None, {"ä" * 32: 1}))
    with pytest.raises(ConnectorError, match="too long for a column name"):
        export(cluster, url, "t")


@only_mariadb
def test_mysql_values_survive_a_round_trip(cluster, url: str) -> None:
    columns = (
        "id INT AUTO_INCREMENT PRIMARY KEY, big BIGINT UNSIGNED, d DECIMAL(40, 20), f DOUBLE, yes BOOLEAN, "
        "at TIMESTAMP(3) NULL, local DATETIME(6), day DATE, span TIME(1), y YEAR, doc JSON, data LONGBLOB, "
        "mood ENUM('good', 'so so'), tags SET('a', 'b'), `50 %` TEXT CHARACTER SET utf8mb4"
    )
    run(
        url,
        *(f"CREATE TABLE {name} ({columns})" for name in ("a", "b")),
        "INSERT INTO a VALUES (1, 18446744073709551615, 12345678901234567890.12345678901234567891, 1e300, true, "
        "'2026-01-02 03:04:05.6', '1000-01-01 00:00:00.000001', '2026-01-02', '-100:00:00.5', 2026, '[1.10]', "
        "x'00ff5c', 'so so', 'a,b', '\N{PILE OF POO} %s')",
        "INSERT INTO a (id) VALUES (2)",
        "UPDATE a SET id = 0 WHERE id = 2",
    )
    with connectors.Worker(cluster) as worker:
        worker.source("a", connectors.query(url.replace("mysql:", "mariadb:"), "a", settle_ms=0), to="b")
        worker.run(stop_at_end=True)
    export(cluster, url, "b")
    assert run(url, "SELECT * FROM b ORDER BY id") == run(url, "SELECT * FROM a ORDER BY id")


@only_mariadb
def test_table_without_transactions_is_an_error(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (n INT) ENGINE = MyISAM")
    send(cluster, "t", (None, {"n": 1}))
    with pytest.raises(ConnectorError, match="MyISAM, which has no transactions"):
        export(cluster, url, "t")


# -- connections ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("wrong", ["password", "database"])
def test_rejected_login_is_not_retried(url: str, wrong: str) -> None:
    url = url.replace("geheim", "falsch") if wrong == "password" else f"{url}_missing"
    expected = "authentication failed|Access denied" if wrong == "password" else "_missing"
    for connect in (connectors.sql(url).positions, lambda: next(connectors.query(url, "t")(None))):
        with pytest.raises(ConnectorError, match=expected) as caught:
            connect()
        assert "falsch" not in str(caught.value)


@only_mariadb
def test_lost_connection_is_transient(url: str) -> None:
    with closing(connectors.sql(url)) as sink:
        sink.positions()
        with sink._database.transaction() as connection:
            number = connection.scalar(sa.text("SELECT CONNECTION_ID()"))
        run(url, f"KILL {number}")
        with pytest.raises(ConnectionError):
            sink.positions()
        assert sink.positions() == {}


def test_row_committed_during_the_settle_time_is_copied(url: str, monkeypatch) -> None:
    run(url, "CREATE TABLE late (id INT)")
    engine = engine_for(url)
    with engine.connect() as slow, closing(connectors.query(url, "late")(None)) as source:

        class CommitsInsteadOfWaiting:
            def waiter(self):
                return self

            def wait(self, ms: int) -> None:
                slow.commit()

        monkeypatch.setattr(query_source, "ThreadedRuntime", CommitsInsteadOfWaiting)
        slow.execute(sa.text("INSERT INTO late VALUES (1)"))
        run(url, "INSERT INTO late VALUES (2)")
        assert [record.key for record in next(source)[0]] == [b"1", b"2"]
    engine.dispose()


@only_postgresql
def test_bulk_load_stores_the_same_values_as_single_rows(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (f FLOAT, d NUMERIC(5, 2), doc JSONB, at TIMESTAMPTZ, span TIME, id UUID, s TEXT)",
    )
    values = [
        b'{"f": 1, "d": 1.5, "doc": {"a": [1.10, null]}, "at": "2026-01-02T03:04:05+02:00", "s": "a,b"}',
        b'{"f": 1.0E-7, "doc": "text", "span": "03:04", "id": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"}',
        b'{"f": null, "d": null, "doc": null, "s": ""}',
        b"{}",
    ]
    send(cluster, "t", *((None, value) for value in values * 30))
    export(cluster, url, "t", max_poll_records=60)
    assert run(url, "SELECT count(*) FROM t GROUP BY t::text") == [(30,)] * 4


@only_postgresql
@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("UUID", ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1" + digit for digit in "123"]),
        ("TIMESTAMPTZ", [f"2026-01-0{day}T00:00:00Z" for day in "123"]),
        ("mood", ["a", "b", "c"]),
        ("CHAR(3)", ["a  ", "b  ", "c  "]),
        ("REAL", [0.1, 0.2, 0.3]),
        ("BYTEA", ["AA==", "AQ==", "Ag=="]),
        ("INET", ["127.0.0.1", "127.0.0.2", "127.0.0.3"]),
    ],
)
def test_tombstones_for_typed_keys(cluster, url: str, kind: str, values: list) -> None:
    run(
        url,
        "CREATE TYPE mood AS ENUM ('a', 'b', 'c')",
        f"CREATE TABLE t (a {kind}, b INT, PRIMARY KEY (a, b))",
    )
    keys = [json.dumps({"a": value, "b": 1}).encode() for value in values]
    send(cluster, "t", *((one, one) for one in keys), (keys[0], None), (keys[1], None))
    export(cluster, url, "t", max_poll_records=3)
    assert run(url, "SELECT count(*) FROM t") == [(1,)]


@only_postgresql
def test_postgresql_guesses_no_date_or_zone(cluster, url: str) -> None:
    run(url, "CREATE DOMAIN day AS date", "CREATE TABLE t (due day, span daterange, at timestamptz)")
    good = {"due": "2026-04-03", "span": "[2026-04-03,)", "at": "2026-01-05 10:00"}
    send(cluster, "t", (None, {"due": "03/04/2026"}), (None, {"span": "[03/04/2026,)"}), (None, good))
    export(cluster, f"{url}?options=-ctimezone%3DEST5", "t", errors_deadletterqueue_topic_name="letters")
    assert run(url, "SELECT due::text, (at AT TIME ZONE 'UTC')::text FROM t") == [
        ("2026-04-03", "2026-01-05 10:00:00")
    ]
    assert len(dead_letters(cluster)) == 2


@pytest.mark.parametrize("name", ["streamlog_offsets", "merged"])
def test_sinks_that_start_together_create_a_table_once(cluster, url: str, name: str, request, caplog) -> None:
    barrier = threading.Barrier(2)

    def wait_for_other_sink(table, *_, **__) -> None:
        if table.name == name:
            with suppress(threading.BrokenBarrierError):  # A lock may keep the other sink away.
                barrier.wait(2)

    sa.event.listen(sa.Table, "before_create", wait_for_other_sink)
    request.addfinalizer(lambda: sa.event.remove(sa.Table, "before_create", wait_for_other_sink))
    with connectors.Worker(cluster) as worker:
        for number in range(2):
            topic = cluster.create_topic(f"t{number}", partitions=2).name
            send(cluster, topic, (topic.encode(), {"n": number}))
            worker.sink(topic, connectors.sql(url, "merged"), topic)
        worker.run(stop_at_end=True)
    assert run(url, "SELECT n FROM merged ORDER BY n") == [(0,), (1,)]
    assert "already exists" not in caplog.text


@only_postgresql
@pytest.mark.parametrize(
    ("column", "count", "generated"),
    [
        ("SERIAL", 1, 2),
        ("INT GENERATED ALWAYS AS IDENTITY", 60, 61),
        ("INT GENERATED BY DEFAULT AS IDENTITY (START 1000)", 3, 1000),
        ("INT GENERATED BY DEFAULT AS IDENTITY (INCREMENT 10)", 15, 21),
        ("INT GENERATED BY DEFAULT AS IDENTITY (INCREMENT -1 MAXVALUE 3)", 5, 0),
    ],
)
def test_sequence_continues_after_copied_ids(
    cluster, url: str, column: str, count: int, generated: int
) -> None:
    run(url, f'CREATE TABLE "T" (id {column} PRIMARY KEY)')
    send(cluster, "T", *((None, {"id": number + 1}) for number in range(count)))
    export(cluster, url, "T")
    assert run(url, 'INSERT INTO "T" DEFAULT VALUES RETURNING id') == [(generated,)]


@only_postgresql
def test_sequence_without_privileges_is_reported(cluster, url: str, caplog) -> None:
    run(
        url,
        "CREATE TABLE t (id SERIAL PRIMARY KEY)",
        "CREATE ROLE copier",
        "GRANT ALL ON SCHEMA public TO copier",
        "GRANT ALL ON t TO copier",
    )
    limited, grant = f"{url}?options=-crole%3Dcopier", "GRANT SELECT, UPDATE ON SEQUENCE t_id_seq TO"
    send(cluster, "t", (None, {"id": 7}))
    export(cluster, limited, "t")
    assert "sequence-not-advanced" in caplog.text and grant in caplog.text
    run(url, f"{grant} copier", "SELECT setval('t_id_seq', max(id)) FROM t")
    assert "SELECT setval('t_id_seq', max(id))" in caplog.text
    send(cluster, "t", (None, {"id": 9}))
    export(cluster, limited, "t")
    assert run(url, "INSERT INTO t DEFAULT VALUES RETURNING id") == [(10,)]


@only_postgresql
def test_newer_tombstone_waits_for_another_workers_insert(cluster, url, write, monkeypatch) -> None:
    def is_blocked() -> bool:
        return bool(run(url, "SELECT 1 FROM pg_locks WHERE NOT granted"))

    assert test_moved_keys.race(
        cluster, url, write, monkeypatch, "_check_not_overtaken", None, is_blocked
    ) == [0]
