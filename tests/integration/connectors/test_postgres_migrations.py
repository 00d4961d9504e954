"""After any migration, the topic, SQL and a sink equal the captured table, or the source has stopped."""

import json
import re
import sqlite3
from contextlib import closing, nullcontext, suppress

import pytest

from streamlog import connectors
from streamlog.connectors.databases import postgres_snapshot, postgres_source, topic_rows
from streamlog.connectors.running.source_part import SourcePart
from streamlog.errors import ConnectorError
from tests.connectors.conftest import cluster
from tests.connectors.importing import copy
from tests.integration.connectors.postgres_database import Tables, server, tables
from tests.support.waiting import until

__all__ = ["cluster", "server", "tables"]

COLUMNS = "id INT, a TEXT, n INT, m mood, at TIMESTAMP"
ROWS = "INSERT INTO t SELECT i, 'x' || i, i, 'good' FROM generate_series(1, 5) i"
WRITE = "UPDATE t SET n = n + 1 WHERE id = 2"
ALTER = "ALTER TABLE t "
REREAD = {
    "renamed": [ALTER + "RENAME a TO b"],
    "swapped": [f"{ALTER}RENAME a TO z; {ALTER}RENAME m TO a; {ALTER}RENAME z TO m"],
    "renamed and back": [ALTER + "RENAME a TO b", WRITE, ALTER + "RENAME b TO a"],
    "added, filled and renamed": [ALTER + "ADD b INT", "UPDATE t SET b = 1", ALTER + "RENAME b TO c"],
    "rewritten": [ALTER + "ALTER n TYPE BIGINT USING n * 100"],
    "rewritten to the same type": [ALTER + "ALTER n TYPE INT USING -n", ALTER + "ALTER n SET NOT NULL"],
    "rewritten and vacuumed": [ALTER + "ALTER a TYPE TEXT USING upper(a)", "VACUUM FULL t"],
    "key rewritten": [ALTER + "ALTER id TYPE BIGINT USING id * 2"],
    "added again": [ALTER + "DROP a, ADD a TEXT"],
    "added again later": [ALTER + "DROP a", WRITE, None, ALTER + "ADD a TEXT"],
    "added twice": [ALTER + "ADD b INT", "UPDATE t SET b = 1", ALTER + "DROP b", ALTER + "ADD b INT"],
    "constant default": [ALTER + "ADD b INT DEFAULT 7"],
    "constant default and vacuumed": [ALTER + "ADD b INT DEFAULT 7", "VACUUM FULL t"],
    "volatile default": [ALTER + "ADD b INT DEFAULT random() * 1000"],
    "identity": [ALTER + "ADD b INT GENERATED ALWAYS AS IDENTITY"],
    "enum label": ["ALTER TYPE mood RENAME VALUE 'good' TO 'fine'"],
}
"""The statements of each migration. None is a run of the connector."""
NOT_REREAD = {
    "added": [ALTER + "ADD b INT, ADD c TEXT", ALTER + "ALTER b SET DEFAULT 7"],
    "dropped": [ALTER + "DROP a"],
    "constraints": [ALTER + "ALTER n SET NOT NULL, ADD UNIQUE (a), ALTER a TYPE VARCHAR"],
    "vacuumed": ["VACUUM FULL t"],
    "new enum label": ["ALTER TYPE mood ADD VALUE 'other'"],
}
TRUNCATIONS = {
    "truncated": ["TRUNCATE t"],
    "refilled": [
        f"INSERT INTO t (id, n) VALUES (7, 7); TRUNCATE t; {ROWS} WHERE i > 3; TRUNCATE t; {ROWS} WHERE i < 3"
    ],
}
MIGRATIONS = REREAD | NOT_REREAD | TRUNCATIONS
NEW_PARTITION = ["CREATE TABLE p3 PARTITION OF t DEFAULT", "INSERT INTO t (id) VALUES (200)"]
PARTITIONS = {
    "attached": [
        "CREATE TABLE p3 (LIKE t); INSERT INTO p3 (id) VALUES (200); " + ALTER + "ATTACH PARTITION p3 DEFAULT"
    ],
    "filled in a savepoint": [
        "BEGIN; CREATE TABLE p3 (LIKE t); SAVEPOINT s; INSERT INTO p3 (id) VALUES (200); RELEASE s; "
        f"{ALTER}ATTACH PARTITION p3 DEFAULT; COMMIT"
    ],
    "loaded twice": [*NEW_PARTITION, "TRUNCATE p3", "INSERT INTO t (id) VALUES (201)"],
    "added and dropped": [*NEW_PARTITION, "DROP TABLE p3"],
    "detached": [ALTER + "DETACH PARTITION p1"],
    "detached for a while": [
        ALTER + "DETACH PARTITION p1",
        "DELETE FROM p1 WHERE id = 1",
        ALTER + "ATTACH PARTITION p1 FOR VALUES FROM (0) TO (3)",
    ],
    "dropped": ["DROP TABLE p1"],
    "truncated": ["TRUNCATE p1"],
    "rewritten": REREAD["rewritten"],
}
PARTITIONED = """PARTITION BY RANGE (id);
CREATE TABLE p1 PARTITION OF t FOR VALUES FROM (0) TO (3); CREATE TABLE p2 PARTITION OF t FOR VALUES FROM (3) TO (100)
"""


