"""Guests of a shared directory lose nothing and see no error while links are cut and processes are killed.

Each "process" is an opening of the directory with one actor. Killing it closes its backend under its clients,
so they neither leave their groups nor end their transactions.
"""

import itertools
import random
from collections import Counter, defaultdict

import pytest

from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing.memory import memory_transport
from streamlog.errors import StreamlogError
from streamlog.testing import Simulation
from tests.support.sharing import open_guest

ROLES = ("commits", "single", "unsafe", "transactions", "copier", "copier", "member", "member")
WRITERS = ROLES[:4]
FAULTS = 12
TOGETHER = 3
WAIT_MS_MAX = 2_000
"""The longest virtual wait of a writer, far below the timeouts of sessions and transactions."""


class Process:
    def __init__(self, world, role):
        self.world, self.role, self.name = world, role, b"%b-%d" % (role.encode(), next(world.numbers))
        self.is_killed = self.is_ending = False
        self.read = []
        self.cluster = open_guest(world.path, runtime=world.simulation, sync="off", brokers=world.brokers)
        for topic in ("log", "copies"):
            self.cluster.create_topic(topic, 2, world.brokers, exist_ok=True)
        self.task = world.simulation.spawn(self.run)

    def run(self):
        try:
            {"copier": self.copy, "member": self.consume, "commits": self.commit}.get(self.role, self.write)()
        except StreamlogError:
            if not self.is_killed:
                raise

    def kill(self):
        self.is_killed = True
        backend_of(self.cluster).close()

    def end(self):
        self.is_ending = True
        self.task.result()
        self.cluster.close()

    def write(self):
        simulation, values = self.world.simulation, (b"%b %d" % (self.name, n) for n in itertools.count())
        options = {
            "unsafe": {"acks": 1, "retries": 0},
            "transactions": {"transactional_id": self.name.decode()},
        }
        is_safe = self.role == "unsafe" and self.world.brokers > 1
        producer = self.cluster.producer(**({} if is_safe else options.get(self.role, {})))
        while not self.is_ending:
            some = list(itertools.islice(values, TOGETHER if self.role == "transactions" else 1))
            begun_ms = simulation.now_ms
            if self.role == "transactions":
                with producer.transaction():
                    futures = [producer.send("log", value, key=self.name) for value in some]
                    if self.world.random.random() < 0.3:
                        futures[0].result()
                        simulation.sleep(0.03)  # the transaction is open while faults occur
            else:
                futures = [producer.send("log", some[0], key=self.name)]
            for value, future in zip(some, futures, strict=True):
                self.world.acknowledged[value] = future.result().offset
            self.world.longest_ms = max(self.world.longest_ms, simulation.now_ms - begun_ms)
            simulation.sleep(0.03)

    def commit(self):
        """Write without a producer. With one broker, every other number comes from a row that `transact` counts in."""
        log = self.cluster.topic("log")
        counts = self.cluster.declare_topic("counts", value=int, table=True, partitions=2)

        def add(transaction):
            count = transaction.get(counts, self.name, 0)
            transaction.write(counts, count + 1, key=self.name)
            transaction.write(log, b"%b %d" % (self.name, 2 * count + 1), key=self.name)

        for number in itertools.count():
            if self.is_ending:
                return
            value = b"%b %d" % (self.name, number)
            if number % 2 and self.world.brokers == 1:
                self.cluster.transact(add)
            else:
                self.world.acknowledged[value] = log.write(value, key=self.name).offset
            self.world.simulation.sleep(0.03)

    def member(self, **options):
        strategy = ["cooperative-sticky" if self.world.simulation.seed % 2 else "range"]
        options.update(isolation_level="read_committed", partition_assignment_strategy=strategy)
        return self.cluster.consumer_group(self.role, ["log"], **options)

    def copy(self):
        group = self.member()

        def stop_at_end():
            while not (self.is_killed or self.task.join(100)):
                if self.is_ending:
                    group.stop()

        self.world.simulation.spawn(stop_at_end)
        self.cluster.process(group, lambda record: record.value, to="copies")

    def consume(self):
        consumer = self.member().consumer()
        while not self.is_ending:
            self.read += [record.value for record in consumer.poll(0.1)]


class World:
    def __init__(self, path, seed, brokers):
        self.path, self.brokers = path, brokers
        self.simulation, self.random = Simulation(seed), random.Random(seed)
        self.transport = memory_transport(self.simulation)
        self.numbers, self.acknowledged, self.longest_ms = itertools.count(), {}, 0
        self.faults = Counter()
        self.running = [Process(self, role) for role in ROLES]
        self.all = list(self.running)

    def cuts(self, frame):
        is_cut = self.random.random() < 0.02
        self.faults[type(frame).__name__] += is_cut
        return is_cut

    def storm(self):
        self.transport.cuts_before = self.cuts
        for _ in range(FAULTS):
            self.simulation.sleep(self.random.choice((0, 0.01, 0.1, 0.2)))
            owners = [one for one in self.running if one.cluster.is_owner]
            victims = owners if self.random.random() < 0.6 else []
            if not victims or self.random.random() < 0.3:
                victims = list(dict.fromkeys([*victims, self.random.choice(self.running)]))
            self.transport.cut()
            for victim in victims:
                self.faults["owners"] += victim in owners
                victim.kill()
            for victim in victims:
                victim.end()
                self.running[self.running.index(victim)] = successor = Process(self, victim.role)
                self.all.append(successor)
        self.transport.cuts_before = None

    def finish(self):
        for writer in self.running[: len(WRITERS)]:
            writer.end()
        self.simulation.sleep(3)  # less than any timeout
        cluster = self.running[-1].cluster
        found = read(cluster, "log"), read(cluster, "copies")
        for other in self.running[len(WRITERS) :]:
            other.end()
        return found


def read(cluster, topic):
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([(topic, 0), (topic, 1)])
        consumer.seek_to_beginning()
        return list(consumer)


def by_writer(records):
    numbers = defaultdict(list)
    for name, number in (record.value.split() for record in records):
        numbers[name].append(int(number))
    return numbers


def check(path, seed, brokers):
    world = World(path, seed, brokers)
    try:
        world.storm()
        log, copies = world.finish()
    finally:
        for process in world.running:
            backend_of(process.cluster).close()
        world.simulation.end_actors()
    assert world.faults["owners"]
    assert world.acknowledged
    assert world.acknowledged.items() <= {record.value: record.offset for record in log}.items()
    for name, numbers in by_writer(log).items():
        assert numbers == list(range(len(numbers))), name
        assert not name.startswith(b"transactions") or len(numbers) % TOGETHER == 0
    assert by_writer(copies) == by_writer(log)
    assert {value for process in world.all for value in process.read} == {record.value for record in log}
    by_survivors = Counter(value for process in world.all if not process.is_killed for value in process.read)
    assert max(by_survivors.values(), default=1) == 1
    assert world.longest_ms <= WAIT_MS_MAX
    return world


@pytest.mark.parametrize(("seed", "brokers"), [(0, 1), (1, 1), (2, 3)])
def test_cut_links_and_killed_processes_lose_nothing(tmp_path, seed, brokers):
    check(tmp_path, seed, brokers)


@pytest.mark.long
@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("seed", range(3, 40))
def test_many_seeds(tmp_path, seed, brokers):
    check(tmp_path, seed, brokers)
