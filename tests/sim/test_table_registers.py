"""`get`, `write` and `update` are linearizable while links are cut, owners are killed and leaders change."""

import itertools
import random

import pytest

from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing.memory import memory_transport
from streamlog.errors import StreamlogError
from streamlog.testing import Simulation
from tests.support import registers
from tests.support.registers import ABSENT, Call, NotLinearizableError, Version
from tests.support.sharing import open_guest

PROCESSES = 3
THREADS = 2
FAULTS = 6


class Process:
    """An opening of the directory. Killing it closes its backend under its clients."""

    def __init__(self, world):
        self.world = world
        self.is_killed = False
        self.is_ending = False
        self.cluster = open_guest(world.path, runtime=world.simulation, sync="off", brokers=world.brokers)
        self.table = registers.declare(self.cluster, world.brokers)
        self.tasks = [world.simulation.spawn(self.run) for _ in range(THREADS)]

    def run(self):
        world = self.world
        try:
            while not self.is_ending:
                call = registers.random_call(world.random, str(len(world.calls)), next(world.ticks))
                world.calls.append(call)
                call.result = registers.perform(self.table, call, world.pause)
                call.ended = next(world.ticks)
                world.pause()
        except StreamlogError:
            if not self.is_killed:
                raise

    def finish(self):
        self.is_ending = True
        for task in self.tasks:
            task.result()

    def kill(self):
        self.is_killed = True
        backend_of(self.cluster).close()
        self.finish()
        self.cluster.close()


class World:
    def __init__(self, path, seed, brokers):
        self.path = path
        self.brokers = brokers
        self.simulation = Simulation(seed)
        self.random = random.Random(seed)
        self.ticks = itertools.count()  # many steps happen at one virtual time
        self.calls = []
        self.transport = memory_transport(self.simulation)
        self.running = [Process(self) for _ in range(PROCESSES)]

    def pause(self):
        self.simulation.sleep(self.random.choice((0, 0, 0.01, 0.04)))

    def owner(self):
        return next(process for process in self.running if process.cluster.is_owner)

    def change_leader(self):
        owner = self.owner()
        leader = owner.cluster.brokers[owner.table[self.random.randrange(2)].leader]
        self.random.choice((leader.crash, leader.stop))()
        self.simulation.sleep(0.1)
        leader.start()

    def run(self):
        self.transport.cuts_before = lambda frame: self.random.random() < 0.03
        for number in range(FAULTS):
            self.simulation.sleep(0.2)
            if self.brokers > 1:
                self.change_leader()
                self.pause()
            victim = self.owner() if number % 3 < 2 else self.random.choice(self.running)
            self.transport.cut()
            victim.kill()
            self.running[self.running.index(victim)] = Process(self)
        self.transport.cuts_before = None
        for process in self.running:
            process.finish()


def check(path, seed, brokers):
    world = World(path, seed, brokers)
    try:
        world.run()
        registers.check(world.running[0].table, world.calls)
    finally:
        for process in world.running:
            backend_of(process.cluster).close()
        world.simulation.end_actors()
        for process in world.running:
            process.cluster.close()
    assert sum(call.kind == "update" and call.result is not None for call in world.calls) > 20


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 30))])
def test_history_is_linearizable(tmp_path, seed, brokers):
    check(tmp_path, seed, brokers)


def test_leader_without_its_condition_is_detected(tmp_path):
    with registers.without_condition(), pytest.raises(NotLinearizableError, match="has overwritten"):
        check(tmp_path, 0, 1)


FIRST = Version("first")
WRITE = Call("write", "a", "first", 3, 6, FIRST)


def get(started, result):
    return Call("get", "a", "get", started, started + 0.5, result)


@pytest.mark.parametrize(
    ("stored", "calls", "fault"),
    [
        ([], [WRITE], "is not stored"),
        ([FIRST, FIRST], [WRITE], "applied twice"),
        ([FIRST], [WRITE, get(7, Version(ABSENT))], "had ended"),
        ([FIRST], [WRITE, get(1, FIRST)], "had ended"),
        ([FIRST], [WRITE, get(4, FIRST), get(5, Version(ABSENT))], "had ended"),
    ],
    ids=["lost write", "repeated write", "stale read", "early read", "reads go back"],
)
def test_check_rejects_a_wrong_history(stored, calls, fault):
    with pytest.raises(NotLinearizableError, match=fault):
        registers.check_register(stored, calls)