class Capture:
    """The table `t`, its topic with two partitions, and a SQLite copy."""

    def __init__(self, cluster, tables: Tables, path) -> None:
        self.cluster, self.tables, self.path = cluster, tables, path
        self.options = {}
        self.topic = "t"

    def create(self, key: str = ", PRIMARY KEY (id)", more: str = "") -> None:
        self.tables.run("CREATE TYPE mood AS ENUM ('good')", f"CREATE TABLE t ({COLUMNS}{key}) {more}", ROWS)
        if not key:
            self.tables.run(ALTER + "REPLICA IDENTITY FULL")

    def start(self, worker, name: str = "capture") -> None:
        self.cluster.create_topic(self.topic, partitions=2, exist_ok=True)
        worker.source(name, connectors.postgres(self.tables.url, "t", **self.options), to=self.topic)

    def run(self, name: str = "capture") -> int:
        with connectors.Worker(self.cluster) as worker:
            self.start(worker, name)
            worker.run(stop_at_end=True)
            return worker.copied

    def migrate(self, statements: list, is_running: bool = False) -> int:
        """Run statements and the source, and return the number of records that it has written meanwhile."""
        if not is_running:
            return sum(self._step(statement) for statement in [*statements, None])
        with connectors.Worker(self.cluster) as worker:
            self.start(worker)
            until(
                lambda: self.tables.run(
                    "SELECT 1 FROM pg_replication_slots WHERE active AND database = current_database()"
                )
            )
            self.tables.run(*filter(None, statements))
            worker.run(stop_at_end=True)
            return worker.copied

    def _step(self, statement: str | None) -> int:
        if statement is None:
            return self.run()
        self.tables.run(statement)
        return 0

    def assert_equal(self, has_sink: bool = True) -> None:
        expected = [row for (row,) in self.tables.run("SELECT to_json(t) FROM t ORDER BY id")]
        names = [column.name for column in self.tables.connection.execute("SELECT * FROM t").description]
        expected = [tuple(row.values()) for row in expected]
        latest = {record.key: record.value for record in self.cluster.topic(self.topic).read()}
        assert sorted(tuple(map(json.loads(row).get, names)) for row in latest.values() if row) == expected
        query = f"SELECT {', '.join(names)} FROM {self.topic} ORDER BY id"
        assert list(map(tuple, self.cluster.sql(query))) == expected
        if has_sink:
            with connectors.Worker(self.cluster) as worker:
                worker.sink("copy", connectors.sql(f"sqlite:///{self.path}", auto_evolve=True), self.topic)
                worker.run(stop_at_end=True)
            with closing(sqlite3.connect(self.path)) as database:
                assert database.execute(query).fetchall() == expected


@pytest.fixture
def capture(cluster, tables: Tables, tmp_path):
    yield Capture(cluster, tables, tmp_path / "copy.db")
    with suppress(Exception):  # the server has a limited number of slots
        tables.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active")


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("migration", MIGRATIONS)
def test_copies_follow_a_migration(capture, migration, is_running) -> None:
    capture.create()
    capture.run()
    capture.assert_equal()
    count = capture.migrate([WRITE, *MIGRATIONS[migration]], is_running)
    capture.assert_equal()
    assert count == 1 or migration not in NOT_REREAD
    assert capture.migrate(["INSERT INTO t (id, n) VALUES (50, 0)"]) == 1


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("migration", PARTITIONS)
def test_copies_follow_the_partitions(capture, migration, is_running) -> None:
    capture.create(more=PARTITIONED)
    capture.run()
    capture.migrate(PARTITIONS[migration], is_running)
    capture.assert_equal()


