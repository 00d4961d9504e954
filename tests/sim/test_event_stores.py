"""Counters and transfers in event stores, with failing brokers, and with guests whose links are cut and owners killed."""

import itertools
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from streamlog.broker.partitions import committing
from streamlog.broker.partitions.event_stores import append_rejection
from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing.memory import memory_transport
from streamlog.errors import StreamlogError, VersionConflictError
from streamlog.testing import Simulation
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.fuzz.options import draw
from streamlog.testing.fuzz.transfers import Ledger
from streamlog.testing.fuzz.workload import run
from tests.sim.other_clients import OTHER_CLIENTS
from tests.support.sharing import open_guest

KEYS = ("a", "b", "d")


def run_counters_only(seed):
    options = replace(
        draw(seed),
        brokers=3,
        replication_factor=3,
        consumer_protocol=False,
        job_queue=False,
        event_store=True,
    )
    return run(seed, options, OTHER_CLIENTS | {"administrator-0"})


def test_counters_survive_broker_failures():
    counts = run_counters_only(1).counts
    assert [
        event
        for event in (
            "conditional appends",
            "version conflicts",
            "transfers",
            "transfer conflicts",
            "elections",
        )
        if not counts[event]
    ] == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 40))
def test_counters_survive_broker_failures_with_many_seeds(seed):
    run_counters_only(seed)


@pytest.mark.storm
def test_append_without_a_version_check_is_detected(monkeypatch):
    monkeypatch.setattr(committing, "append_rejection", lambda *_: None)
    with pytest.raises(InvariantViolatedError, match="has the counts"):
        run_counters_only(1)


@pytest.mark.storm
def test_transfer_that_checks_only_its_first_key_is_detected(monkeypatch):
    monkeypatch.setattr(
        committing,
        "append_rejection",
        lambda turn, draft, versions: append_rejection(turn, draft, versions[:1]),
    )
    with pytest.raises(InvariantViolatedError, match="overdrawn"):
        run_counters_only(1)


class Process:
    """An opening of the directory. Killing it closes its backend under its writer."""

    def __init__(self, world):
        self.world, self.is_killed, self.is_ending = world, False, False
        self.cluster = open_guest(world.path, runtime=world.simulation, sync="off", brokers=world.brokers)
        self.store = self.cluster.event_store(
            "counters", key="str", value="json", partitions=2, replication_factor=world.brokers
        )
        self.ledger = Ledger(self.cluster, replication_factor=world.brokers)
        self.task = world.simulation.spawn(self.run)

    def run(self):
        try:
            while not self.is_ending:
                self.increment(self.world.random.choice(KEYS), next(self.world.attempts))
                attempt = next(self.world.attempts)
                self.world.transfers[attempt] = self.ledger.transfer(self.world.random, attempt)
                self.world.simulation.sleep(0.02)
        except StreamlogError:
            if not self.is_killed:
                raise

    def read(self, key):
        returned = set(self.world.returned[key])
        history = self.store.read(key)
        assert [event.value[0] for event in history] == list(range(1, len(history) + 1))
        attempts = {event.value[1] for event in history}
        assert returned <= attempts
        assert not attempts & self.world.rejected
        return history

    def increment(self, key, attempt):
        history = self.read(key)
        try:
            self.store.append(key, [[len(history) + 1, attempt]], expected=history.version)
        except VersionConflictError:
            self.world.rejected.add(attempt)
        else:
            self.world.returned[key].add(attempt)

    def end(self, *, kills=False):
        self.is_ending, self.is_killed = True, kills
        if kills:
            backend_of(self.cluster).close()
        self.task.result()
        self.cluster.close()


class World:
    def __init__(self, path, seed, brokers):
        self.path, self.brokers = path, brokers
        self.simulation, self.random = Simulation(seed), random.Random(seed)
        self.attempts, self.cut_frames = itertools.count(), Counter()
        self.returned, self.rejected = {key: set() for key in KEYS}, set()
        self.transfers = {}

    def cuts(self, frame):
        is_cut = self.random.random() < 0.05
        self.cut_frames[type(frame).__name__] += is_cut
        return is_cut


@pytest.mark.parametrize(
    ("seed", "brokers"),
    [
        (0, 1),
        (1, 3),
        *(pytest.param(seed, 1 + seed % 2 * 2, marks=pytest.mark.long) for seed in range(2, 30)),
    ],
)
def test_resent_appends_do_not_conflict_with_themselves(tmp_path, seed, brokers):
    world = World(tmp_path, seed, brokers)
    transport, running = memory_transport(world.simulation), [Process(world) for _ in range(4)]
    try:
        transport.cuts_before = world.cuts
        for _ in range(6):
            world.simulation.sleep(world.random.choice((0.01, 0.1, 0.3)))
            victim = next((process for process in running if process.cluster.is_owner), running[0])
            transport.cut()
            victim.end(kills=True)
            running[running.index(victim)] = Process(world)
        transport.cuts_before = None
        for process in running:
            process.is_ending = True
            process.task.result()
        assert all(running[0].read(key) for key in KEYS)
        running[0].ledger.verify(world.transfers)
    finally:
        for process in running:
            backend_of(process.cluster).close()
        world.simulation.end_actors()
        for process in running:
            process.cluster.close()
    assert world.rejected
    assert set(world.transfers.values()) == {True, False}
    assert world.cut_frames["Results"], "no reply to an append was lost"
