"""Sinks deliver every record that is written after their topic was restored."""

import json
import random
import shutil
import sqlite3
from collections import Counter
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

import streamlog
from streamlog import connectors, pitfalls
from streamlog.connectors.running import sink_positions
from streamlog.errors import ConnectorError, TopicAuthorizationError
from streamlog.maintenance.restore import restore
from tests.connectors.http_server import serving

PARTITIONS = (0, 1)
WARNING = "[sink-topic-restored]"


class OwnSink:
    """A user's sink. It can fail just before or after one of its writes."""

    def __init__(self) -> None:
        self.stored, self.numbers = {}, []
        self.steps_left = -1

    def positions(self):
        return self.stored

    def write(self, records, positions) -> None:
        assert len(positions) <= len(PARTITIONS)
        self._step()
        self.numbers += [json.loads(record.value)["n"] for record in records]
        self.stored |= positions
        self._step()

    def _step(self) -> None:
        self.steps_left -= 1
        if self.steps_left == -1:
            raise RuntimeError("killed")


class Shop:
    """A directory whose topic is copied to a sink. Each record has a new number."""

    def __init__(self, folder: Path, kind: str = "own", has_topic: bool = True) -> None:
        self.folder, self.kind, self.data = folder, kind, folder / "data"
        self.own, self._numbers = OwnSink(), count()
        if has_topic:
            with self.open() as cluster:
                cluster.create_topic("t", partitions=len(PARTITIONS))

    def open(self):
        return streamlog.open(self.data, sync="off")

    def send(self, *counts: int) -> list[int]:
        """Send some records to each partition, and return their numbers."""
        sent = [
            (partition, next(self._numbers)) for partition in PARTITIONS for _ in range(counts[partition])
        ]
        with self.open() as cluster, cluster.producer(value_serializer="json") as producer:
            for partition, number in sent:
                producer.send("t", {"n": number}, partition=partition)
        return [number for _, number in sent]

    def copy(self, sink=None) -> None:
        with self.open() as cluster, connectors.Worker(cluster) as worker:
            worker.sink("s", sink or self.sink(), "t")
            worker.run(stop_at_end=True)

    def sink(self, **options):
        if self.kind == "sql":
            pytest.importorskip("sqlalchemy")
            return connectors.sql(f"sqlite:///{self.folder}/t.db", **options)
        if self.kind == "parquet":
            pytest.importorskip("pyarrow")
            return connectors.parquet(self.folder / "lake", **options)
        return connectors.file(self.folder / "t.jsonl", **options) if self.kind == "file" else self.own

    def delivered(self) -> list[int]:
        if self.kind == "sql":
            with closing(sqlite3.connect(self.folder / "t.db")) as database:
                return sorted(number for (number,) in database.execute("SELECT n FROM t"))
        if self.kind == "parquet":
            from pyarrow.parquet import read_table

            files = self.folder.glob("lake/*.parquet")
            return sorted(number for file in files for number in read_table(file)["n"].to_pylist())
        if self.kind == "file":
            return sorted(
                json.loads(line)["n"] for line in (self.folder / "t.jsonl").read_text().splitlines()
            )
        return sorted(self.own.numbers)

    def back_up(self, way: str, name: str = "copy") -> None:
        if way == "cp":
            shutil.copytree(self.data, self.folder / name)
        else:
            with self.open() as cluster:
                cluster.backup(self.folder / name)

    def restore(self, way: str, name: str = "copy") -> None:
        if way == "restore":
            restore(str(self.folder / name), str(self.data), force=True)
        else:
            shutil.rmtree(self.data)
            shutil.copytree(self.folder / name, self.data)

    def store_as_earlier_release(self, offset: int) -> None:
        with self.open() as cluster:
            topic_id = cluster.topic("t").topic_id
        self.own.stored = {f"s t-{partition} {topic_id}": offset for partition in PARTITIONS}


WAYS = ["restore", "backup moved into place", "cp"]


@pytest.mark.parametrize("kind", ["own", "sql", "file", "parquet"])
@pytest.mark.parametrize(("way", "counts"), [("restore", (1, 5)), ("cp", (3, 1)), ("cp", (5, 3))])
def test_each_record_is_delivered_once_whatever_the_new_length(tmp_path, caplog, kind, way, counts) -> None:
    shop = Shop(tmp_path, kind)
    sent = shop.send(2, 2)
    shop.copy()
    shop.back_up(way)
    sent += shop.send(3, 3)
    shop.copy()
    assert WARNING not in caplog.text
    shop.restore(way)
    sent += shop.send(*counts)
    shop.copy()
    assert shop.delivered() == sent
    assert "rewound t-0 from offset 5 to 2, t-1 from offset 5 to 2" in caplog.text and WARNING in caplog.text
    pitfalls.take()
    sent += shop.send(4, 4)
    shop.copy()
    assert (shop.delivered(), pitfalls.take()) == (sent, [])


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("has_run", [False, True])
def test_only_a_plain_copy_repeats_records_that_were_not_delivered_when_it_was_taken(
    tmp_path, way, has_run
) -> None:
    shop = Shop(tmp_path)
    sent = shop.send(1, 0)  # the sink has not stored a position for the other partition
    if has_run:
        shop.copy()
    waiting = shop.send(2, 2)
    shop.back_up(way)
    repeated = [] if way != "cp" else waiting if has_run else sent + waiting
    sent += waiting
    for _ in range(2):
        sent += shop.send(3, 3)
        shop.copy()
        shop.restore(way)
    sent += shop.send(4, 4)
    shop.copy()
    assert shop.delivered() == sorted(sent + 2 * repeated)


