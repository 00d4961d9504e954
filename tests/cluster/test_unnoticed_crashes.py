"""With a listener, a crashed broker keeps its partitions for a session, and streamlog's own calls wait for that."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import nullcontext

import pytest

import streamlog
from streamlog.client import partition
from streamlog.errors import NetworkError, OffsetNotAvailableError
from streamlog.testing import MovingClock
from tests.support.waiting import until

pytestmark = pytest.mark.exclusive("it crashes this process's brokers")
SESSION_SECONDS = 25
OPTIONS = {
    "broker_session_timeout_ms": SESSION_SECONDS * 1000,
    "broker_heartbeat_interval_ms": 100,
    "offsets_topic_num_partitions": 1,
    "transaction_state_log_num_partitions": 1,
}


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(clock):
    with streamlog.open(":memory:", brokers=3, runtime=clock.runtime(), **OPTIONS) as opened:
        yield opened


@pytest.fixture
def orders(cluster):
    return fill(cluster)


def fill(cluster):
    topic = cluster.declare_topic(
        "orders", key=str, value=int, table=True, partitions=3, replication_factor=3
    )
    for number in range(6):
        topic.write(number, key=f"k{number}")
    cluster.listen()
    return topic


def test_leader_is_replaced_when_its_session_expires(cluster, clock, orders):
    old = orders[0].leader
    cluster.brokers[old].crash()
    clock.advance(SESSION_SECONDS / 5)
    assert orders[0].leader == old
    clock.advance(SESSION_SECONDS)
    assert orders[0].leader not in (old, None)


def test_stop_is_noticed_immediately(cluster, orders):
    old = orders[0].leader
    cluster.brokers[old].stop()
    assert orders[0].leader not in (old, None)


def test_crash_is_noticed_immediately_once_the_listener_is_closed(cluster):
    orders = cluster.create_topic("orders", partitions=2, replication_factor=3)
    cluster.listen().close()
    old = orders[0].leader
    cluster.brokers[old].crash()
    assert orders[0].leader not in (old, None)


def test_restart_ends_the_session_once(cluster, clock, orders):
    old = orders[0].leader
    cluster.brokers[old].crash()
    cluster.brokers[old].start()
    assert orders[0].leader != old
    until(lambda: old in orders[0].isr)
    cluster.elect_leaders("orders", [0])
    clock.advance(SESSION_SECONDS + 1)
    assert orders[0].leader == old


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 0, 1)])
def test_brokers_are_fenced_in_the_order_of_their_crashes_although_none_runs(cluster, clock, orders, order):
    for broker in order:
        cluster.brokers[broker].crash()
    clock.advance(SESSION_SECONDS + 1)
    assert orders[0].leader is None
    cluster.brokers[order[-1]].start()
    assert orders[0].leader == order[-1]
    assert len(list(orders.read())) == 6


def test_session_of_the_only_broker_expires_in_real_time():
    with streamlog.open(
        ":memory:", broker_session_timeout_ms=100, broker_heartbeat_interval_ms=20
    ) as cluster:
        orders = cluster.create_topic("orders", partitions=2)
        cluster.listen()
        cluster.brokers[0].crash()
        until(lambda: orders[0].leader is None)


@pytest.mark.parametrize("crashed", range(3))
def test_closing_does_not_wait_for_the_session(cluster, clock, orders, crashed):
    producer = cluster.producer()
    cluster.brokers[crashed].crash()
    sent = producer.send(orders, 6, key="k6")
    started_ms = clock.monotonic_ms()
    cluster.close()
    assert sent.result().offset >= 0
    assert clock.monotonic_ms() - started_ms < SESSION_SECONDS * 1000 / 2


def consume(cluster, orders):
    with cluster.consumer(group_id="billing", auto_offset_reset="earliest") as consumer:
        consumer.subscribe(orders)
        records = []
        until(lambda: records.extend(consumer.poll(0.05)) or len(records) == 6)
        consumer.commit()
    return cluster.consumer_group("billing").lag()


def transact(cluster, orders):
    with cluster.producer(transactional_id="bank") as producer, producer.transaction():
        for number in range(6):
            producer.send(orders, number, key=f"new{number}")
    return len(list(orders.read()))


def work(cluster, orders):
    with cluster.share_group("jobs", [orders]).consumer() as consumer:
        jobs = []
        until(lambda: jobs.extend(consumer.poll(0.05)) or len(jobs) >= 6)
    return len({job.key for job in jobs})


CALLS = {
    "write": (lambda _, orders: len([orders.write(7, key=f"k{number}") for number in range(6)]), 6),
    "read": (lambda _, orders: len(list(orders.read())), 6),
    "get": (lambda _, orders: [orders.get(f"k{number}") for number in range(6)], [*range(6)]),
    "update": (
        lambda _, orders: [orders.update(f"k{n}", lambda old: old + 1) for n in range(6)],
        [*range(1, 7)],
    ),
    "offsets": (lambda _, orders: orders[0].high_watermark, 2),
    "sql": (lambda cluster, _: [tuple(row) for row in cluster.sql("SELECT COUNT(*) FROM orders")], [(6,)]),
    "declare": (lambda cluster, _: cluster.declare_topic("new", value=int, partitions=2).name, "new"),
    "lag": (lambda cluster, orders: set(consume(cluster, orders).values()), {0}),
    "transaction": (transact, 12),
    "queue": (work, 6),
}


@pytest.mark.parametrize("crashed", range(3))
@pytest.mark.parametrize("name", CALLS)
def test_own_call_waits_for_the_failover(cluster, clock, orders, name, crashed):
    call, expected = CALLS[name]
    cluster.brokers[crashed].crash()
    assert through_the_session(clock, call, cluster, orders) == expected


@pytest.mark.parametrize("name", ["read", "offsets"])
@pytest.mark.parametrize("handle", [{"mode": "r"}, {"shared": True}], ids=["reader", "shared"])
def test_other_handle_in_the_process_waits_for_the_failover(tmp_path, clock, handle, name):
    call, expected = CALLS[name]
    options = {"runtime": clock.runtime(), "shared": "shared" in handle, **OPTIONS}
    with streamlog.open(tmp_path, brokers=3, sync="off", **options) as cluster:
        orders = fill(cluster)
        with nullcontext(cluster) if "shared" in handle else streamlog.open(tmp_path, **handle) as other:
            topic = other.topic("orders") if other is not cluster else orders
            cluster.brokers[0].crash()
            assert through_the_session(clock, call, other, topic) == expected


def test_property_waits_for_the_new_leader_whenever_the_session_ends(cluster, clock, orders, monkeypatch):
    errors = [NetworkError("crashed"), NetworkError("crashed"), OffsetNotAvailableError("elected")]
    view_of = partition.settled_view_of

    def failing_over(hosted):
        if errors:
            clock.advance(0.4)
            raise errors.pop(0)
        return view_of(hosted)

    monkeypatch.setattr(partition, "settled_view_of", failing_over)
    assert orders[0].high_watermark == 2


def through_the_session(clock, call, *arguments):
    """Return the result of a call, skipping the session in two steps. A busy machine can only make it less strict."""
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(call, *arguments)
        for seconds in 3, SESSION_SECONDS - 2.9:  # a property waits for only a second after the session
            wait([result], 0.1)
            clock.advance(seconds)
        return result.result()
