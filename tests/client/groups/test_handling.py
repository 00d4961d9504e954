"""Tests for `group.run(handler)`: per-partition order, commits after the handler, stopping and errors."""

import signal
import threading
from collections import defaultdict
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Record, Topic, TopicPartition
from streamlog.errors import CommitFailedError, ConfigError, DeserializationError
from streamlog.testing import Simulation
from tests.client.ending import ended_by
from tests.support.waiting import until


@pytest.fixture
def filled(cluster: Cluster) -> Topic:
    topic = cluster.create_topic("orders", partitions=4)
    with cluster.producer() as producer:
        for number in range(400):
            producer.send("orders", b"%d" % number, partition=number % 4)
    return topic


@pytest.mark.parametrize("workers", [1, 2, 4, 6])
def test_every_record_is_handled_in_partition_order(cluster: Cluster, filled: Topic, workers: int) -> None:
    handled: dict[int, list[int]] = defaultdict(list)
    group = cluster.consumer_group("g", ["orders"])
    group.run(
        lambda record: handled[record.partition].append(record.offset), workers=workers, stop_at_end=True
    )
    assert {partition: sorted(set(offsets)) for partition, offsets in handled.items()} == {
        n: list(range(100)) for n in range(4)
    }
    assert workers > 1 or all(offsets == sorted(set(offsets)) for offsets in handled.values())
    assert group.lag() == dict.fromkeys(group.lag(), 0) and len(group.lag()) == 4
    assert group.members() == [] and not cluster._consumers