def test_sink_that_runs_before_any_new_record_skips_none_later(tmp_path) -> None:
    shop = Shop(tmp_path)
    shop.back_up("cp")
    sent = shop.send(3, 3)
    shop.copy()
    shop.restore("cp")
    shop.copy()
    sent += shop.send(4, 4)
    shop.copy()
    assert shop.delivered() == sent


def test_restore_that_loses_no_delivered_record_is_not_reported(tmp_path) -> None:
    shop = Shop(tmp_path)
    sent = shop.send(2, 2)
    shop.copy()
    sent += shop.send(2, 2)
    shop.back_up("restore")
    shop.send(2, 2)
    shop.restore("restore")
    sent += shop.send(3, 3)
    shop.copy()
    assert (shop.delivered(), pitfalls.take()) == (sent, [])


def test_newer_backup_after_an_older_one_delivers_the_records_in_between(tmp_path) -> None:
    shop = Shop(tmp_path)
    sent = shop.send(1, 1)
    shop.copy()
    shop.back_up("restore", "older")
    sent += shop.send(3, 3)
    shop.back_up("restore", "newer")
    shop.restore("restore", "older")
    sent += shop.send(5, 5)
    shop.copy()
    shop.restore("restore", "newer")
    shop.copy()
    assert shop.delivered() == sent


@pytest.mark.parametrize("way", ["restore", "cp"])
@pytest.mark.parametrize("steps", range(6))
def test_failure_around_any_write_after_a_restore_changes_nothing(tmp_path, way, steps) -> None:
    shop = Shop(tmp_path)
    sent = shop.send(2, 2)
    if way == "cp":
        shop.copy()
    shop.back_up(way)
    sent += shop.send(2, 2)
    shop.copy()
    shop.restore(way)
    sent += shop.send(4, 4)
    shop.own.steps_left = steps
    with pytest.raises(ConnectorError, match="killed"):
        shop.copy()
    shop.copy()
    assert shop.delivered() == sent


@pytest.mark.parametrize("may_register", [True, False])
def test_deleted_group_and_missing_commit_are_no_restore(tmp_path, monkeypatch, may_register) -> None:
    def reject(cluster, values) -> None:
        raise TopicAuthorizationError("not allowed")

    if not may_register:
        monkeypatch.setattr(sink_positions, "write_values", reject)
    shop = Shop(tmp_path)
    sent = shop.send(2, 2)
    shop.own.steps_left = 1
    with pytest.raises(ConnectorError, match="killed"):
        shop.copy()
    shop.copy()
    with shop.open() as cluster:
        cluster.consumer_group("connect-s").delete()
    sent += shop.send(2, 2)
    shop.copy()
    assert (shop.delivered(), pitfalls.take()) == (sent, [])


def test_position_of_an_earlier_release_keeps_its_key_and_is_protected_from_then_on(tmp_path) -> None:
    shop = Shop(tmp_path)
    shop.send(2, 2)
    shop.store_as_earlier_release(2)
    keys = set(shop.own.stored)
    shop.copy()
    shop.back_up("cp")
    sent = shop.send(2, 2)
    shop.copy()
    assert (shop.delivered(), shop.own.stored, pitfalls.take()) == (sent, dict.fromkeys(keys, 4), [])
    shop.restore("cp")
    sent += shop.send(3, 3)
    shop.copy()
    assert shop.delivered() == sent


def test_position_of_an_earlier_release_is_rewound_by_restore(tmp_path) -> None:
    shop = Shop(tmp_path)
    shop.send(2, 2)
    shop.back_up("cp")
    shop.store_as_earlier_release(4)
    shop.restore("restore")
    sent = shop.send(1, 3)
    shop.copy()
    assert shop.delivered() == sent


def test_reset_after_a_restore_applies(tmp_path) -> None:
    shop = Shop(tmp_path)
    first = shop.send(1, 1)
    shop.back_up("restore")
    lost = shop.send(2, 2)
    shop.copy()
    shop.restore("restore")
    new = shop.send(3, 3)
    with shop.open() as cluster:
        cluster.consumer_group("connect-s", ["t"]).reset_offsets("earliest")
    shop.copy()
    shop.copy()
    assert shop.delivered() == sorted(2 * first + lost + new)


