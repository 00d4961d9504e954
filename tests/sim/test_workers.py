"""Workers with handlers of 1 ms to 4 minutes join, leave, fail, crash and pause for weeks, in virtual time."""

import random
import re
from collections import Counter
from contextlib import suppress
from unittest import mock

import pytest

import streamlog
from streamlog import connectors, pitfalls
from streamlog.errors import CommitFailedError
from streamlog.testing import Simulation, read_records

DAY_MS = 86_400_000
SECONDS = [0.001] * 60 + [0.05] * 20 + [1] * 15 + [20] * 2
GAP = re.compile(r"missed ([\d,]+) records? of orders-(\d+): those before offset (\d+)")


class Stop(BaseException):
    """Ends one worker, as a signal handler would."""


class Story:
    """One topic and one group, and what has happened to each record."""

    def __init__(self, cluster, simulation, seed, way):
        self.cluster, self.simulation, self.way = cluster, simulation, way
        self.random = random.Random(seed)
        self.strategy = self.random.choice(["range", "cooperative-sticky"])
        self.group = cluster.consumer_group("connect-mail" if way == "sink" else "mail", ["orders"])
        self.sent, self.poison = set(), set()
        self.successes, self.attempts = Counter(), Counter()
        self.may_repeat = set()
        self.workers = []

    def produce(self, count):
        partitions = self.random.sample(range(len(self.cluster.topic("orders"))), 2)
        with self.cluster.producer() as producer:
            for _ in range(count):
                seconds = 240 if self.random.random() < 0.004 else self.random.choice(SECONDS)
                failures = 0 if self.way == "sink" else self.random.choice([0] * 30 + [1, 2, 99])
                value = b"%r %d" % (seconds, failures)
                written = producer.send("orders", value, partition=self.random.choice(partitions)).result()
                self.sent.add((written.partition, written.offset))
                if failures == 99:
                    self.poison.add((written.partition, written.offset))

    def join(self):
        worker = Worker(self)
        worker.task = self.simulation.spawn(worker.run)
        self.workers.append(worker)

    def end(self, how):
        running = [worker for worker in self.workers if worker.outcome is None]
        if running:
            self.random.choice(running).outcome = how

    def stop_all(self):
        for worker in self.workers:
            worker.outcome = worker.outcome or "leave"
        self.simulation.sleep(1)
        self.group.stop()
        for worker in self.workers:
            worker.task.result()
        self.workers.clear()

    def pause_for_weeks(self):
        self.stop_all()
        for _ in range(2):
            if self.random.random() < 0.3:
                self.cluster.topic("orders").add_partitions(len(self.cluster.topic("orders")) + 1)
            self.produce(self.random.randrange(20))
            self.simulation.jump_wall_clock(self.random.choice([3, 10, 20]) * DAY_MS)
            self.simulation.sleep(2)  # for the check of expired offsets
            self.cluster.clean()
        self.join()

    def finish(self):
        self.join()
        for _ in range(400):
            self.simulation.sleep(10)
            if (
                not any(self.group.lag().values())
                and len(self.group.offsets())
                and self.group.state == "Stable"
            ):
                break
        else:
            pytest.fail(f"the backlog does not finish: {self.group.lag()}")
        self.simulation.sleep(5)
        self.stop_all()


class Worker:
    def __init__(self, story):
        self.story, self.outcome, self.done = story, None, []

    def run(self):
        story = self.story
        if story.way == "sink":
            with connectors.Worker(story.cluster) as worker:
                worker.sink("mail", lambda records: [self.handle(record) for record in records], "orders")
                while self.outcome is None:
                    story.simulation.sleep(1)
            return
        options = {
            "retries": 2,
            "backoff": story.random.choice([0, 0.1, 30]),
            "dead_letters": "dead",
            "partition_assignment_strategy": [story.strategy],
        }
        with suppress(Stop, CommitFailedError):
            if story.way == "run":
                story.group.run(self.handle, **options)
            else:
                story.cluster.process(story.group, self.handle, "out", **options)

    def handle(self, record):
        story, place = self.story, (record.partition, record.offset)
        if self.outcome == "crash":  # it hangs without committing until the group has removed it
            committed = story.group.offsets()
            story.may_repeat |= {
                (number, offset)
                for number, offset in self.done
                if offset >= committed.get(("orders", number), 0)
            }
            story.simulation.sleep(400)
        if self.outcome is not None and story.way != "sink":
            raise Stop
        seconds, failures = record.value.split()
        story.simulation.sleep(float(seconds))
        story.attempts[place] += 1
        self.done.append(place)
        if story.attempts[place] <= int(failures):
            raise OSError("the mail server did not respond")
        story.successes[place] += 1
        return b"%d %d" % place


def check_story(seed, way, warn):
    simulation = Simulation(seed, stall_max_ms=DAY_MS)
    options = {"sync": "off", "runtime": simulation, "offsets_retention_check_interval_ms": 1_000}
    with streamlog.open(":memory:", **options) as cluster:
        cluster.create_topic("orders", partitions=3)
        cluster.create_topic("out", retention_ms=-1)
        story = Story(cluster, simulation, seed, way)
        story.produce(5)
        story.finish()
        for _ in range(14):
            event = story.random.choice(["produce"] * 4 + ["join"] * 4 + ["leave", "leave", "crash", "pause"])
            if event == "produce":
                story.produce(story.random.randrange(80))
            elif event == "join" and len(story.workers) < 4:
                story.join()
            elif event == "pause":
                story.pause_for_weeks()
            elif event == "leave" or (event == "crash" and way != "sink"):
                story.end(event)
            simulation.sleep(story.random.choice([0.01, 1, 10, 30]))
        story.finish()
        letters = Counter(
            tuple(int(dict(letter.headers)[f"__connect.errors.{name}"]) for name in ("partition", "offset"))
            for letter in ([] if way == "sink" else read_records(cluster, "dead"))
        )
        outputs = Counter(tuple(map(int, record.value.split())) for record in read_records(cluster, "out"))
    missed = {
        (int(number), offset)
        for count, number, end in GAP.findall(str(warn.call_args_list))
        for offset in range(int(end) - int(count.replace(",", "")), int(end))
    }
    finished = story.successes + letters
    assert story.sent - set(finished) <= missed
    assert missed & set(finished) <= story.may_repeat
    assert {place for place, count in finished.items() if count > 1} <= story.may_repeat
    assert set(letters) <= story.poison
    if way == "process":
        assert set(outputs.values()) == {1} and set(outputs) | set(letters) | missed == story.sent


@pytest.mark.parametrize("way", ["run", "process", "sink"])
@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 60))]
)
def test_backlog_finishes_gaps_are_reported_and_only_crashes_repeat_records(seed, way):
    with mock.patch.object(pitfalls, "warn") as warn:  # the log has only the first gap and the total
        check_story(seed, way, warn)
