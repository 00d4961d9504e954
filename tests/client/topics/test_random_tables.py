"""Compare `get`, `find`, `items`, `read` and SQL with a dict, after random changes to a table and its cluster."""

import os
import random
import traceback
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from uuid import UUID

import pytest

import streamlog
from streamlog.client.handles import OMITTED
from streamlog.sql.columns import table_copy
from tests.support.backend_kinds import committed
from tests.support.named_warnings import warnings_as_errors
from tests.support.sharing import open_guest

KEYS = {
    str: ["", "a", "b", "é", '"a"', "42", "042"],
    int: [-1, 0, 1, 2, 42, 2**40],
    UUID: [UUID(int=number << 100) for number in range(6)],
}
OPTIONS = {"cleanup_policy": "compact,delete", "min_cleanable_dirty_ratio": 0, "delete_retention_ms": 0}


@dataclass
class Row:
    version: int
    group: int


class Model:
    """A table, the dict that it must equal, and the changes that a test can make to both."""

    def __init__(self, kind, path, seed, resources):
        self.kind, self.path, self.resources, self.random = kind, path, resources, random.Random(seed)
        self.key_type = list(KEYS)[seed % len(KEYS)]
        self.keys, self.version = KEYS[self.key_type], 0
        self.owner = resources.enter_context(
            streamlog.open(path, shared=kind != "owner", sync="off", log_cleaner_backoff_ms="1d")
        )
        self.create()
        if kind == "kafka":
            pytest.importorskip("confluent_kafka")
            listener = resources.enter_context(self.owner.listen())
            self.reader = streamlog.connect(f"kafka://{listener.bootstrap_servers}")
        elif kind == "read-only":
            self.reader = streamlog.open(path, mode="r")
        else:
            self.reader = open_guest(path) if kind == "guest" else self.owner
        self.table = self.declare(resources.enter_context(self.reader))

    def declare(self, cluster, **options):
        return cluster.declare_topic("t", key=self.key_type, value=Row, table=True, **options)

    def create(self):
        self.written = self.declare(self.owner, partitions=2, **OPTIONS)
        self.rows, self.changes, self.has_moved_keys = {}, {}, False

    def change(self):
        """Return a key, a row or None, and a timestamp that identifies the change."""
        self.version += 1
        return (
            self.random.choice(self.keys),
            self.random.choice([None, *[Row(self.version, self.version % 3)] * 2]),
            self.version,
        )

    def apply(self, key, row, time):
        self.rows[key], self.changes[time] = row, (key, row)

    def write(self):
        key, row, time = self.change()
        self.written.write(row, key=key, timestamp=time)
        self.apply(key, row, time)

    def transact(self):
        changes = [self.change() for _ in range(3)]
        with self.owner.producer(transactional_id="p") as producer, suppress(InterruptedError):
            with producer.transaction():
                for key, row, time in changes:
                    producer.send(self.written, row, key=key, timestamp=time)
                producer.flush()
                self.check()
                if self.random.random() < 0.5:
                    raise InterruptedError
            for change in changes:
                self.apply(*change)

    def compact(self):
        """Delete a row that the reader has, and remove its tombstone before the reader looks again."""
        if not self.has_moved_keys:  # the row would return from its earlier partition, as it does on Kafka
            key, _, time = self.change()
            self.written.write(None, key=key, timestamp=time)
            self.apply(key, None, time)
            self.write()
            for _ in range(3):
                self.owner.clean()

    def truncate(self):
        if not self.has_moved_keys:
            partition = self.random.choice(self.written.partitions)
            end = self.random.randint(partition.log_start_offset, partition.high_watermark)
            for record in committed(self.owner, "t"):
                key, row = self.changes[record.timestamp]
                if record.partition == partition.number and record.offset < end and self.rows[key] == row:
                    self.rows[key] = None
            partition.delete_records(end)

    def add_partition(self):
        self.written.alter_config(delete_retention_ms="1d")
        self.written.add_partitions(len(self.written.partitions) + 1)
        self.has_moved_keys = True

    def recreate(self):
        self.written.delete()
        self.create()

    def take_over(self):
        if self.kind in ("guest", "read-only"):
            successor = self.resources.enter_context(open_guest(self.path))
            self.owner.close()
            self.owner, self.written = successor, self.declare(successor)
            self.write()

    def fork(self):
        if self.kind == "guest" and hasattr(os, "fork"):
            key, row, time = self.change()
            self.apply(key, row, time)
            if (child := os.fork()) == 0:
                try:
                    self.table.write(row, key=key, timestamp=time)
                    self.check()
                except BaseException:
                    traceback.print_exc()
                    os._exit(1)
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0

    def check(self):
        table, rows = self.table, {key: row for key, row in self.rows.items() if row}
        key, other = self.random.sample(self.keys, 2)
        assert (table.get(key), other in table, dict(table.items())) == (rows.get(key), other in rows, rows)
        for condition, keys in ("key = ?", [key]), ("key IN (?, ?)", [key, other]), ("TRUE", []):
            found = self.reader.sql(f"SELECT * FROM t WHERE {condition}", *keys)
            expected = [rows[one].version for one in keys or rows if one in rows]
            assert (sorted(row.version for row in found), found.warnings) == (sorted(expected), ())
        group = self.version % 3
        matches = {key: row for key, row in rows.items() if row.group == group}
        assert table.find(group=group) == [item for item in table.items() if item[0] in matches]
        found = self.reader.sql('SELECT version FROM t WHERE "group" = ?', group)
        assert sorted(row.version for row in found) == sorted(row.version for row in matches.values())
        times = sorted(record.timestamp for record in committed(self.owner, "t"))
        since, last = self.random.randint(0, self.version), self.random.randint(1, 5)
        for only in (OMITTED, key):
            changes = [self.changes[time] for time in times if time >= since]
            changes = [change for change in changes if only in (OMITTED, change[0])]
            records = sorted(table.read(key=only, since=since), key=lambda record: record.timestamp)
            assert [(record.key, record.value) for record in records] == changes
            assert list(table.read(key=only, since=since, last=last)) == records[-last:]


@pytest.mark.exclusive("it opens a shared directory itself")
@pytest.mark.parametrize(
    ("kind", "seed"),
    [
        pytest.param(kind, seed, marks=() if seed == number and kind != "kafka" else pytest.mark.long)
        for number, kind in enumerate(["owner", "guest", "read-only", "kafka"])
        for seed in range(3 if kind == "kafka" else 12)
    ],
)
@pytest.mark.parametrize("is_scanned", [False, True])
def test_table_equals_a_dict(kind, seed, is_scanned, tmp_path, monkeypatch):
    monkeypatch.setattr(table_copy, "FEW_FRACTION", 1)
    if is_scanned:
        monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", "0")
    with ExitStack() as resources, warnings_as_errors():
        model = Model(kind, tmp_path, seed, resources)
        steps = (
            [model.write] * 6
            + [model.transact, model.compact] * 2
            + [model.truncate, model.take_over, model.fork]
        )
        for turn in (model.add_partition, model.recreate, model.write):
            for step in [*model.random.sample(steps, len(steps)), turn]:
                step()
                if model.random.random() < 0.5:
                    model.check()
        model.check()