@pytest.mark.parametrize(
    ("statements", "count"),
    [(NEW_PARTITION, 1), (PARTITIONS["attached"], 1), (["VACUUM FULL p1"], 2), (["DROP TABLE p1"], 2)],
)
def test_other_partitions_are_not_read_again(capture, statements, count) -> None:
    capture.create(more=PARTITIONED)
    capture.run()
    assert capture.migrate(statements) == count


@pytest.mark.parametrize("key", [", PRIMARY KEY (id)", ""])
def test_capture_of_only_inserts_repeats_no_row(capture, key) -> None:
    capture.create(key, PARTITIONED)
    capture.options = {"publication": "p"}
    options = "publish = 'insert', publish_via_partition_root = true"
    capture.migrate([f"CREATE PUBLICATION p FOR TABLE t WITH ({options})"])
    assert capture.migrate([*NEW_PARTITION, ALTER + "ADD b INT", "VACUUM FULL p1"]) == 1
    attach = f"CREATE TABLE p4 (LIKE t); {ALTER}ATTACH PARTITION p4 FOR VALUES FROM (300) TO (400)"
    assert capture.migrate([attach, "INSERT INTO t (id) VALUES (300)", "VACUUM FULL t"]) == 1


@pytest.mark.parametrize(
    "migration",
    [
        ALTER + "DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, a)",
        f"{ALTER}RENAME id TO z; {ALTER}ADD id SERIAL",
    ],
)
def test_rows_get_their_new_keys(capture, migration) -> None:
    capture.create()
    capture.run()
    capture.migrate([migration, WRITE])
    capture.assert_equal(has_sink=False)


def test_type_that_changes_without_a_rewrite(capture) -> None:
    capture.create()
    capture.migrate(["UPDATE t SET at = '2026-01-05 10:00'"])
    capture.migrate(["SET timezone = 'UTC'", ALTER + "ALTER at TYPE TIMESTAMPTZ"])
    latest = {record.key: json.loads(record.value)["at"] for record in capture.cluster.topic("t").read()}
    assert set(latest.values()) == {"2026-01-05T10:00:00Z"}


def test_running_source_notices_a_migration_without_later_changes(capture, monkeypatch) -> None:
    monkeypatch.setattr(postgres_source, "RECHECK_MS", 0)
    capture.create()
    with connectors.Worker(capture.cluster) as worker:
        capture.start(worker)
        until(lambda: worker.copied == 5)
        capture.tables.run(*REREAD["rewritten"])
        until(lambda: worker.copied == 10)
    capture.assert_equal()


def test_changes_before_and_after_the_snapshot_arrive_once_and_in_order(capture, monkeypatch) -> None:
    def create_slot(log, slot):
        capture.tables.run(WRITE)
        created = original(log, slot)
        capture.tables.run(WRITE)
        return created

    capture.create()
    capture.run()
    original = postgres_source.ChangeLog.create_slot
    monkeypatch.setattr(postgres_source.ChangeLog, "create_slot", create_slot)
    capture.migrate([WRITE, *REREAD["renamed"]])
    rows = [json.loads(record.value) for record in capture.cluster.topic("t").read(key=b'{"id":2}')]
    assert [row["n"] for row in rows] == [2, 3, 4, 4, 5]


@pytest.mark.parametrize("second", ["renamed", "key rewritten"])
def test_second_migration_just_after_the_snapshot(capture, monkeypatch, second) -> None:
    def import_snapshot(*arguments):
        original(*arguments)
        while pending:
            capture.tables.run(pending.pop())

    capture.create()
    capture.run()
    pending, original = [*REREAD[second]], postgres_source._import_snapshot
    monkeypatch.setattr(postgres_source, "_import_snapshot", import_snapshot)
    capture.migrate(REREAD["enum label"])
    capture.assert_equal()


