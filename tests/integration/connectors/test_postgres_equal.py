"""A table that is copied through a topic into another database keeps all its values."""

import pytest

import streamlog
from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.integration.connectors.postgres_database import Tables, copy, server, tables

__all__ = ["server", "tables"]

COLUMNS = """
id INT, "Part %s" TEXT, yes BOOLEAN, small SMALLINT, big BIGINT, real REAL, double DOUBLE PRECISION,
exact NUMERIC, money NUMERIC(30, 10), at TIMESTAMP, here TIMESTAMPTZ, day DATE, clock TIME, span INTERVAL,
bytes BYTEA, doc JSONB, text_doc JSON, whole INT[], parts NUMERIC[], words TEXT[],
docs JSONB[], blobs BYTEA[], times TIMESTAMPTZ[],
number UUID, address INET, span_of INT4RANGE, mood MOOD, moods MOOD[], even EVEN, bits BIT(3), chars CHAR(4),
twice INT GENERATED ALWAYS AS (id * 2) STORED, PRIMARY KEY (id, "Part %s")
"""
ROWS = """
(1, 'a''b "c" \\ {1}:x', true, -3, 9223372036854775807, 0.1, 1e300,
 12345678901234567890.12345678901234567890, 1.5,
 '2026-01-02 03:04:05.6', '2026-01-02 03:04:05.123456+02', '2026-01-02', '03:04:05.5', '1 year 2 days 3 hours',
 '\\x00ff5c', '{"a": [1.10, null, "x"], "b": {}}', '[1]', '{1,NULL,-3}', '{1,2.50,NaN}', '{"a b",NULL,"null","",",{}"}',
 ARRAY['{"a": 1}'::jsonb, '[]'], ARRAY['\\x00'::bytea, NULL], '{2026-01-02 03:04:05+00,infinity}',
 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '10.0.0.1/8', '[1,5)', 'so so', '{good,"so so"}', 4, '101', 'ab'),
(2, '', false, NULL, 0, 'NaN', '-Infinity',
 'NaN', -0.0000000001,
 'infinity', '0044-03-15 00:00:00+00 BC', '-infinity', '24:00', '-1 month',
 '', '"text"', '"{}"', '{}', '{{1,2},{3,4}}', '{}',
 '{}', '{}', '{}',
 NULL, '::1', 'empty', 'good', NULL, NULL, '000', '')
"""


def prepare(tables: Tables) -> None:
    tables.run(
        "CREATE TYPE mood AS ENUM ('good', 'so so')",
        "CREATE DOMAIN even AS INT CHECK (value % 2 = 0)",
        f"CREATE TABLE things ({COLUMNS})",
    )


def rows(tables: Tables) -> list[tuple]:
    """Return the rows as text, so that Python's conversions cannot hide a difference."""
    return tables.run("SELECT things::text FROM things ORDER BY 1")


@pytest.mark.parametrize("copies", [0, 100])
def test_values_of_every_type_are_equal(server, tables: Tables, copies: int) -> None:
    """With enough copies of the first row, the sink uses COPY."""
    target = Tables(server)
    prepare(tables)
    prepare(target)
    names = tables.run(
        "SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute "
        "WHERE attrelid = 'things'::regclass AND attnum > 0 AND attgenerated = ''"
    )[0][0]
    tables.run(f"INSERT INTO things ({names}) VALUES {ROWS}")
    others = names.partition(", ")[2]
    more = f"SELECT i, {others} FROM things, generate_series(100, {99 + copies}) i WHERE id = 1"
    tables.run(
        "INSERT INTO things (id, \"Part %s\") VALUES (3, 'nothing')", f"INSERT INTO things ({names}) {more}"
    )
    steps = [
        [],
        ["UPDATE things SET big = 7, doc = NULL WHERE id = 1", "DELETE FROM things WHERE id = 3"],
        ["UPDATE things SET id = 8 WHERE id = 2"],
        ["TRUNCATE things", f"INSERT INTO things ({names}) VALUES {ROWS}"],
    ]
    with streamlog.open(":memory:") as cluster:
        for statements in steps:
            tables.run("SELECT 1", *statements)
            copy(cluster, tables.url, "things", to="things")
            with connectors.Worker(cluster) as worker:
                worker.sink("to", connectors.sql(target.url), "things")
                worker.run(stop_at_end=True)
            assert rows(target) == rows(tables) != []
    target.connection.close()


def test_created_tables_have_keys_and_exact_numbers(server, tables: Tables) -> None:
    """Tables that share a topic are separated again."""
    target = Tables(server)
    tables.run(
        "CREATE TABLE a (x INT, y TEXT, n NUMERIC, PRIMARY KEY (x, y))",
        "CREATE TABLE b (id INT PRIMARY KEY, n NUMERIC)",
        "INSERT INTO a VALUES (1, 'u', 1.5), (2, 'v', 12345678901234567890.5)",
        "INSERT INTO b VALUES (1, 0.1)",
    )
    with streamlog.open(":memory:") as cluster:
        copy(cluster, tables.url, ["a", "b"], to="both")
        tables.run("DELETE FROM a WHERE x = 1", "TRUNCATE b")
        copy(cluster, tables.url, ["a", "b"], to="both")
        with connectors.Worker(cluster) as worker:
            worker.sink("to", connectors.sql(target.url), "both", max_poll_records=3)
            worker.run(stop_at_end=True)
    assert target.run("SELECT a::text FROM a") == [("(2,v,12345678901234567890.5)",)]
    assert target.run("SELECT * FROM b") == []
    target.connection.close()


def test_added_column_needs_auto_evolve(server, tables: Tables) -> None:
    """Without it, the sink stops with the statement to run."""
    target = Tables(server)
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")

    def export(auto_evolve: bool = False) -> None:
        copy(cluster, tables.url, "t")
        with connectors.Worker(cluster) as worker:
            worker.sink("to", connectors.sql(target.url, auto_evolve=auto_evolve), "t")
            worker.run(stop_at_end=True)

    with streamlog.open(":memory:") as cluster:
        export()
        tables.run('ALTER TABLE t ADD COLUMN "50 %" TEXT', "INSERT INTO t VALUES (2, 'x')")
        with pytest.raises(ConnectorError, match='ALTER TABLE t ADD COLUMN "50 %" TEXT'):
            export()
        export(auto_evolve=True)
    assert target.run("SELECT * FROM t ORDER BY id") == [(1, None), (2, "x")]
    target.connection.close()


def test_truncation_in_a_compacted_topic(server, tables: Tables) -> None:
    """A compacted topic requires a key on every record."""
    target = Tables(server)
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", config={"cleanup.policy": "compact"})
        copy(cluster, tables.url, "t")
        tables.run("TRUNCATE t", "INSERT INTO t VALUES (2)")
        copy(cluster, tables.url, "t")
        with connectors.Worker(cluster) as worker:
            worker.sink("to", connectors.sql(target.url), "t")
            worker.run(stop_at_end=True)
    assert target.run("SELECT id FROM t") == [(2,)]
    target.connection.close()
