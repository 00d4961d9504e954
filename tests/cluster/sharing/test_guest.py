"""The calls of a guest, and the state that survives the end of another process."""

import select

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.client.producing.producer import backend_of as producer_backend
from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import sockets
from streamlog.errors import (
    ConfigError,
    LogTruncationError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
)
from streamlog.testing import Simulation
from tests.support.waiting import until


@pytest.fixture
def simulation():
    return Simulation(seed=3)


def kill(cluster):
    """End an opening as the death of its process would: its clients neither leave nor abort."""
    backend_of(cluster).close()


def joined(cluster, group_id, **options):
    consumer = cluster.consumer_group(group_id, ["t"], **options).consumer()
    while not consumer.assignment:
        consumer.poll(0.01)
    return consumer


def open_transaction(cluster, name):
    producer = cluster.producer(transactional_id=name)
    transaction = producer.transaction()
    transaction.__enter__()
    producer.send("t", name.encode()).result()
    return producer, transaction


@pytest.mark.parametrize("brokers", [1, 3])
def test_acknowledged_record_is_visible_in_every_process(directory, brokers, monkeypatch):
    monkeypatch.setattr("streamlog.cluster.sharing.guest.WATERMARK_WAIT_MS", 60_000)  # slow is not stopped
    owner, guest = directory.owner(brokers=brokers), directory.guest()
    guest.create_topic("t", 1, brokers)
    consumer = guest.consumer()
    consumer.assign([("t", 0)])
    for offset, cluster in enumerate([owner, guest, owner]):
        cluster.producer().send("t", b"x").result()
        assert guest.topic("t")[0].high_watermark == offset + 1
        assert [record.offset for record in consumer.poll(0)] == [offset]


def test_acknowledged_record_is_visible_while_a_replica_is_down(directory, simulation):
    owner, guest = directory.owner(brokers=3, runtime=simulation), directory.guest(runtime=simulation)
    partition = owner.create_topic("t", 1, 3)[0]
    producer = guest.producer()
    for count, broker in enumerate(partition.replicas[:2], 1):
        owner.brokers[broker].crash()
        producer.send("t", b"x").result()
        assert guest.topic("t")[0].high_watermark == count


def test_consumer_detects_truncation_after_an_unclean_election(directory, simulation):
    owner, guest = directory.owner(brokers=3, runtime=simulation), directory.guest(runtime=simulation)
    leader, follower = owner.create_topic("t", 1, 2, unclean_leader_election_enable=True)[0].replicas
    producer, consumer = owner.producer(), guest.consumer(auto_offset_reset="none")
    consumer.assign([("t", 0)])
    consumer.seek(("t", 0), 0)
    producer.send("t", b"kept").result()
    owner.brokers[follower].stop()
    producer.send("t", b"lost").result()
    assert len(consumer.poll(1)) == 2
    owner.brokers[leader].crash()
    owner.brokers[follower].start()
    owner.producer().send_many("t", [(None, b"new")] * 3).result()
    with pytest.raises(LogTruncationError) as raised:
        consumer.poll(1)
    assert raised.value.next_offset == 1


