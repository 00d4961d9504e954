"""While brokers are down, a call gives the right answer or raises within the API timeout. It never omits a record.

The matrix is calls x outages x processes, in virtual time. asyncio and the commands need real threads.
"""

import asyncio
import json
import logging
import subprocess
import sys
from contextlib import ExitStack, contextmanager, nullcontext

import pytest

import streamlog
import streamlog.aio
from streamlog.backends.local.admin import brokers_of
from streamlog.client import retrying
from streamlog.client.services.internals import blocking_of
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.core.cluster.reassignment import FLOW_OPTIONS
from streamlog.errors import (
    CoordinatorNotAvailableError,
    LeaderNotAvailableError,
    OffsetNotAvailableError,
    StreamlogTimeoutError,
)
from streamlog.testing import Simulation
from tests.laws.cells import cells
from tests.support.sharing import open_guest

ROWS = {f"k{number}": number for number in range(6)}
VALUES = sorted(ROWS.values())
TIMEOUT_SECONDS = 65
# A follower learns the high watermark from its next fetch, which must not come before the outage.
OPTIONS = {"sync": "off", "replica_fetch_wait_max_ms": 20_000, "transaction_state_log_min_isr": 1}


@pytest.fixture(autouse=True)
def quiet():
    logging.disable(logging.WARNING)  # outages are logged
    yield
    logging.disable(logging.NOTSET)


def declare(cluster, **options):
    return cluster.declare_topic("stock", key=str, value=int, table=True, **options)


def fill(owner, cluster):
    """Write the rows, and return the table of `cluster`. Broker 0 leads both partitions, and broker 1 is next."""
    stock = declare(owner, partitions=2, replication_factor=3, min_insync_replicas=2)
    owner.reassign(stock, {0: [0, 1, 2], 1: [0, 1, 2]})
    if any(partition.leader for partition in stock.partitions):
        owner.elect_leaders("stock")
    owner.consumer_group("audit", [stock]).reset_offsets("earliest")
    table = declare(cluster)
    for key, value in ROWS.items():
        stock.write(value, key=key)
    assert all(partition.high_watermark for partition in stock.partitions)
    return table


def cause(owner, outage):
    for step in outage.split(", "):
        action, broker_id = step.split()
        getattr(owner.brokers[int(broker_id)], action)()


# -- calls ---------------------------------------------------------------------------------------------------


def consume(cluster, stock, seen):
    with cluster.consumer(stop_at_end=True, auto_offset_reset="earliest") as consumer:
        consumer.assign([(stock, 0), (stock, 1)])
        return sorted(int(record.value) for record in consumer)


def run_group(cluster, stock, seen):
    cluster.consumer_group("audit", [stock]).run(lambda record: seen.append(record.value), stop_at_end=True)
    return sorted(seen)


def run_queue(cluster, stock, seen):
    cluster.share_group("jobs", [stock]).run(lambda job: seen.append(job.value), stop_at_end=True)
    return sorted(seen)


def run_application(cluster, stock, seen):
    app = streamlog.Streams(cluster, "app")
    app.stream(stock).peek(seen.append)
    app.run(stop_at_end=True)
    return sorted(seen)


def end_offsets(cluster, stock, seen):
    with cluster.consumer() as consumer:
        return sum(consumer.end_offsets([(stock, 0), (stock, 1)]).values())


CALLS = {
    "read": (lambda _, stock, seen: sorted(record.value for record in stock.read()), VALUES),
    "last": (lambda _, stock, seen: sorted(record.value for record in stock.read(last=10)), VALUES),
    "get": (lambda _, stock, seen: {key: stock.get(key) for key in ROWS}, ROWS),
    "partition_read": (
        lambda _, stock, seen: sum(len(partition.read()) for partition in stock.partitions),
        len(ROWS),
    ),
    "high_watermark": (
        lambda _, stock, seen: sum(partition.high_watermark for partition in stock.partitions),
        len(ROWS),
    ),
    "end_offsets": (end_offsets, len(ROWS)),
    "sql": (
        lambda cluster, stock, seen: [row[0] for row in cluster.sql("SELECT COUNT(*) FROM stock")],
        [len(ROWS)],
    ),
    "lag": (
        lambda cluster, stock, seen: sum(cluster.consumer_group("audit", [stock]).lag().values()),
        len(ROWS),
    ),
    "stop_at_end": (consume, VALUES),
    "group": (run_group, VALUES),
    "queue": (run_queue, VALUES),
    "application": (run_application, VALUES),
}
WRITING = {"group", "queue", "application"}
IMMEDIATE = {"partition_read", "high_watermark", "end_offsets", "lag"}
"""In a reader, these calls do not wait for a running leader to store its high watermark."""

