"""An owner hands the directory over to a process that needs it, and its clients continue."""

import shutil
import threading
from collections import Counter

import pytest

import streamlog
from streamlog.backends.local.opening import open_as_owner, open_for_command
from streamlog.errors import ClusterLockedError, ConfigError, UnsupportedOperationError
from streamlog.storage import guests
from tests.support.waiting import until


@pytest.mark.parametrize("brokers", [1, 3])
def test_clients_of_an_owner_continue_across_handovers(directory, brokers):
    program = directory.owner(brokers=brokers)
    for topic in ("t", "copies"):
        program.create_topic(topic, partitions=2, replication_factor=brokers)
    is_over, sent, failures = threading.Event(), Counter(), []

    def send(name, producer):
        try:
            while not is_over.wait(0.001):
                future = producer.send("t", b"%d" % sent[name], key=name)
                sent[name] += 1
                if name != b"batching":
                    future.result()
            producer.flush()
        except Exception as error:
            failures.append(error)

    producers = {b"waiting": program.producer(), b"batching": program.producer(linger_ms=20)}
    threads = [threading.Thread(target=send, args=pair) for pair in producers.items()]
    consumer = program.consumer_group("g", ["t"]).consumer(enable_auto_commit=False)
    transactional, seen = program.producer(transactional_id="copier"), []
    for thread in threads:
        thread.start()
    try:
        for _ in range(3):
            with transactional.transaction(consumer):
                records = consumer.poll(60)
                assert records
                transactional.send_many("copies", [(record.key, record.value) for record in records]).result()
                with open_as_owner(directory.path, sync="off") as server:
                    assert server.is_owner and not program.is_owner
                    before = sent[b"waiting"]
                    until(lambda before=before: sent[b"waiting"] > before + 3 or failures)
            seen += records
            until(lambda: program.is_owner)
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    assert not failures
    stored = [record for partition in program.topic("t") for record in partition.read(0, 1_000_000)]
    for name, count in sent.items():
        assert [int(record.value) for record in stored if record.key == name] == list(range(count))
    copies = [value for number in range(2) for value in directory.values(program, "copies", number)]
    assert sorted(copies) == sorted(record.value for record in seen)
    assert len({(record.partition, record.offset) for record in seen}) == len(seen)


def test_moved_producer_sees_later_changes_of_its_topic(directory):
    program = directory.owner()
    program.create_topic("t")
    producer = program.producer(linger_ms=60_000)
    batched = producer.send("t", b"batched")
    with open_as_owner(directory.path, sync="off") as server:
        assert batched.result().offset == 0
        server.topic("t").add_partitions(2)
        until(lambda: len(producer.partitions_for("t")) > 1)
        assert producer.send("t", b"later", partition=1).result().partition == 1


def test_listener_takes_the_directory_and_keeps_it(directory):
    remote = directory.remote()
    remote.run("cluster.create_topic('t'); producer = cluster.producer()")
    program = directory.owner()
    with program.listen():
        assert program.is_owner
        assert remote.run("result = producer.send('t', b'x').result().offset, cluster.is_owner") == (0, False)
        with pytest.raises(ClusterLockedError, match="already served"):
            open_as_owner(directory.path, sync="off")
        with pytest.raises(UnsupportedOperationError, match="accepts Kafka clients"):
            directory.guest().listen()
    assert remote.run("cluster.listen(); result = cluster.is_owner")
    assert not program.is_owner


def test_server_with_other_options_leaves_the_owner_alone(directory):
    program = directory.owner()
    with pytest.raises(ConfigError, match="sync"):
        open_as_owner(directory.path, sync="full")
    assert program.is_owner


def test_job_owns_the_directory_only_while_no_program_can(directory):
    with (
        open_for_command(directory.path),
        streamlog.open(directory.path, shared="guest", sync="off") as job,
        job.producer() as producer,
    ):
        job.create_topic("t")
        assert job.is_owner
        first, second = directory.remote(), directory.remote()
        assert first.run("result = cluster.is_owner")
        first.kill()
        producer.send("t", b"x").result()
        until(lambda: second.run("result = cluster.is_owner"))
        second.kill()
        assert producer.send("t", b"y").result().offset == 1
        until(lambda: job.is_owner)


def test_deleted_socket_and_guest_files_are_restored(directory):
    remote = directory.remote()
    program = directory.owner()
    program.create_topic("t")
    (directory.path / "OWNER").unlink()
    shutil.rmtree(directory.path / "guests")
    assert not directory.guest().is_owner
    until(lambda: len(guests.live_guests(str(directory.path))) == 3)
    shutil.rmtree(directory.path / "guests")
    remote.kill()
    assert program.producer().send("t", b"x").result().offset == 0