def test_sleeping_consumer_is_woken_without_polling(directory, simulation):
    owner, guest = directory.owner(runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t")
    consumer, producer = guest.consumer(), owner.producer()
    consumer.assign([("t", 0)])
    for _ in range(3):
        begun_ms = simulation.now_ms
        simulation.spawn(lambda: (simulation.sleep(0.037), producer.send("t", b"x").result()))
        assert len(consumer.poll(5)) == 1
        assert simulation.now_ms - begun_ms == 37


@pytest.mark.parametrize("has_epoll", {False, hasattr(select, "epoll")})
def test_frames_larger_than_the_socket_buffer_arrive(directory, monkeypatch, has_epoll):
    if not has_epoll:
        monkeypatch.delattr(select, "epoll", raising=False)
    monkeypatch.setattr(sockets, "SEND_BUFFER_BYTES", 4096)
    directory.owner().create_topic("t")
    values = [bytes([number]) * 300_000 for number in range(8)]
    with directory.guest() as guest:
        guest.producer().send_many("t", [(None, value) for value in values]).result()
        assert directory.values(guest) == values
    directory.close()


def test_small_transaction_takes_one_commit(directory, simulation):
    owner, guest = directory.owner(runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t")
    owner.producer().send("t", b"input").result()
    consumer = guest.consumer_group("g", ["t"], enable_auto_commit=False).consumer()
    producer, store = guest.producer(transactional_id="x"), brokers_of(owner).broker.environment
    assert consumer.poll(5)
    before = store.last_transaction_id()
    with producer.transaction(consumer):
        producer.send("t", b"output")
    assert store.last_transaction_id() == before + 1
    assert guest.consumer_group("g").offsets() == {("t", 0): 1}


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("end", [kill, streamlog.Cluster.close])
def test_members_and_transactions_of_guests_outlive_the_owner(directory, simulation, end, brokers):
    owner = directory.owner(brokers=brokers, runtime=simulation)
    guest = directory.guest(runtime=simulation)
    owner.create_topic("t", 1, brokers)
    consumers = joined(owner, "of-owner"), joined(guest, "of-guest")
    [member] = guest.consumer_group("of-guest").members()
    _, (_, transaction) = open_transaction(owner, "owner"), open_transaction(guest, "guest")
    end(owner)
    simulation.sleep(1)
    transaction.__exit__(None, None, None)
    consumers[1].poll(0.1)
    assert guest.is_owner
    assert directory.values(guest) == [b"guest"]
    assert guest.consumer_group("of-guest").members() == [member]
    assert guest.consumer_group("of-owner").members() == []


@pytest.mark.parametrize("with_owner", [False, True])
def test_members_and_transactions_of_a_dead_guest_end_without_a_timeout(directory, simulation, with_owner):
    owner = directory.owner(runtime=simulation)
    victim, witness = directory.guest(runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t")
    joined(victim, "dynamic"), joined(victim, "static", group_instance_id="one")
    open_transaction(victim, "victim")
    witness.producer().send("t", b"plain").result()
    kill(victim)
    if with_owner:
        kill(owner)
    simulation.sleep(0.5)
    assert directory.values(witness) == [b"plain"]
    assert witness.consumer_group("dynamic").members() == []
    assert len(witness.consumer_group("static").members()) == 1
    assert len(list((directory.path / "guests").iterdir())) == 2 - with_owner


def test_death_of_a_guest_spares_the_new_holder_of_its_transactional_id(directory, simulation):
    directory.owner(runtime=simulation).create_topic("t")
    old, new = directory.guest(runtime=simulation), directory.guest(runtime=simulation)
    open_transaction(old, "x")
    _, transaction = open_transaction(new, "x")
    kill(old)
    simulation.sleep(0.5)
    transaction.__exit__(None, None, None)
    assert directory.values(new) == [b"x"]


def test_new_clients_of_a_successor_use_the_brokers_directly(directory):
    owner, guest = directory.owner(), directory.guest()
    owner.create_topic("t")
    old = guest.producer()
    owner.close()
    old.send("t", b"old").result()
    new = guest.producer()
    new.send("t", b"new").result()
    assert (
        producer_backend(new).sender.backend is brokers_of(guest) is not producer_backend(old).sender.backend
    )
    assert directory.values(guest) == [b"old", b"new"]


def test_successor_lists_only_the_topics_that_its_new_clients_know(directory, monkeypatch):
    owner, successor = directory.owner(), directory.guest()
    owner.close()
    until(lambda: successor.is_owner, seconds=60)
    kind, listed = type(brokers_of(successor).metadata), []
    apply = kind._apply

    def list_and_apply(metadata, turn):  # the turn is committed, so snapshots already show the topic
        listed.append(successor.topics == list(metadata.image.topics))
        apply(metadata, turn)

    monkeypatch.setattr(kind, "_apply", list_and_apply)
    directory.guest().create_topic("t")
    assert listed and all(listed)
    successor.producer().send("t", b"x").result()
    assert [record.value for record in successor.topic("t")[0].read()] == [b"x"]


def test_transaction_commits_although_a_broker_is_added_while_it_is_open(directory, simulation):
    owner, guest = directory.owner(runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t", 2)
    owner.producer().send("t", b"input", partition=0).result()
    consumer = guest.consumer_group("g", ["t"], enable_auto_commit=False).consumer()
    producer = guest.producer(transactional_id="x", linger_ms=10_000)
    backend = backend_of(guest).guest
    with producer.transaction(consumer):
        assert consumer.poll(5)
        producer.send("t", b"before", partition=0).result()
        stale = backend._status
        owner.add_broker()
        simulation.sleep(0.1)
        producer.send("t", b"after", partition=1)
        # The guest has not heard of the replicas yet, and does so with the next reply.
        backend._status = backend_of(owner)._host._guests[backend.incarnation].guest.status = stale
    assert directory.values(guest, partition=0) == [b"input", b"before"]
    assert directory.values(guest, partition=1) == [b"after"]
    assert guest.consumer_group("g").offsets()["t", 0] == 1


def test_takeover_ends_injected_faults(directory, simulation):
    owner, guest = directory.owner(brokers=3, runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t", 1, 3)
    owner.brokers[0].fill_disk()
    owner.brokers[1].pause()
    owner.brokers[2].crash()
    kill(owner)
    guest.producer().send("t", b"x").result()
    assert [broker.state for broker in guest.brokers] == ["running"] * 3


def test_admin_calls_are_forwarded(directory):
    owner, guest = directory.owner(), directory.guest()
    guest.create_topic("t").alter_config(retention_ms=5000)
    guest.alter_config({"log.retention.ms": 7000})
    guest.alter_client_quotas({"producer_byte_rate": 10}, user="alice")
    guest.add_broker().rack = "east"
    guest.reassign("t", {0: [1]})
    until(lambda: guest.topic("t")[0].leader == 1)
    assert owner.topic("t").config["retention.ms"] == "5000"
    assert guest.config == owner.config
    assert guest.client_quotas == owner.client_quotas != {}
    assert guest.brokers[1].rack == owner.brokers[1].rack == "east"
    assert (guest.clean().retained, guest.cluster_id) == (0, owner.cluster_id)
    with pytest.raises(TopicAlreadyExistsError):
        guest.create_topic("t")
    with pytest.raises(ConfigError, match="cannot be changed"):
        guest.alter_config({"max.readers": 2000})
    guest.backup(directory.path.parent / "copy")


def test_faults_need_the_owner(directory):
    directory.owner()
    guest = directory.guest()
    for call in (lambda: guest.network, guest.brokers[0].crash):
        with pytest.raises(UnsupportedOperationError, match="is_owner"):
            call()


def test_record_for_a_deleted_topic_fails_without_retries(directory, simulation):
    owner, guest = directory.owner(runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t")
    producer = guest.producer(linger_ms=10_000)
    producer.send("t", b"first").result()
    future = producer.send("t", b"lost")
    owner.delete_topic("t")
    assert isinstance(future.exception(), UnknownTopicOrPartitionError)
    owner.create_topic("t")
    assert producer.send("t", b"again").result().offset == 0
    assert simulation.now_ms < 100


def test_producer_sees_partitions_that_another_process_adds(directory, simulation):
    owner, guest = directory.owner(runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t")
    producer = guest.producer()
    producer.send("t", b"x").result()
    owner.topic("t").add_partitions(2)
    simulation.sleep(0.01)
    assert producer.send("t", b"x", partition=1).result().partition == 1


def test_read_only_cluster_shows_the_members_of_guests_across_a_takeover(directory):
    remote, guest = directory.remote(), directory.guest()
    guest.create_topic("t")
    with streamlog.open(directory.path, mode="r") as reader, joined(guest, "g"):
        assert len(reader.consumer_group("g").members()) == 1
        remote.kill()
        guest.producer().send("t", b"x").result()
        assert len(reader.consumer_group("g").members()) == 1
        assert directory.values(reader) == [b"x"]


def test_closing_during_a_takeover_is_silent_and_releases_the_lock(directory, caplog):
    for _ in range(10):
        owner, guest = directory.owner(), directory.guest()
        owner.close()
        guest.close()
        streamlog.open(directory.path, sync="off").close()
    assert not caplog.records


def test_streams_share_partitions_and_every_process_reads_all_keys(directory):
    owner, guest = directory.owner(), directory.guest()
    owner.create_topic("t", 4)
    apps = [streamlog.Streams(cluster, "app") for cluster in (owner, guest)]
    for app in apps:
        app.stream("t", key="str", value="str").group_by_key().count(store="counts")
    with apps[0], apps[1]:
        group = guest.consumer_group("app")
        until(lambda: [len(member.assignment) for member in group.members()] == [2, 2], seconds=60)
        guest.producer().send_many("t", [(b"%d" % (number % 20), b"x") for number in range(60)]).result()
        for app in apps:
            until(
                lambda app=app: dict(app.store("counts").items()) == {str(key): 3 for key in range(20)},
                seconds=60,
            )


def test_request_that_is_put_twice_is_sent_once(directory, monkeypatch):
    """The dispatcher's thread puts a request that it finds unsent, while its sender may be about to put it."""
    owner = directory.owner()
    owner.create_topic("t", partitions=2)
    guest = directory.guest()
    link = backend_of(guest).link
    put = link.put
    monkeypatch.setattr(link, "put", lambda pending: (put(pending), put(pending)))
    with guest.producer() as producer:
        for _ in range(3):
            producer.send("t", b"v").result()
    assert owner.metrics()["kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec"]["Count"] == 3