def test_markers_and_aborted_records_leave_no_lag(cluster: Cluster) -> None:
    """Transaction markers and aborted records occupy offsets too."""
    cluster.create_topic("orders")
    with cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            producer.send("orders", b"1")
        with pytest.raises(KeyError), producer.transaction():
            producer.send("orders", b"2")
            raise KeyError
    handled: list[Record] = []
    group = cluster.consumer_group("g", ["orders"], isolation_level="read_committed")
    group.run(handled.append, stop_at_end=True)
    assert [record.value for record in handled] == [b"1"]
    assert group.lag() == {("orders", 0): 0}


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        ("threads", "pass workers=... to group.run or cluster.process"),
        ("max_workers", "pass workers=... to group.run or cluster.process"),
        ("worker", "did you mean 'workers'?"),
    ],
)
def test_misnamed_workers_option_gets_a_suggestion(
    cluster: Cluster, filled: Topic, option: str, expected: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        cluster.consumer_group("g", ["orders"]).run(print, stop_at_end=True, **{option: 2})
    assert expected in str(caught.value) and caught.value.option == option


def test_run_blocks_until_stop(cluster: Cluster, filled: Topic) -> None:
    handled: list[Record] = []
    group = cluster.consumer_group("g", ["orders"])
    enough = threading.Event()

    def handler(record: Record) -> None:
        handled.append(record)
        if len(handled) == 400:
            enough.set()

    runner = threading.Thread(target=lambda: group.run(handler, workers=2))
    runner.start()
    assert enough.wait(60)
    with cluster.producer() as producer:
        producer.send("orders", b"later", partition=0)
    while len(handled) < 401:
        pass
    group.stop()
    runner.join(10)
    assert not runner.is_alive()
    assert sum(group.lag().values()) == 0
    group.stop()  # does nothing when the group is not running


def test_the_handler_may_stop_the_run_and_its_record_is_committed(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    handled: list[Record] = []

    def handler(record: Record) -> None:
        handled.append(record)
        if len(handled) == 7:
            group.stop()

    group.run(handler)
    assert len(handled) == 7 and sum(group.offsets().values()) == 7


@pytest.mark.parametrize("workers", [1, 3])
def test_exception_stops_all_workers_commits_processed_records_and_propagates(
    cluster: Cluster, filled: Topic, workers: int
) -> None:
    group = cluster.consumer_group("g", ["orders"])
    finished: dict[int, int] = {}

    def handler(record: Record) -> None:
        if (record.partition, record.offset) == (2, 37):
            raise KeyError("37")
        finished[record.partition] = record.offset + 1

    with pytest.raises(KeyError, match="37"):
        group.run(handler, workers=workers, max_poll_records=10)
    assert {tp.partition: offset for tp, offset in group.offsets().items() if offset} == finished
    assert finished[2] == 37 and group.members() == []
    seen: list[tuple[int, int]] = []
    group.run(lambda record: seen.append((record.partition, record.offset)), stop_at_end=True)
    assert (2, 37) in seen and len(seen) == 400 - sum(finished.values())


def test_skip_continues_after_the_failed_record(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    handled = []

    def handler(record: Record) -> None:
        if record.offset % 10 == 0:
            raise ValueError
        handled.append(record)

    group.run(handler, on_error="skip", stop_at_end=True)
    assert len(handled) == 360 and sum(group.lag().values()) == 0


def test_on_error_callable_decides_whether_to_continue(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    judged: list[tuple[int, str]] = []

    def judge(record: Record, error: Exception) -> None:
        judged.append((record.offset, type(error).__name__))
        if len(judged) == 3:
            raise RuntimeError("enough") from error

    with pytest.raises(RuntimeError, match="enough"):
        group.run(lambda record: 1 / 0, on_error=judge)
    assert len(judged) == 3 and {name for _, name in judged} == {"ZeroDivisionError"}
    assert sum(group.offsets().values()) == 2


def mixed(cluster: Cluster) -> None:
    """Create the topic "mixed" with ten records, of which offsets 0, 4, 5 and 9 are not valid JSON."""
    cluster.create_topic("mixed")
    with cluster.producer() as producer:
        producer.send_many("mixed", [(b"k", b"?" if n in (0, 4, 5, 9) else b"%d" % n) for n in range(10)])


def test_skip_also_applies_to_deserialization_errors(cluster: Cluster) -> None:
    mixed(cluster)
    group = cluster.consumer_group("g", ["mixed"])
    handled: list[Any] = []
    group.run(
        lambda record: handled.append(record.value),
        on_error="skip",
        stop_at_end=True,
        value_deserializer="json",
    )
    assert handled == [1, 2, 3, 6, 7, 8] and sum(group.lag().values()) == 0


def test_on_error_receives_an_undeserializable_record_as_bytes(cluster: Cluster) -> None:
    mixed(cluster)
    group = cluster.consumer_group("g", ["mixed"])
    judged: list[tuple[int, Any, str]] = []

    def judge(record: Record, error: Exception) -> None:
        judged.append((record.offset, record.value, type(error).__name__))
        if record.offset == 5:
            raise error

    with pytest.raises(DeserializationError, match="record 5 of mixed-0"):
        group.run(lambda record: None, on_error=judge, value_deserializer="json")
    assert judged == [(n, b"?", "DeserializationError") for n in (0, 4, 5)]
    assert sum(group.offsets().values()) == 5


def test_deserialization_error_stops_the_run_by_default(cluster: Cluster) -> None:
    mixed(cluster)
    group = cluster.consumer_group("g", ["mixed"])
    group.reset_offsets({TopicPartition("mixed", 0): 1})
    with pytest.raises(DeserializationError, match="record 4 of mixed-0"):
        group.run(lambda record: None, value_deserializer="json")
    assert sum(group.offsets().values()) == 4


def test_system_exit_bypasses_on_error(cluster: Cluster, filled: Topic) -> None:
    def handler(record: Record) -> None:
        raise SystemExit(3)

    group = cluster.consumer_group("g", ["orders"])
    with pytest.raises(SystemExit):
        group.run(handler, on_error="skip")
    assert group.offsets() == {}


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM])
def test_run_interrupted_by_a_signal_waits_for_its_workers(
    cluster: Cluster, filled: Topic, ending: int, workers: int
) -> None:
    group = cluster.consumer_group("g", ["orders"])
    handled: list[Record] = []
    with ended_by(ending) as end:

        def handler(record: Record) -> None:
            if len(handled) >= 50:
                end()
            handled.append(record)

        group.run(handler, workers=workers)
    assert group.members() == [] and sum(group.offsets().values()) == len(handled) > 50


@pytest.mark.parametrize("is_begun", [True, False])
def test_interrupt_during_startup_waits_for_the_started_workers(
    cluster: Cluster, filled: Topic, is_begun: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = cluster.consumer_group("g", ["orders"])
    handled: list[Record] = []
    is_handling, tasks = threading.Event(), []
    spawn = cluster._backend.runtime.spawn

    def interrupted(name: str, run: Callable[[], None]) -> Any:
        if not name.startswith("streamlog-worker"):
            return spawn(name, run)
        if is_begun:
            tasks.append(spawn(name, run))
            assert is_handling.wait(10)
        else:
            tasks.append(run)
        raise KeyboardInterrupt

    def handler(record: Record) -> None:
        is_handling.set()
        [run] = group._runs
        until(lambda: run.is_stopping)
        threading.Event().wait(0.05)  # long enough to expose a run that does not wait
        handled.append(record)

    monkeypatch.setattr(cluster._backend.runtime, "spawn", interrupted)
    with pytest.raises(KeyboardInterrupt):
        group.run(handler, workers=2)
    assert group.members() == [] and not cluster._consumers
    assert sum(group.offsets().values()) == len(handled) == is_begun
    if not is_begun:
        tasks[0]()  # the worker's thread starts late
        assert not handled


def test_options_reach_the_members_and_auto_commit_stays_off(cluster: Cluster, filled: Topic) -> None:
    seen: list[Any] = []
    group = cluster.consumer_group("g", ["orders"])
    group.run(
        lambda record: seen.append(record.value),
        stop_at_end=True,
        value_deserializer="json",
        enable_auto_commit=True,
    )
    assert sorted(seen) == list(range(400))
    with pytest.raises(ConfigError):
        group.run("no handler")  # type: ignore[arg-type]


@pytest.mark.parametrize("seconds, is_kept", [(0.04, True), (0.1, False)])
def test_max_poll_interval_applies_to_each_record(seconds: float, is_kept: bool) -> None:
    """The records of one poll may together take longer than `max_poll_interval_ms`; one record may not."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send_many("orders", [(None, b"%d" % number) for number in range(20)])
        group = cluster.consumer_group("g", ["orders"], max_poll_interval_ms=60, heartbeat_interval_ms=5)
        seen: list[tuple[str, ...]] = []  # the member IDs after each record

        def handler(record: Record) -> None:
            simulation.sleep(seconds)
            seen.append(tuple(member.member_id for member in group.members()))
            if len(seen) == 20:
                group.stop()

        with (
            nullcontext()
            if is_kept
            else pytest.raises(
                CommitFailedError, match=r"spent more than max_poll_interval_ms=.* on one record"
            )
        ):
            group.run(handler)
        [members] = set(seen)
        assert len(members) == is_kept, "the one worker, the same all the time; or nobody any more"
        assert sum(group.offsets().values()) == 20 * is_kept


@pytest.mark.parametrize("exactly_once", [None, False, True])
def test_handler_exceeding_max_poll_interval_raises_or_is_retried(
    exactly_once: bool | None,
) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("in")
        cluster.create_topic("out")
        with cluster.producer() as producer:
            producer.send_many("in", [(None, b"%d" % number) for number in range(4)])
        group = cluster.consumer_group("g", ["in"], max_poll_interval_ms=60, heartbeat_interval_ms=5)
        handled: list[int] = []

        def handler(record: Record) -> None:
            handled.append(record.offset)
            simulation.sleep(0.1 if record.offset == 2 and handled.count(2) < 3 else 0)

        def run(on_error: str) -> None:
            if exactly_once is None:
                group.run(handler, on_error=on_error, stop_at_end=True)
            else:
                cluster.process(
                    group, handler, "out", exactly_once=exactly_once, on_error=on_error, stop_at_end=True
                )

        with pytest.raises(CommitFailedError, match="increase max_poll_interval_ms"):
            run("raise")
        assert handled == [0, 1, 2] and sum(group.lag().values()) == 4
        run("skip")
        assert handled == [*3 * [0, 1, 2], 3] and sum(group.lag().values()) == 0


def test_stop_on_any_handle_of_the_group_ends_its_runs(cluster: Cluster, filled: Topic) -> None:
    begun = threading.Event()
    group = cluster.consumer_group("g", ["orders"])
    runner = threading.Thread(target=lambda: group.run(lambda record: begun.set()), daemon=True)
    runner.start()
    assert begun.wait(60)
    cluster.consumer_group("another").stop()
    assert runner.is_alive()
    cluster.consumer_group("g").stop()
    runner.join(10)
    assert not runner.is_alive()


def test_coroutine_handler_is_rejected_by_the_blocking_api(cluster: Cluster, filled: Topic) -> None:
    async def handler(record: Record) -> None: ...

    class Handler:
        async def __call__(self, record: Record) -> None: ...

    cluster.create_topic("out")
    group = cluster.consumer_group("g", ["orders"])
    for async_handler in (handler, Handler()):
        for run in (lambda one: group.run(one), lambda one: cluster.process(group, one, "out")):
            with pytest.raises(ConfigError, match=r"cannot await.* streamlog\.aio"):
                run(async_handler)
    with pytest.raises(ConfigError, match="cannot await"):
        group.run(lambda record: handler(record), on_error="skip")
    assert sum(group.lag().values()) == 400
    with cluster.producer() as producer:  # the result of `send` is awaitable, but need not be awaited
        group.run(lambda record: producer.send("out", record.value), stop_at_end=True)
    assert sum(group.lag().values()) == 0


def test_stop_ends_every_run_of_the_group(cluster: Cluster, filled: Topic) -> None:
    """With two runs on one group object, `stop` must still reach the second after the first has ended."""
    group = cluster.consumer_group("g", ["orders"])
    handled: list[Record] = []
    runners = [threading.Thread(target=lambda: group.run(handled.append), daemon=True) for _ in range(2)]
    for runner in runners:
        runner.start()
    while len(group._runs) < 2 or len(handled) < 400:
        pass
    group.stop()
    for runner in runners:
        runner.join(20)
    assert not any(runner.is_alive() for runner in runners)


def test_run_continues_if_a_topic_is_deleted_while_its_record_is_handled(
    cluster: Cluster, filled: Topic
) -> None:
    cluster.create_topic("gone")
    with cluster.producer() as producer:
        producer.send("gone", b"x")
    group = cluster.consumer_group("g", ["gone", "orders"])
    handled: list[Record] = []

    def handler(record: Record) -> None:
        handled.append(record)
        if record.topic == "gone":
            cluster.delete_topic("gone")

    group.run(handler, stop_at_end=True)
    assert len(handled) == 401 and sum(group.offsets().values()) == 400
