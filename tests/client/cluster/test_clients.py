"""Producers and consumers that are garbage-collected without being closed."""

import asyncio
import gc
import threading
import warnings
import weakref
from contextlib import suppress

import pytest

import streamlog
import streamlog.aio
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.producing.producer import backend_of
from streamlog.errors import DeliveryError
from tests.support.collecting import until_collected
from tests.support.waiting import until

VALUES = [b"%d" % number for number in range(20)]


def fill(cluster):
    cluster.create_topic("clicks", replication_factor=len(cluster.brokers))
    with cluster.producer() as producer:
        producer.send_columns("clicks", VALUES)


@pytest.fixture(params=["one broker", "three brokers", "kafka"])
def cluster(request):
    with streamlog.open(":memory:", brokers=3 if request.param == "three brokers" else 1) as opened:
        fill(opened)
        if request.param != "kafka":
            yield opened
            return
        pytest.importorskip("confluent_kafka")
        with (
            opened.listen(port=0) as listener,
            streamlog.connect(f"kafka://127.0.0.1:{listener.port}") as remote,
        ):
            yield remote


@pytest.fixture
def local():
    with streamlog.open(":memory:") as opened:
        fill(opened)
        yield opened


def first_record(consumer):
    records = []
    until(lambda: records.extend(consumer.poll(0.02, max_records=1)) or records)
    return records[0]


class Service:
    """An owner whose listener and deserializer reference the consumer."""

    def __init__(self, group):
        self.revoked = []
        self.consumer = group.consumer(on_revoked=self.on_revoked, value_deserializer=self.decode)

    def on_revoked(self, partitions):
        self.revoked += partitions

    def decode(self, value):
        return value


def polled(group):
    consumer = group.consumer()
    first_record(consumer)
    return consumer


def with_callbacks(group):
    service = Service(group)
    first_record(service.consumer)
    return service


def iterated(group):
    records = iter(group.consumer())
    next(records)
    return records


def iterated_in_a_cycle(group):
    consumer = group.consumer()
    consumer.records = iter(consumer)
    next(consumer.records)
    return consumer


@pytest.mark.parametrize("use", [polled, with_callbacks, iterated, iterated_in_a_cycle])
def test_dropped_consumer_leaves_its_group_without_committing(cluster, use):
    group = cluster.consumer_group("g", ["clicks"], auto_commit_interval_ms=3_600_000)
    held = use(group)
    assert len(group.members()) == 1
    with pytest.warns(ResourceWarning, match="unclosed <Consumer group='g'") as caught:
        del held
        until_collected(lambda: any("group='g'" in str(warning.message) for warning in caught))
    until(lambda: not group.members() and not cluster._consumers)
    assert group.offsets() == {}
    with group.consumer() as successor:
        assert first_record(successor).offset == 0


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("enable_auto_commit", [True, False])
def test_dropped_consumer_that_was_iterated_to_the_end_auto_commits(cluster, enable_auto_commit):
    group = cluster.consumer_group("g", ["clicks"], enable_auto_commit=enable_auto_commit)
    assert [record.value for record in group.consumer(stop_at_end=True)] == VALUES
    until_collected(lambda: not cluster._consumers)
    assert group.offsets() == ({("clicks", 0): len(VALUES)} if enable_auto_commit else {})


def poll_and_drop(cluster):
    group = cluster.consumer_group("g", ["clicks"], auto_commit_interval_ms=3_600_000)
    record = first_record(group.consumer())
    until_collected(lambda: not cluster._consumers)
    return record


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("is_remote", [False, True])
def test_closing_the_cluster_commits_for_a_dropped_consumer(tmp_path, is_remote):
    if is_remote:
        pytest.importorskip("confluent_kafka")
    with streamlog.open(tmp_path) as owner, owner.listen(port=0) as listener:
        fill(owner)
        url = f"kafka://127.0.0.1:{listener.port}" if is_remote else str(tmp_path)
        offsets = []
        for _ in range(2):
            with streamlog.connect(url) as cluster:
                offsets.append(poll_and_drop(cluster).offset)
        assert offsets == [0, 1]


def fail(cluster):
    raise LookupError


def read_further(cluster):
    with cluster.consumer_group("g", ["clicks"]).consumer() as consumer:
        first_record(consumer)
        first_record(consumer)


def reset(cluster):
    cluster.consumer_group("g", ["clicks"]).reset_offsets("earliest")


def recreate_topic(cluster):
    cluster.delete_topic("clicks")
    fill(cluster)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("was_committed", [False, True])
