"""Tests for the simulated runtime: one running actor at a time, virtual time and one trace per seed."""

import threading
import time

import pytest

import streamlog
from streamlog.errors import (
    ClosedError,
    ConfigError,
    ForeignThreadError,
    IllegalStateError,
    SimulationStalledError,
)
from streamlog.testing import Simulation
from tests.support.processes import said_by


def test_time_advances_only_when_no_actor_is_ready() -> None:
    simulation = Simulation(seed=1)
    seen: list[tuple[str, int]] = []

    def actor(name: str, seconds: float) -> None:
        for _ in range(3):
            simulation.sleep(seconds)
            seen.append((name, simulation.now_ms))

    tasks = [simulation.spawn(lambda: actor("a", 1.0)), simulation.spawn(lambda: actor("b", 1.5))]
    for task in tasks:
        task.result()
    assert sorted(seen) == [("a", 1000), ("a", 2000), ("a", 3000), ("b", 1500), ("b", 3000), ("b", 4500)]
    assert simulation.clock.wall_ms() == simulation.now_ms + 1_700_000_000_000


@pytest.mark.parametrize("invalid", ["x", "7", None, 1.5, True])
def test_seed_must_be_an_integer(invalid: object) -> None:
    with pytest.raises(ConfigError, match=r"invalid seed=.*expected an integer") as caught:
        Simulation(invalid)  # type: ignore[arg-type]
    assert (caught.value.option, caught.value.value) == ("seed", invalid)
    with pytest.raises(ConfigError, match="stall_max_ms="):
        Simulation(1, stall_max_ms=invalid)  # type: ignore[arg-type]


def test_waiter_set_before_the_wait_does_not_block() -> None:
    simulation = Simulation()
    waiter = simulation.waiter()
    waiter.set()
    waiter.set()
    assert waiter.wait(10) and not waiter.wait(10)
    assert simulation.now_ms == 10


def test_setting_a_waiter_wakes_it_without_advancing_time() -> None:
    simulation = Simulation()
    waiter = simulation.waiter()
    simulation.spawn(waiter.set)
    assert waiter.wait(None)
    assert simulation.now_ms == 0


def test_actor_exception_is_raised_by_result() -> None:
    simulation = Simulation()

    def fails() -> None:
        raise ValueError("no")

    task = simulation.spawn(fails)
    with pytest.raises(ValueError, match="no"):
        task.result()
    assert task.join()


def fail_assertion() -> None:
    raise AssertionError("no")


def test_unretrieved_actor_exception_is_raised_on_close() -> None:
    simulation = Simulation(1)
    with pytest.raises(AssertionError, match="no"), streamlog.open(":memory:", runtime=simulation) as cluster:
        simulation.spawn(fail_assertion)
        simulation.sleep(1)
    cluster.close()  # it is raised only once
    with streamlog.open(":memory:", runtime=simulation):
        task = simulation.spawn(fail_assertion)
        with pytest.raises(AssertionError):
            task.result()


def test_main_actor_exception_takes_precedence() -> None:
    simulation = Simulation(1)
    with pytest.raises(LookupError) as caught, streamlog.open(":memory:", runtime=simulation):
        simulation.spawn(fail_assertion)
        simulation.sleep(1)
        raise LookupError
    assert isinstance(caught.value.__context__, AssertionError)


@pytest.mark.parametrize("brokers", [1, 3])
def test_actor_stopped_by_closing_the_cluster_is_not_a_failure(brokers: int) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=brokers, runtime=simulation) as cluster:
        cluster.create_topic("orders")

        def send_forever() -> None:
            producer = cluster.producer()
            while True:
                producer.send("orders", b"x").result()
                simulation.sleep(0.1)

        def read_forever() -> None:
            for _ in cluster.consumer_group("g", ["orders"]).consumer():
                pass

        tasks = [simulation.spawn(send_forever), simulation.spawn(read_forever)]
        simulation.sleep(1)
    for task in tasks:
        task.join()
        with pytest.raises(ClosedError):
            task.result()


def test_end_actors_stops_an_actor_that_waits_forever() -> None:
    simulation, events = Simulation(1), []

    def waits() -> None:
        try:
            simulation.waiter().wait(None)
        finally:
            events.append("ended")
            simulation.sleep(1)  # waits are no longer possible
            events.append("slept")

    with streamlog.open(":memory:", runtime=simulation):
        simulation.spawn(waits)
        simulation.sleep(1)
        simulation.spawn(lambda: events.append("started"))
    before = threading.active_count()
    simulation.end_actors()
    assert events == ["ended"] and threading.active_count() == before - 2


def test_join_accepts_a_timeout() -> None:
    simulation = Simulation()
    task = simulation.spawn(lambda: simulation.sleep(5))
    assert not task.join(100)
    assert task.join(10_000) and simulation.now_ms == 5000