@pytest.mark.parametrize("migration", ["key rewritten", "refilled", "reset"])
def test_source_that_is_killed_after_each_batch(capture, monkeypatch, migration) -> None:
    def write_once(part, records, position):
        write(part, records, position)
        if records:
            raise ConnectorError("killed")

    capture.create()
    capture.run()
    if migration == "reset":
        capture.cluster.connectors.reset("capture", url=capture.tables.url)
    capture.tables.run(*MIGRATIONS.get(migration, ["DELETE FROM t WHERE id > 2"]))
    write = SourcePart.write
    monkeypatch.setattr(SourcePart, "write", write_once)
    monkeypatch.setattr(topic_rows, "DELETIONS_MAX", 2)
    monkeypatch.setattr(postgres_snapshot, "ROWS_MAX", 2)
    for _ in range(15):
        with suppress(ConnectorError):
            capture.run()
            break
    assert capture.run() == 0
    capture.assert_equal()


def test_new_snapshot_first_deletes_only_the_missing_rows_of_its_table(capture) -> None:
    capture.create()
    capture.run()
    capture.cluster.topic("t").write(b"{}", key=b'{"id":77}')
    capture.cluster.connectors.reset("capture", url=capture.tables.url)
    assert capture.migrate(["DELETE FROM t WHERE id < 4"]) == 5
    for partition in capture.cluster.topic("t"):
        operations = b"".join(dict(record.headers).get("__op", b"") for record in partition.read())
        assert re.fullmatch(b"r*d*u*", operations)
    deleted = [record.key for record in capture.cluster.topic("t").read() if record.value is None]
    assert sorted(deleted) == [b'{"id":1}', b'{"id":2}', b'{"id":3}']


def test_rows_of_another_database_are_never_deleted(server, capture, tmp_path) -> None:
    shard = Capture(capture.cluster, Tables(server), tmp_path)
    with shard.tables.connection:
        for one in capture, shard:
            one.create()
        shard.tables.run("UPDATE t SET id = id + 10")
        assert [capture.run(), shard.run("shard")] == [5, 5]
        assert capture.migrate(REREAD["renamed"]) == 5
        with pytest.raises(
            ConnectorError, match=r"distinguished from those of connector 'shard'; .* new topic"
        ):
            capture.migrate(["TRUNCATE t", ROWS])
    assert all(record.value for record in capture.cluster.topic("t").read())
    capture.topic = "fresh"
    capture.run()
    capture.assert_equal()


@pytest.mark.parametrize(
    ("change", "visible"),
    [
        (["SET TABLE t WHERE (id > 3)"], "id > 3"),
        (["SET TABLE t"], "true"),
        (["DROP TABLE t", "DELETE FROM t WHERE id = 2", "ADD TABLE t WHERE (id < 4)"], "id < 4"),
    ],
)
def test_copies_follow_the_publication(capture, change, visible) -> None:
    capture.tables.require_version(15)
    capture.create()
    capture.options = {"publication": "p"}
    capture.migrate(["CREATE PUBLICATION p FOR TABLE t WHERE (id < 4)"])
    capture.migrate([one if "DELETE" in one else f"ALTER PUBLICATION p {one}" for one in change])
    capture.tables.run(f"DELETE FROM t WHERE NOT {visible}")
    capture.assert_equal()


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("DROP TABLE t", "there is no table 't'"),
        (ALTER + "RENAME TO z", "there is no table 't'"),
        (
            "CREATE TABLE z (LIKE t INCLUDING ALL); DROP TABLE t; ALTER TABLE z RENAME TO t",
            "Changes are lost",
        ),
        (ALTER + "DROP CONSTRAINT t_pkey", "lost its primary key"),
        ("CREATE TABLE child () INHERITS (t)", "child, which inherit from it"),
    ],
)
def test_source_stops_for_a_change_that_it_cannot_follow(capture, statement, message, is_running) -> None:
    capture.create()
    capture.run()
    with pytest.raises(ConnectorError, match=message):
        capture.migrate([statement], is_running)


def test_new_child_table_is_listed(capture) -> None:
    capture.create()
    capture.run()
    with pytest.raises(ConnectorError, match="list them too"):
        capture.migrate(
            ["CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t)", "INSERT INTO child VALUES (9)", WRITE]
        )
    assert (
        copy(capture.cluster, connectors.postgres(capture.tables.url, ["t", "child"]), name="capture").copied
        == 2
    )


def test_lost_key_is_restored(capture) -> None:
    capture.create()
    capture.run()
    with pytest.raises(ConnectorError, match="Restore it and reset the connector"):
        capture.migrate([ALTER + "DROP CONSTRAINT t_pkey", "INSERT INTO t (id) VALUES (9)"])
    capture.tables.run("DELETE FROM t WHERE id = 1", ALTER + "ADD PRIMARY KEY (id)")
    capture.cluster.connectors.reset("capture", url=capture.tables.url)
    capture.run()
    capture.assert_equal()


