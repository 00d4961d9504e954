"""With one broker, `process` stores each poll in one Commit, and uses a transaction only where it must."""

from contextvars import Context

import pytest
from msgspec.structs import replace

import streamlog
from streamlog import Record
from streamlog.client.producing.committer import Committer
from streamlog.client.services.cluster_clients import processing_producer
from streamlog.errors import IllegalStateError

KEYS = [b"%d" % number for number in range(20)]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as opened:
        opened.declare_topic("in", partitions=2)
        opened.declare_topic("out", partitions=2)
        with opened.producer() as producer:
            producer.send_many("in", [(key, key) for key in KEYS])
        yield opened


def run(cluster, handler, **options):
    group = cluster.consumer_group("g", ["in"], max_poll_records=options.pop("poll", 500))
    cluster.process(group, handler, "out", stop_at_end=True, **options)
    assert sum(group.lag().values()) == 0
    return sorted(record.key for record in cluster.topic("out").read())


def end_of(cluster):
    return sum(partition.high_watermark for partition in cluster.topic("out"))


def test_no_markers_and_no_transactional_id(cluster):
    assert run(cluster, lambda record: record.value, poll=3) == sorted(KEYS)
    assert end_of(cluster) == len(KEYS)
    assert "__transaction_state" not in cluster._backend.topics


def test_poll_above_the_limit_takes_a_transaction_without_being_handled_again(cluster):
    handled = []

    def handle(record):
        handled.append(record.key)
        return bytes(900_000)

    assert run(cluster, handle) == sorted(KEYS) == sorted(handled)
    assert end_of(cluster) > len(KEYS)


@pytest.mark.exclusive("it adds a broker")
def test_broker_is_added_during_a_poll(cluster):
    handled = []

    def handle(record):
        if len(handled) == 4:
            cluster.add_broker()
        handled.append(record.key)
        return record.value

    assert run(cluster, handle, poll=3) == sorted(KEYS) == sorted(handled)


def test_open_transaction_of_an_earlier_worker_is_aborted(cluster):
    earlier = processing_producer(cluster, transactional_id="g-process-0", transaction_timeout_ms=900_000)
    Context().run(earlier.transaction().__enter__)
    earlier.send("out", b"uncommitted", key=b"earlier").result()
    assert run(cluster, lambda record: record.value) == sorted(KEYS)
    assert end_of(cluster) == len(KEYS) + 2  # the aborted record, and its marker


def test_outputs_of_a_worker_that_its_group_has_removed_are_not_stored(cluster, monkeypatch):
    commit, refused = Committer.commit, []

    def commit_as_a_stranger(committer, request, timeout_ms):
        if request.offsets and not refused:
            refused.append(request)
            request.offsets = "g", replace(request.offsets[1], generation=request.offsets[1].generation - 1)
        return commit(committer, request, timeout_ms)

    monkeypatch.setattr(Committer, "commit", commit_as_a_stranger)
    assert run(cluster, lambda record: record.value, poll=7) == sorted(KEYS)
    assert refused and end_of(cluster) == len(KEYS)


def test_producer_options_apply(cluster):
    options = {"partitioner": lambda key, count, *_: 1, "compression": "zstd"}
    run(cluster, lambda record: bytes(10_000), producer=options)
    first, second = cluster.topic("out")
    assert (first.high_watermark, second.high_watermark) == (0, len(KEYS))
    assert second.size_bytes < 10_000


def test_records_keep_their_partitions_timestamps_headers_and_order(cluster):
    def handle(record):
        yield record.key, b"plain"
        yield Record(
            "out", partition=1, key=record.key, value=b"placed", timestamp=now_ms, headers=(("a", b"b"),)
        )

    now_ms = next(iter(cluster.topic("in").read())).timestamp - 5
    run(cluster, handle)
    placed = [record for record in cluster.topic("out").read() if record.value == b"placed"]
    assert {(record.partition, record.timestamp, record.headers) for record in placed} == {
        (1, now_ms, (("a", b"b"),))
    }
    for key in {record.key for record in cluster.topic("out")[1].read(0, 100) if record.value == b"plain"}:
        assert [one.value for one in cluster.topic("out")[1].read(0, 100) if one.key == key] == [
            b"plain",
            b"placed",
        ]


def test_handler_may_not_write_an_event_itself(cluster):
    with pytest.raises(IllegalStateError, match="return the record"):
        run(cluster, lambda record: cluster.topic("out").write(record.value))