@pytest.mark.parametrize("kind", ["search", "webhook"])
def test_ids_that_are_derived_from_offsets_are_not_reused(tmp_path, kind) -> None:
    pytest.importorskip("urllib3")
    shop = Shop(tmp_path)
    with serving(lambda request: (200, {}, b'{"errors":false,"items":[]}')) as server:
        sink = connectors.search(f"{server.url}/t") if kind == "search" else connectors.webhook(server.url)
        sent = shop.send(2, 2)
        shop.back_up("restore")
        for _ in range(3):
            sent += shop.send(2, 2)
            shop.copy(sink)
            shop.restore("restore")
    numbers = {}
    for request in server.requests:  # the server keeps the first record with each ID
        lines = [json.loads(line) for line in request.body.splitlines()]
        if kind == "webhook":
            numbers.setdefault(request.headers["idempotency-key"], lines[0]["n"])
        for action, document in zip(lines[::2], lines[1::2], strict=False):
            numbers.setdefault(action["create"]["_id"], document["n"])
    assert sorted(numbers.values()) == sent


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))])
def test_random_backups_restores_and_failures_skip_no_record(tmp_path, way, seed) -> None:
    shop, rng = Shop(tmp_path), random.Random(seed)
    in_topic, backups, has_restored = [], {}, False
    for step in range(30):
        action = rng.choice(["send", "send", "copy", "copy", "fail", "back up", "restore"])
        if action == "send":
            in_topic = in_topic + shop.send(rng.randrange(4), rng.randrange(4))
        elif action == "back up":
            shop.back_up(way, str(step))
            backups[str(step)] = in_topic
        elif action == "restore" and backups:
            name = rng.choice(sorted(backups))
            shop.restore(way, name)
            in_topic, has_restored = backups[name], True
        elif action != "restore":
            shop.own.steps_left = rng.randrange(4) if action == "fail" else -1
            try:
                shop.copy()
            except ConnectorError:
                assert action == "fail"
                continue
            counts = Counter(shop.delivered())
            assert counts.keys() >= set(in_topic)
            assert has_restored or set(counts.values()) <= {1}


def test_vacuum_between_a_restore_and_the_next_run_repeats_nothing(tmp_path) -> None:
    shop = Shop(tmp_path)
    sent = shop.send(2, 2)
    shop.back_up("restore")
    sent += shop.send(2, 2)
    shop.copy()
    shop.restore("restore")
    sent += shop.send(3, 3)
    streamlog.vacuum(shop.data)
    shop.copy()
    assert shop.delivered() == sent


@pytest.mark.parametrize("way", ["restore", "cp"])
def test_sink_on_a_kafka_url_skips_no_record(tmp_path, way) -> None:
    pytest.importorskip("confluent_kafka")
    shop = Shop(tmp_path)

    def copy() -> None:
        with (
            shop.open() as cluster,
            cluster.listen(port=0) as listener,
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as remote,
            connectors.Worker(remote) as worker,
        ):
            worker.sink("s", shop.own, "t")
            worker.run(stop_at_end=True)

    sent = shop.send(2, 0)
    copy()
    shop.back_up(way)
    sent += shop.send(2, 2)
    copy()
    shop.restore(way)
    sent += shop.send(3, 2)
    copy()
    assert shop.delivered() == sent


@pytest.mark.parametrize("appends", [False, True])
@pytest.mark.parametrize("kind", ["sql", "file", "parquet"])
def test_sink_of_a_restored_table_stops_until_one_of_its_remedies_is_followed(
    tmp_path, kind, appends
) -> None:
    def write(**rows: int | None) -> None:
        with shop.open() as cluster:
            table = cluster.declare_topic("t", key=str, value="json", table=True, partitions=2)
            for key, number in rows.items():
                table.write(number and {"n": number}, key=key)

    shop = Shop(tmp_path, kind, has_topic=False)
    write(tea=1, jam=2)
    shop.copy()
    shop.back_up("restore")
    write(tea=3, jam=None, rye=4)
    shop.copy()
    shop.restore("restore")
    write(oat=5)
    for _ in range(2):
        with pytest.raises(ConnectorError, match=r"was restored.*drop the table.*--append"):
            shop.copy()
        assert shop.delivered() == [3, 4]
    if kind == "sql" and not appends:
        with closing(sqlite3.connect(tmp_path / "t.db")) as database:
            database.execute("DROP TABLE t")
    elif not appends:
        (tmp_path / "t.jsonl").unlink() if kind == "file" else shutil.rmtree(tmp_path / "lake")
    shop.copy(shop.sink(append=appends))
    assert shop.delivered() == ([3, 4, 5] if appends else [1, 2, 5])