# -- outages -------------------------------------------------------------------------------------------------

UNKNOWN_END = (OffsetNotAvailableError,)
NO_COORDINATOR = (CoordinatorNotAvailableError, StreamlogTimeoutError)
OUTAGES = {
    "crash 0": (),
    "crash 1, crash 2": (),
    "stop 0, stop 1": (),
    "stop 1, stop 0": (),
    "stop 0, crash 1": (),
    "stop 2, stop 1, stop 0, start 1": (),
    "crash 0, crash 1": UNKNOWN_END,
    "crash 1, crash 0": UNKNOWN_END,
    "stop 2, stop 1, stop 0, start 2": (LeaderNotAvailableError,),
}
"""The errors that each outage may cause."""


def allowed_errors(call, process, outage):
    errors = OUTAGES[outage]
    if process == "reader" and errors is UNKNOWN_END:
        return ()  # it compares the replicas
    if "start" in outage and call in {"sql", "lag", *WRITING}:  # the internal topics have no leader
        return (LeaderNotAvailableError, *NO_COORDINATOR)
    return errors


@contextmanager
def clusters(path, process, simulation=None):
    """Yield the owner, and the cluster of the process that makes the calls."""
    with ExitStack() as stack:
        owner = stack.enter_context(
            streamlog.open(path, brokers=3, shared=process == "guest", runtime=simulation, **OPTIONS)
        )
        if process == "guest":
            yield owner, stack.enter_context(open_guest(path, runtime=simulation))
        elif process == "reader":
            yield owner, stack.enter_context(streamlog.open(path, mode="r", runtime=simulation))
        else:
            yield owner, owner


@cells(
    call={name: name for name in CALLS},
    process={name: name for name in ("owner", "guest", "reader")},
    outage={outage.replace(", ", "_").replace(" ", ""): outage for outage in OUTAGES},
    where=lambda call, process, **_: process != "reader" or call not in WRITING,
    sample=30,
)
def test_call_is_right_or_raises_in_time(tmp_path, call, process, outage):
    simulation = Simulation(seed=1)
    function, expected = CALLS[call]
    allowed, error = allowed_errors(call, process, outage), None
    seen = []  # a second run handles the records that the first one has left
    with clusters(tmp_path, process, simulation) as (owner, cluster):
        stock = fill(owner, cluster)
        cause(owner, outage)
        if process == "reader" and call in IMMEDIATE:
            simulation.sleep(0.2)
        started_ms = simulation.now_ms
        try:
            assert function(cluster, stock, seen) == expected
        except allowed as raised:
            error = raised
        assert simulation.now_ms - started_ms < 1000 * (TIMEOUT_SECONDS if error else 10)
        if isinstance(error, OffsetNotAvailableError):
            assert "stock-" in str(error) and "start broker 0 or 1" in str(error)
            owner.brokers[1].start()
            assert function(cluster, stock, seen) == expected


@pytest.mark.parametrize("process", ["owner", "guest"])
@pytest.mark.parametrize("outage", ["crash 0, crash 1", "stop 2, stop 1, stop 0"])
def test_outage_during_a_read_ends_it(tmp_path, process, outage):
    simulation = Simulation(seed=1)
    with clusters(tmp_path, process, simulation) as (owner, cluster):
        stock = fill(owner, cluster)
        with cluster.consumer(stop_at_end=True, default_api_timeout_ms=2_000) as consumer:
            consumer.assign([(stock, 0), (stock, 1)])
            cause(owner, outage)
            started_ms, seen = simulation.now_ms, []
            with pytest.raises((OffsetNotAvailableError, LeaderNotAvailableError), match="stock-"):
                seen.extend(consumer)
            assert simulation.now_ms - started_ms <= 2_200
            cause(owner, "start 0, start 1")
            assert sorted(int(record.value) for record in [*seen, *consumer]) == VALUES


@cells(
    call={name: name for name in CALLS if name not in WRITING},
    process={name: name for name in ("owner", "shared", "reader")},
    outage={outage.replace(" ", ""): outage for outage in ("pause 0", "crash 0", "crash 1")},
)
def test_call_outlasts_the_session_of_a_lost_broker(tmp_path, call, process, outage):
    """With a listener, a crashed broker keeps its role for a session, as a paused one does."""
    function, expected = CALLS[call]
    options = {
        **OPTIONS,
        "shared": process == "shared",
        "broker_session_timeout_ms": 1_500,
        "broker_heartbeat_interval_ms": 200,
    }
    with streamlog.open(tmp_path, brokers=3, **options) as owner, owner.listen(port=0), ExitStack() as stack:
        cluster = stack.enter_context(streamlog.open(tmp_path, mode="r")) if process == "reader" else owner
        stock = fill(owner, cluster)
        cause(owner, outage)
        if process == "reader" and call in IMMEDIATE:
            list(stock.read())
        assert function(cluster, stock, []) == expected