@pytest.mark.parametrize(
    ("then", "next_offset"), [(fail, 0), (read_further, 2), (reset, 0), (recreate_topic, 0)]
)
def test_obsolete_positions_of_a_dropped_consumer_are_not_committed(
    tmp_path, was_committed, then, next_offset
):
    with suppress(LookupError), streamlog.open(tmp_path, sync="off") as cluster:
        fill(cluster)
        if was_committed:
            reset(cluster)
        poll_and_drop(cluster)
        then(cluster)
    with streamlog.open(tmp_path, sync="off") as cluster:
        assert cluster.consumer_group("g").offsets().get(("clicks", 0), 0) == next_offset


def test_iterator_keeps_its_consumer_open(local):
    records = iter(local.consumer_group("g", ["clicks"]).consumer(stop_at_end=True))
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        gc.collect()
        assert not [warning for warning in caught if "Consumer" in str(warning.message)]
    assert [record.value for record in records] == VALUES


@pytest.mark.parametrize("owner_is_older", [True, False])
def test_finalizer_of_the_owner_can_still_commit_and_close(local, owner_is_older):
    group, revoked = local.consumer_group("g", ["clicks"]), []

    class Owner:
        def __del__(self):
            self.consumer.close()

    owner = Owner() if owner_is_older else None
    consumer = group.consumer(on_revoked=revoked.extend)
    owner = owner or Owner()
    owner.consumer, owner.cycle = consumer, owner
    first_record(consumer)
    del owner, consumer
    until_collected(lambda: not local._consumers)
    assert group.offsets() == {("clicks", 0): 1}
    assert revoked == [("clicks", 0)]
    assert not local._consumers.never_closed


def test_consumer_resurrected_by_a_finalizer_stays_usable(local):
    pool = []

    class Pooled(Service):
        def __del__(self):
            pool.append(self)

    Pooled(local.consumer_group("g", ["clicks"]))
    until_collected(lambda: pool)
    with pool[0].consumer as consumer:
        assert first_record(consumer).value == b"0"
    assert pool[0].revoked == [("clicks", 0)]


def test_config_shows_the_deserializer_that_was_given(local):
    service = Service(local.consumer_group("g", ["clicks"]))
    with service.consumer as consumer:
        assert consumer.config.value_deserializer == service.decode


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_dropped_clients_release_their_threads_and_memory(cluster):
    before, states = set(threading.enumerate()), []
    for _ in range(3):
        producer, consumer = cluster.producer(linger_ms=60_000), cluster.consumer()
        producer.send("clicks", b"late")
        consumer.assign([("clicks", 0)])
        first_record(consumer)
        states += [weakref.ref(backend_of(producer)), weakref.ref(engine_of(consumer))]
    del producer, consumer
    until(lambda: not cluster._producers and not cluster._consumers)
    until_collected(lambda: not any(state() for state in states))
    assert "streamlog-producer" not in {thread.name for thread in set(threading.enumerate()) - before}
    with cluster.consumer() as reader:
        assert reader.end_offsets([("clicks", 0)]) == {("clicks", 0): len(VALUES) + 3}


def test_future_outlives_its_producer(cluster):
    assert cluster.producer(linger_ms=60_000).send("clicks", b"x").result().offset == len(VALUES)


def test_transaction_keeps_its_producer_open(local):
    transaction = local.producer(transactional_id="t").transaction()
    assert not local._producers._dropped and len(local._producers) == 1
    with transaction:
        pass


def test_failed_records_of_a_dropped_producer_are_reported_when_the_cluster_closes():
    with pytest.raises(DeliveryError), streamlog.open(":memory:") as cluster:
        cluster.create_topic("clicks")
        cluster.brokers[0].fill_disk()
        cluster.producer(delivery_timeout_ms=200, request_timeout_ms=100).send("clicks", b"x")
        until(lambda: not cluster._producers)


def test_dropped_asyncio_clients_are_closed():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            fill(cluster._blocking)
            group = cluster.consumer_group("g", ["clicks"], auto_commit_interval_ms=3_600_000)
            consumer = group.consumer(on_revoked=lambda partitions: None)
            assert (await anext(consumer)).offset == 0
            await cluster.producer().send("clicks", b"late")
            with pytest.warns(ResourceWarning, match="unclosed <Consumer") as caught:
                del consumer
                blocking = cluster._blocking
                await asyncio.to_thread(
                    until_collected, lambda: not (blocking._consumers or blocking._producers)
                )
                # The thread that drops the consumer warns afterwards.
                until(lambda: any("unclosed <Consumer" in str(warning.message) for warning in caught))
            async with group.consumer() as successor:
                assert (await anext(successor)).offset == 0

    asyncio.run(main())
