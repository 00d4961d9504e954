"""After any sequence of operations, a queue's status, lists, metrics, commands and console equal a model."""

import json
import random
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

import pytest

import streamlog
from streamlog.cli import main
from streamlog.client.cluster import queue_reports
from streamlog.testing import MovingClock
from tests.support.backend_kinds import cluster_of_kind

HOUR = 3_600
STATES = ("waiting", "running", "delayed", "failed")


@dataclass
class Entry:
    """A job of the model. Times are in hours."""

    state: str
    due: int
    attempts: int = 0
    is_scheduled: bool = False


class Queue:
    """A queue with its model. A second queue reads the same topic, and its retries must not count."""

    def __init__(self, cluster, clock, rng):
        self.cluster, self.clock, self.rng = cluster, clock, rng
        self.tasks = cluster.declare_topic("tasks", value=int, partitions=2)
        options = {"dead_letters": "dead", "record_lock_duration_ms": 2**31 - 1, "delivery_count_limit": 99}
        self.jobs = cluster.share_group("work", [self.tasks], **options)
        self.other = cluster.share_group("audit", [self.tasks], **options)
        self.model = {}
        self.numbers = count()
        self.now = self.dead = 0
        self.consumer = None
        self.held = []

    def values(self, *states):
        return sorted(value for value, entry in self.model.items() if entry.state in states)

    def some(self, *states):
        return {value for value in self.values(*states) if self.rng.random() < 0.4}

    def listed(self, state):
        return list(self.jobs.failed() if state == "failed" else self.jobs.jobs(state))

    def write(self):
        self.tasks.write(value := next(self.numbers), partition=self.rng.randrange(2))
        self.model[value] = Entry("waiting", self.now)

    def write_in_transaction(self):
        values = [next(self.numbers) for _ in range(3)]
        with self.cluster.producer(transactional_id="web") as producer, suppress(InterruptedError):
            with producer.transaction():
                for value in values:
                    producer.send(self.tasks, value, partition=self.rng.randrange(2))
                producer.flush()
                if self.rng.random() < 0.3:
                    raise InterruptedError
            self.model |= {value: Entry("waiting", self.now) for value in values}

    def schedule(self):
        self.jobs.schedule(self.tasks, value := next(self.numbers), delay="999d")
        self.model[value] = Entry("delayed", 999 * 24, is_scheduled=True)

    def take(self):
        if self.consumer is None:
            self.consumer = self.jobs.consumer(acknowledgement_mode="explicit")
            self.held = list(self.consumer.poll(0, self.rng.randint(1, 4)))
            for job in self.held:
                assert self.model[job.value].state == "waiting"
                self.model[job.value].state = "running"
                self.model[job.value].attempts += 1

    def finish(self):
        for job in self.held:
            entry = self.model[job.value]
            outcome = self.rng.choice(["accept", "reject", "reject", "release", "release"])
            hours = self.rng.choice([0, 2]) if outcome == "release" else 0
            self.consumer.acknowledge(job, outcome, delay=hours * HOUR or None)
            entry.state = {"accept": "done", "reject": "failed"}.get(
                outcome, "delayed" if hours else "waiting"
            )
            entry.due = self.now + hours
            self.dead += outcome == "reject"
        if self.consumer is not None:
            self.consumer.close()
        self.consumer, self.held = None, []

    def advance(self):
        self.clock.advance(HOUR)
        self.now += 1
        for entry in self.model.values():
            if entry.state == "delayed" and entry.due <= self.now:
                entry.state = "waiting"

    def retry(self):
        chosen = self.some("failed")
        assert self.jobs.retry_failed(job.name for job in self.jobs.failed() if job.value in chosen) == len(
            chosen
        )
        self.model |= {value: Entry("waiting", self.now) for value in chosen}

    def retry_in_other_queue(self):
        with self.other.consumer() as consumer:
            consumer.acknowledge(consumer.poll(0, 2), "reject")
        self.other.retry_failed()

    def discard(self):
        states = "waiting", "delayed", "failed"
        chosen = self.some(*states)
        names = [job.name for state in states for job in self.listed(state) if job.value in chosen]
        assert self.jobs.purge(jobs=names) == len(chosen)
        for value in chosen:
            del self.model[value]

    def purge(self):
        values = [value for value in self.values("waiting", "delayed") if not self.model[value].is_scheduled]
        assert self.jobs.purge() == len(values)
        for value in values:
            del self.model[value]

    def delete_records(self):
        partition = self.tasks[self.rng.randrange(2)]
        deleted = [record.value for record in self.tasks.read() if record.partition == partition.number]
        partition.delete_records(partition.high_watermark)
        for value in set(deleted).intersection(self.values("waiting", "delayed")):
            del self.model[value]

    def counts(self):
        return {state: len(self.values(state)) for state in STATES} | {"dead": self.dead}

    def check(self):
        for state in STATES:
            expected = [(value, self.model[value].attempts) for value in self.values(state)]
            assert sorted((job.value, job.attempts) for job in self.listed(state)) == expected, state
        status = self.jobs.status()
        metrics = self.cluster.metrics()["kafka.coordinator.group:type=Queue,group=work"]
        assert {name: getattr(status, name) for name in self.counts()} == self.counts()
        assert self.counts().items() <= metrics.items()
        wait = max((self.now - self.model[value].due for value in self.values("waiting")), default=None)
        assert wait == (None if status.oldest_wait is None else round(status.oldest_wait / HOUR))


STEPS = [
    *["write", "write_in_transaction", "take", "finish"] * 3,
    *["advance", "retry"] * 2,
    *["schedule", "retry_in_other_queue", "discard"],
]


@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))]
)
@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_figures_equal_a_model(kind, seed, tmp_path, monkeypatch):
    monkeypatch.setattr(queue_reports, "METRICS_TIMEOUT_MS", 60_000)  # the metrics omit a queue that is late
    rng, clock = random.Random(seed), MovingClock()
    with cluster_of_kind(kind, tmp_path, runtime=clock.runtime()) as cluster:
        queue = Queue(cluster, clock, rng)
        for step in rng.choices(STEPS, k=50):
            getattr(queue, step)()
            queue.check()
        queue.finish()
        queue.delete_records() if seed % 2 else queue.purge()
        queue.check()


def test_commands_and_console_equal_the_model(tmp_path, capsys):
    consoles = pytest.importorskip("tests.ui.consoles")
    rng = random.Random(4)
    with streamlog.open(tmp_path, sync="off", shared=True) as cluster:
        queue = Queue(cluster, None, rng)
        steps = rng.choices([step for step in STEPS if step != "advance"], k=60)
        for step in (*steps, "write", "take"):
            getattr(queue, step)()
        assert all(queue.counts().values())

        def output_of(*arguments):
            assert main(["queues", *arguments, "--json", "--dir", str(tmp_path)]) == 0
            return json.loads(capsys.readouterr().out)

        with consoles.client_of(cluster) as console:
            page = console.json("/queue?name=work")
        [report] = output_of("describe", "work")
        assert queue.counts().items() <= report.items() and queue.counts().items() <= page["queue"].items()
        for state in STATES:
            printed = output_of("failed", "work") if state == "failed" else output_of("jobs", "work", state)
            shown = page["failed"] if state == "failed" else page["jobs"][state]
            expected = [(job.name, str(job.value)) for job in queue.listed(state)]
            assert [(job["name"], job["value"]) for job in printed] == expected
            assert [(job["name"], job["value"]) for job in shown] == expected
