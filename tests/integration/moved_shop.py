"""A shop with one program of each kind, whose outputs must not depend on whether it is moved between days."""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from copy import deepcopy
from pathlib import Path
from typing import Any

import streamlog
from streamlog import Cluster, Streams, connectors
from streamlog.streams import col

FORMATS = {"key_serializer": "str", "value_serializer": "json"}


def values(cluster: Cluster, topic: str) -> list[tuple[bytes | None, bytes | None]]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        return [(record.key, record.value) for record in consumer]


def send(cluster: Cluster, topic: str, numbers: range) -> None:
    """Send each number in its own transaction, so that the offsets of a copy differ."""
    cluster.create_topic(topic, partitions=2, exist_ok=True)
    with cluster.producer(transactional_id=topic) as producer:
        for number in numbers:
            with producer.transaction():
                producer.send(topic, b"%d" % number, b"ad"[number % 2 :][:1], partition=number % 2)


def finish_all_but(cluster: Cluster, name: str, kept: bytes, delay: Any = None) -> None:
    """Enqueue ten jobs, release one of them and accept the others."""
    send(cluster, name, range(10))
    with cluster.share_group(name, [name]).consumer() as consumer:
        seen = set()
        while len(seen) < 10:
            for job in consumer.poll(1):
                seen.add(job.value)
                if job.value == kept:
                    consumer.acknowledge(job, "release", delay=delay)
        consumer.commit()


def remaining_jobs(cluster: Cluster, name: str) -> list[Any]:
    jobs: list[Any] = []
    cluster.share_group(name, [name]).run(jobs.append, stop_at_end=True)
    return sorted(jobs, key=lambda job: job.value)


def predicted_mirror(source: Cluster | str, target: Cluster, **options: Any) -> Any:
    """Mirror after a dry run, which must create no topic and report the same. Return the report."""

    def summary(report: Any) -> object:
        topics = [(topic.name, topic.replicas, topic.left_out) for topic in report.topics]
        return topics, report.moved, report.left_behind, report.cautions

    before = target.topics
    plan = streamlog.mirror(source, target, dry_run=True, **options)
    assert target.topics == before
    report = streamlog.mirror(source, target, **options)
    assert summary(plan) == summary(report), (plan, report)
    return report


class Shop:
    """The programs, and their effects outside the cluster."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder, self.url, self.days = folder, str(folder / "data"), 0
        self.handled: Counter[tuple[str, bytes]] = Counter()
        with self.connected() as cluster:
            for topic in ("orders", "mails", "lines"):
                cluster.create_topic(topic, partitions=2)
            cluster.create_topic("customers", partitions=2, config={"cleanup.policy": "compact"})
            with cluster.producer(transactional_id="setup", **FORMATS) as producer:
                for number in range(10):
                    with producer.transaction():
                        producer.send("customers", {"level": number}, f"customer-{number % 5}")
            queue = cluster.share_group("postman", ["mails"], dead_letters="failed", delivery_count_limit=1)
            queue.schedule("mails", b"next week", delay="7d", id="reminder")
            queue.schedule("mails", b"report", every="30d", id="report")
            cluster.sql("CREATE STREAM orders (customer STRING KEY, item STRING, id INT)")
            cluster.sql(
                "CREATE TABLE per_item AS SELECT item, COUNT(*) AS n, SUM(id) AS ids FROM orders GROUP BY item"
            )
        self.receive()

    @contextmanager
    def connected(self) -> Iterator[Cluster]:
        with streamlog.connect(self.url, sync="off") as cluster:
            yield cluster

    def receive(self) -> None:
        """Add input, a third of it in aborted transactions."""
        with self.connected() as cluster, cluster.producer(transactional_id="till", **FORMATS) as producer:
            for number in range(12 * self.days, 12 * self.days + 12):
                with producer.transaction() as transaction:
                    producer.send(
                        "orders", {"id": number, "item": f"item-{number % 4}"}, f"customer-{number % 5}"
                    )
                    producer.send("mails", number, partition=number % 2)
                    producer.flush()
                    if number % 3 == 1:
                        transaction.abort()
        with (self.folder / "app.log").open("a") as log:
            log.write(f"day {self.days} begins\nday {self.days} ends\n")
        self.days += 1

    def work(self) -> None:
        """Run each program to the end of its input."""
        with self.connected() as cluster:
            cluster.consumer_group("billing", ["orders"]).run(
                self._handle, stop_at_end=True, isolation_level="read_committed"
            )
            cluster.share_group("postman", ["mails"]).run(self._handle, stop_at_end=True)
            with connectors.Worker(cluster) as worker:
                worker.source("log", connectors.files(self.folder / "app.log"), to="lines")
                worker.sink("export", connectors.file(self.folder / "orders.jsonl"), "orders")
                worker.run(stop_at_end=True)
            app = Streams(cluster, "enrich")
            customers = app.table("customers", key="str", value="json")
            orders = app.stream("orders", key="str", value="json").join(
                customers, lambda order, row: order | row
            )
            orders.to("enriched")
            orders.group_by(col.item).count().to("sold")
            app.run(stop_at_end=True)
            self.rows = sorted(map(tuple, cluster.sql("SELECT * FROM per_item")))

    def _handle(self, record: Any) -> None:
        self.handled[record.topic, record.value] += 1
        if record.topic == "mails" and int(record.value) % 12 == 5:
            raise ValueError("no such address")

    def stop_halfway(self) -> None:
        """Work, delete some of the processed input, and leave new input unprocessed."""
        self.work()
        with self.connected() as cluster:
            for partition in (*cluster.topic("orders"), *cluster.topic("mails")):
                partition.delete_records(partition.high_watermark // 2)
        self.receive()

    def finish(self) -> dict[str, object]:
        """Process the remaining input, and return all outputs."""
        self.work()
        with self.connected() as cluster:
            queue = cluster.share_group("postman")
            assert sum(map(json.loads, dict(values(cluster, "sold")).values())) == 8 * self.days
            return {
                **{
                    topic: sorted(value for _, value in values(cluster, topic))
                    for topic in ("lines", "enriched", "failed")
                },
                "handled": self.handled,
                "sold": dict(values(cluster, "sold")),
                "rows": self.rows,
                "exported": sorted((self.folder / "orders.jsonl").read_text().splitlines()),
                "scheduled": [(job.id, job.value, job.every) for job in queue.scheduled()],
                "resent": connectors.resend(cluster, "failed").topics,
            }


def check_move_there_and_back(folder: Path, url: str, mirror: Any) -> None:
    """Compare a shop that stays with one that rehearses, moves to `url`, and moves back to a new directory."""
    staying, moving = Shop(folder / "staying"), Shop(folder / "moving")
    for _ in range(3):
        staying.stop_halfway()
    home = moving.url
    for _ in ("rehearsal", "move"):
        moving.stop_halfway()
        mirror(home, url)
    moving.url = url
    moving.stop_halfway()
    mirror(home, url)  # by mistake, which must undo nothing
    returning = deepcopy(moving)
    mirror(url, back := str(folder / "back"))
    exported = {path: path.read_bytes() for path in moving.folder.glob("orders.jsonl*")}
    expected = staying.finish()
    assert moving.finish() == expected
    for path, content in exported.items():
        path.write_bytes(content)
    returning.url = back
    assert returning.finish() == expected