@pytest.mark.parametrize("outage", ["crash 0, crash 1", "crash 1, crash 0"])
def test_lag_metric_does_not_go_backward(tmp_path, outage):
    with clusters(tmp_path, "owner", Simulation(seed=1)) as (owner, _):
        group = owner.consumer_group("audit", [fill(owner, owner)])
        cause(owner, outage)
        assert group.offsets()  # the new coordinator has loaded it
        lags = [value["lag"] for name, value in owner.metrics().items() if "ConsumerLag,group=audit" in name]
        assert sum(lags) == len(ROWS)


def test_group_skips_nothing_if_a_truncation_moves_a_batch_across_the_end_of_a_growth():
    simulation = Simulation(seed=1)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        numbers = cluster.declare_topic("numbers", value=int, partitions=2, replication_factor=3)
        leader, *followers = numbers[0].replicas
        numbers.write(0, partition=0)
        cluster.network.partition({leader}, {*followers})
        with cluster.producer(acks=1) as producer:
            producer.send(numbers, -1, partition=0)  # the next leader will not have it
        numbers.add_partitions(3)
        simulation.sleep(12)
        cluster.network.heal()
        with cluster.producer(linger_ms=1_000) as producer:
            for number in 1, 2, 3:
                producer.send(numbers, number, partition=0)
        seen = []
        cluster.consumer_group("g", [numbers]).run(lambda record: seen.append(record.value), stop_at_end=True)
        assert seen == [0, 1, 2, 3]


def test_high_watermarks_are_handed_over_for_partitions_that_are_not_loaded(tmp_path):
    with clusters(tmp_path, "owner", Simulation(seed=1)) as (owner, _):
        fill(owner, owner)
    with clusters(tmp_path, "owner", Simulation(seed=1)) as (owner, _):
        cause(owner, "stop 0, stop 1")
        assert sorted(record.value for record in declare(owner).read()) == VALUES


def test_high_watermark_is_not_handed_to_a_replica_with_other_records(tmp_path):
    simulation = Simulation(seed=1)
    with clusters(tmp_path, "owner", simulation) as (owner, _):
        stock = fill(owner, owner)
        replica, end = brokers_of(owner).partition("stock", 0), stock[0].high_watermark
        owner.network.partition({0}, {1, 2})
        with owner.producer(acks=1) as producer:
            producer.send(stock, 7, key="lost", partition=0)
        simulation.sleep(12)
        stock.write(8, key="kept", partition=0)
        owner.brokers[0].fill_disk()  # it cannot truncate its log
        owner.network.heal()
        owner.brokers[1].stop()
        assert (replica.state.high_watermark, replica.state.log_end_offset) == (end, end + 1)


@pytest.mark.parametrize("outage", ["stop 0, stop 1", "crash 0, crash 1"])
def test_asyncio(monkeypatch, outage):
    monkeypatch.setattr(retrying, "DEFAULT_TIMEOUT_MS", 100)

    async def read(cluster, stock):
        return len([record async for record in stock.read()])

    async def get(cluster, stock):
        return len({await stock.get(key) for key in ROWS} - {None})

    async def lag(cluster, stock):
        return sum(
            (await cluster.consumer_group("audit", [stock], default_api_timeout_ms=100).lag()).values()
        )

    async def stop_at_end(cluster, stock):
        async with cluster.consumer(stop_at_end=True, default_api_timeout_ms=400) as consumer:
            await consumer.assign([(stock, 0), (stock, 1)])
            return len([record async for record in consumer])

    async def main():
        async with streamlog.aio.open(":memory:", brokers=3, **OPTIONS) as cluster:
            owner = blocking_of(cluster)
            await asyncio.to_thread(fill, owner, owner)
            stock = await declare(cluster)
            await asyncio.to_thread(cause, owner, outage)
            for call in read, get, lag, stop_at_end:
                with pytest.raises(OUTAGES[outage], match="stock-") if OUTAGES[outage] else nullcontext():
                    assert await call(cluster, stock) == len(ROWS)

    asyncio.run(main())


# -- other processes -----------------------------------------------------------------------------------------

READER_OUTAGES = [
    "crash 0, crash 1",
    "crash 0, crash 1, crash 2",
    "crash 2, crash 1, crash 0",
    "crash 0, crash 1, crash 2, start 2",
]