def test_actor_waits_for_a_lock_held_by_another_actor() -> None:
    simulation = Simulation()
    lock = simulation.turn_lock()
    order: list[str] = []

    def holds() -> None:
        with lock:
            simulation.sleep(0.05)
            order.append("held")

    task = simulation.spawn(holds)
    simulation.sleep(0.01)
    assert not lock._is_owned() and not lock.acquire(False)
    with lock:
        order.append("taken")
        assert lock._is_owned() and lock.acquire()
        lock.release()
    task.join()
    assert order == ["held", "taken"]


def test_busy_loop_lets_time_advance() -> None:
    simulation = Simulation()
    waiter = simulation.waiter()
    while simulation.now_ms < 3:
        waiter.wait(0)
    assert simulation.switches > 3000


def test_foreign_thread_gets_an_error_that_names_it() -> None:
    simulation = Simulation()
    found: list[Exception] = []

    def foreign() -> None:
        try:
            simulation.waiter().wait(1)
        except ForeignThreadError as error:
            found.append(error)

    thread = threading.Thread(target=foreign, name="mine")
    thread.start()
    thread.join()
    assert "'mine'" in str(found[0]) and "simulation.spawn" in str(found[0])


def test_time_sleep_is_rejected_while_a_simulated_cluster_is_open() -> None:
    with streamlog.open(":memory:", runtime=Simulation()):
        with pytest.raises(IllegalStateError, match=r"simulation\.sleep"):
            time.sleep(0.001)
        slept = threading.Thread(target=time.sleep, args=(0.001,))  # allowed in other threads
        slept.start()
        slept.join()
    time.sleep(0)


def test_deadlock_raises_simulation_stalled() -> None:
    simulation = Simulation(seed=9)
    with pytest.raises(
        SimulationStalledError,
        match=r"seed 9 stalled at 0 ms: all actors are blocked \(main: waiting on a latch",
    ):
        simulation.waiter().wait(None)


def test_endless_iteration_raises_and_reports_the_waiting_actors() -> None:
    with streamlog.open(":memory:", runtime=Simulation(stall_max_ms=5_000)) as cluster:
        cluster.create_topic("t")
        with pytest.raises(SimulationStalledError, match="only timers have fired") as caught:
            for _ in cluster.consumer_group("g", ["t"]).consumer():
                pass
        assert "main" in caught.value.waiting


def test_long_sleep_is_not_a_stall() -> None:
    simulation = Simulation(stall_max_ms=5_000)
    with streamlog.open(":memory:", runtime=simulation):
        simulation.sleep(3600)
        assert simulation.now_ms == 3_600_000


def test_failing_check_stops_the_run_immediately() -> None:
    simulation = Simulation()
    count = [0]

    def bump() -> None:
        for _ in range(10):
            simulation.sleep(0.001)
            count[0] += 1

    def check() -> None:
        assert count[0] < 5, "five"

    simulation.checks.append(check)
    simulation.spawn(bump)
    with pytest.raises(AssertionError, match="five"):
        simulation.sleep(1)
    assert count[0] == 5 and simulation.now_ms == 5
    simulation.sleep(1)  # the simulation still runs, so it can be closed


def pipeline(seed: int) -> tuple[Simulation, list[bytes]]:
    """Run two producers and a group of three members, one of which dies, to completion."""
    simulation = Simulation(seed)
    seen: list[bytes] = []
    with streamlog.open(":memory:", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=4)
        group = cluster.consumer_group("g", ["t"], session_timeout_ms=6_000, max_poll_interval_ms=10_000)

        def produce(name: bytes) -> None:
            with cluster.producer(linger_ms=20) as producer:
                for number in range(50):
                    producer.send("t", b"%s-%d" % (name, number), key=b"%d" % (number % 7))
                    if not number % 10:
                        simulation.sleep(0.05)

        def consume(records_max: int) -> None:
            consumer = group.consumer()
            while len(seen) < 100 and records_max:
                for record in consumer.poll(0.5, max_records=min(records_max, 10)):
                    seen.append(record.value)
                    records_max -= 1
                consumer.commit()
            if records_max:
                consumer.close()

        tasks = [simulation.spawn(lambda name=name: produce(name)) for name in (b"a", b"b")]
        tasks += [simulation.spawn(lambda most=most: consume(most)) for most in (1000, 1000, 10)]
        for task in tasks:
            task.result()
    return simulation, seen


@pytest.mark.parametrize("seed", range(5))
def test_production_code_under_virtual_time(seed: int) -> None:
    _, seen = pipeline(seed)
    expected = {b"%s-%d" % (name, number) for name in (b"a", b"b") for number in range(50)}
    assert set(seen) == expected and len(seen) == 100


def test_trace_is_determined_by_the_seed() -> None:
    first, again, other = pipeline(7)[0], pipeline(7)[0], pipeline(8)[0]
    assert list(first.trace) == list(again.trace) and first.digest == again.digest
    assert first.digest != other.digest


def test_the_trace_does_not_depend_on_the_process() -> None:
    program = (
        "from tests.testing.test_simulation import pipeline\n"
        "simulation, seen = pipeline(7)\n"
        "print(simulation.digest, simulation.switches, seen)"
    )
    assert len(said_by(program, "0", "1", "4242")) == 1