@pytest.mark.parametrize(
    "migration",
    [
        [WRITE, "SELECT pg_stat_reset()"],
        ["DELETE FROM t WHERE id = 1"],
        [ALTER + "REPLICA IDENTITY DEFAULT"],
        *map(REREAD.get, ["renamed", "rewritten", "constant default and vacuumed"]),
    ],
)
def test_table_without_a_key_is_captured_only_while_it_gets_inserts(capture, migration) -> None:
    capture.create(key="")
    capture.run()
    assert capture.migrate([ALTER + "ADD c INT DEFAULT 7", "INSERT INTO t (id) VALUES (8)"]) == 1
    assert capture.migrate([f"BEGIN; {WRITE}; ROLLBACK", ALTER + "ADD d INT", "VACUUM FULL t"]) == 0
    for statements in ([*migration, "INSERT INTO t (id) VALUES (9)"], []):
        with pytest.raises(ConnectorError, match="primary key") as error:
            capture.migrate(statements)
    assert capture.migrate([str(error.value).partition("inserts, run ")[2]]) == 1


@pytest.mark.parametrize("step", [r"\(run (.*?)\)", "inserts, run (.*)"])
def test_table_without_an_identity_that_an_earlier_release_began(capture, step) -> None:
    capture.create(key="")
    with connectors.Worker(capture.cluster) as worker:
        capture.start(worker)
        worker.run(stop_at_end=True)
        position = dict(worker.offsets("capture"))
        del position["last"]
        position["layouts"] = [{**position["layouts"][0], "operations": ["insert", "truncate"], "writes": {}}]
        worker.alter_offsets("capture", position)
    slot = position["slot"]
    capture.tables.run(
        f"ALTER PUBLICATION {slot} DROP TABLE t; ALTER PUBLICATION {slot}_new_rows ADD TABLE t"
    )
    with pytest.raises(ConnectorError, match="no primary key") as error:
        capture.migrate([ALTER + "REPLICA IDENTITY DEFAULT", "INSERT INTO t (id) VALUES (9)"])
    assert capture.migrate([re.search(step, str(error.value))[1]]) == 1
    with nullcontext() if "inserts" in step else pytest.raises(ConnectorError, match="has had updates"):
        assert capture.migrate([WRITE]) == 0


def test_table_that_regains_its_identity_is_read_again(capture) -> None:
    capture.create()
    capture.run()
    with pytest.raises(ConnectorError, match="REPLICA IDENTITY NOTHING"):
        capture.migrate([ALTER + "REPLICA IDENTITY NOTHING"])
    capture.migrate([WRITE, "DELETE FROM t WHERE id = 1", ALTER + "REPLICA IDENTITY DEFAULT"])
    assert capture.migrate([WRITE]) == 1
    capture.assert_equal()


@pytest.mark.parametrize("is_reset", [False, True])
def test_rows_without_keys_cannot_be_replaced(capture, is_reset) -> None:
    capture.create(key="")
    capture.run()
    if is_reset:
        capture.cluster.connectors.reset("capture", url=capture.tables.url)
    with pytest.raises(ConnectorError, match=r"they have no keys; .* new topic"):
        capture.migrate([] if is_reset else ["TRUNCATE t"])
    assert bool(capture.tables.replication_objects()) != is_reset


@pytest.mark.parametrize("migration", ["none", "rewritten", "truncation record"])
def test_position_of_an_earlier_release(capture, migration) -> None:
    capture.create()
    with connectors.Worker(capture.cluster) as worker:
        capture.start(worker)
        worker.run(stop_at_end=True)
        position = dict(worker.offsets("capture"))
        del position["checked"], position["memberships"]
        position["layouts"] = [{name: position["layouts"][0][name] for name in ("columns", "file")}]
        worker.alter_offsets("capture", position)
    if migration == "truncation record":
        headers = {"__schema": b"public", "__table": b"t"}
        with capture.cluster.producer() as producer:
            producer.send("t", b'{"id":77}', key=b'{"id":77}', headers={"__op": b"c", **headers})
            producer.send("t", None, key=b"{}", headers={"__op": b"t", **headers})
    assert capture.migrate(REREAD.get(migration, [])) == {"none": 0, "rewritten": 5}.get(migration, 6)
    capture.assert_equal(has_sink=False)