def write_uncommitted(owner):
    """Append a record that only the leader gets, if there is one."""
    if owner.topic("stock")[0].leader is not None:
        with owner.producer(acks=1) as producer:
            producer.send("stock", b"9", key=b"late", partition=0).result()


@pytest.mark.parametrize("has_elr", [True, False])
@pytest.mark.parametrize("outage", READER_OUTAGES)
def test_closed_directory_shows_exactly_the_acknowledged_records(tmp_path, outage, has_elr):
    options = {**OPTIONS, "eligible_leader_replicas": has_elr}
    with streamlog.open(tmp_path, brokers=3, runtime=Simulation(seed=1), **options) as owner:
        fill(owner, owner)
        cause(owner, outage)
        write_uncommitted(owner)
    with streamlog.open(tmp_path, mode="r") as reader:
        for name in CALLS.keys() - WRITING:
            function, expected = CALLS[name]
            assert function(reader, declare(reader), []) == expected, name


@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("outage", READER_OUTAGES[:2])
def test_commands_show_exactly_the_acknowledged_records(tmp_path, outage, is_running):
    def run(*arguments):
        command = [sys.executable, "-m", "streamlog", *arguments, "--dir", str(tmp_path)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout

    with streamlog.open(tmp_path, brokers=3, **OPTIONS) as owner:
        fill(owner, owner)
        cause(owner, outage)
        write_uncommitted(owner)
        if not is_running:
            owner.close()
        assert sorted(map(int, run("consume", "stock").split())) == VALUES
        assert json.loads(run("sql", "SELECT COUNT(*) AS n FROM stock", "--json")) == [{"n": len(ROWS)}]


# -- the topic of descriptions -------------------------------------------------------------------------------


def check_usable(cluster):
    """Declare, write and query a topic with a single replica."""
    notes = cluster.declare_topic("notes", value=str, partitions=2, min_insync_replicas=1)
    notes.write("tea")
    assert len(list(cluster.sql("SELECT * FROM notes"))) == 1


@pytest.mark.parametrize("process", ["owner", "guest"])
@pytest.mark.parametrize("history", ["created", "created_in_outage", "grown", "upgraded"])
def test_one_replica_of_the_descriptions_is_enough(tmp_path, process, history):
    simulation = Simulation(seed=1)
    options = {"sync": "off", "shared": process == "guest", "min_insync_replicas": 3, "runtime": simulation}
    with ExitStack() as stack:
        owner = stack.enter_context(
            streamlog.open(tmp_path, brokers=1 if history == "grown" else 3, **options)
        )
        if history == "created_in_outage":
            owner.brokers[2].stop()
        declare(owner, partitions=2, min_insync_replicas=1)
        if history == "created_in_outage":
            owner.brokers[2].start()
        elif history == "grown":
            owner.add_broker()
            owner.add_broker()
        elif history == "upgraded":
            owner.topic(FLOW_TOPIC).alter_config(dict.fromkeys(FLOW_OPTIONS))
            owner.reassign(FLOW_TOPIC, {0: [0]})
            simulation.sleep(5)
            owner.close()
            owner = stack.enter_context(streamlog.open(tmp_path, **options))
        simulation.sleep(5)
        cause(owner, "crash 0, crash 1")
        check_usable(
            owner if process == "owner" else stack.enter_context(open_guest(tmp_path, runtime=simulation))
        )


@pytest.mark.parametrize("is_reopened", [False, True])
def test_unchanged_declaration_needs_no_leader_of_the_descriptions(tmp_path, is_reopened):
    simulation = Simulation(seed=1)
    options = {"sync": "off", "unclean_leader_election_enable": True, "runtime": simulation}
    with ExitStack() as stack:
        cluster = stack.enter_context(streamlog.open(tmp_path, brokers=3, **options))
        declare(cluster, partitions=2, replication_factor=3, retention_ms="7d").write(1, key="tea")
        if is_reopened:
            cluster.close()
            cluster = stack.enter_context(streamlog.open(tmp_path, **options))
        cause(cluster, "stop 2, stop 1, stop 0, start 2")
        assert cluster.topic(FLOW_TOPIC)[0].leader is None  # the other topics have had unclean elections
        stock = declare(cluster, retention_ms="7d")
        stock.write(2, key="jam")
        assert (stock.get("tea"), stock.get("jam")) == (1, 2)
        with pytest.raises(LeaderNotAvailableError, match=FLOW_TOPIC):
            declare(cluster, retention_ms="8d")
        with pytest.raises(LeaderNotAvailableError, match=FLOW_TOPIC):
            check_usable(cluster)
        cluster.brokers[0].start()
        check_usable(cluster)
