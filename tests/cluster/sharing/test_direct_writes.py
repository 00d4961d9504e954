"""The host's fast path stores the same records, producer states and metrics as a turn."""

import threading

import pytest

import streamlog
from streamlog._native import speedups
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions import direct_writes
from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import frames, host
from streamlog.cluster.sharing.host_watches import HostWatches
from tests.client.producing.direct_writes import TOPICS, counted, records, send_all
from tests.support.sharing import guest_of
from tests.support.waiting import SECONDS_MAX, until

pytestmark = pytest.mark.skipif(speedups is None, reason="the C extension is not in use")


@pytest.fixture
def direct_results(monkeypatch):
    """The results of the batches that took the fast path."""
    results = []

    def write_directly(*arguments):
        written = direct_writes.write_directly(*arguments)
        results.extend(written or ())
        return written

    monkeypatch.setattr(host, "write_directly", write_directly)
    return results


def send_until_direct(producer, direct_results):
    """Send to partition 0 until a record takes the fast path."""
    until(lambda: producer.send("t", b"first", partition=0).result() and direct_results)


def broker_counts(cluster):
    return {
        name: count for name, count in counted(cluster).items() if "MessagesIn" in name or "BytesIn" in name
    }


@pytest.mark.parametrize("sync", ["off", "full"])
@pytest.mark.parametrize("seed", range(4))
def test_fast_path_and_turn_write_the_same_log(tmp_path, direct_results, seed, sync):
    outcomes = []
    for is_direct in (False, True):
        path = tmp_path / str(is_direct)
        with guest_of(path, sync=sync) as guest, streamlog.open(path, shared=True, sync=sync) as owner:
            guest.create_topic("t", partitions=2, config={"max.message.bytes": "3000"} if seed else {})
            if not is_direct:
                brokers_of(owner).writer = None
            results = send_all(guest, seed)
            tables = [brokers_of(owner).partition("t", number).producers for number in (0, 1)]
            states = [list(table.states.values()) for table in tables]
            outcomes.append((results, records(guest), states, broker_counts(owner)))
            assert bool(direct_results) == is_direct
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize(
    "config",
    [config for config in TOPICS if config.keys() - {"max.message.bytes", "cleanup.policy"}],
    ids=str,
)
def test_topic_with_further_rules_takes_turns(directory, direct_results, config):
    directory.owner().create_topic("t", partitions=2, config=config)
    with directory.guest().producer() as producer:
        for _ in range(20):
            producer.send("t", b"v", key=b"k").result()
    assert direct_results == []


def test_batch_is_stored_once_if_its_reply_is_lost(directory, direct_results, monkeypatch):
    directory.owner().create_topic("t", partitions=2)
    guest, send_results, lost = directory.guest(), host.Host._send_results, []

    def lose_reply(server, session, number, entries, results):
        if results[0] is direct_results[-1] and len(lost) < 3:
            lost.append(results[0].base_offset)
            backend_of(guest).link.reconnect()
        else:
            send_results(server, session, number, entries, results)

    with guest.producer() as producer:
        send_until_direct(producer, direct_results)
        before = directory.values(guest)
        monkeypatch.setattr(host.Host, "_send_results", lose_reply)
        offsets = [producer.send("t", b"%d" % number, partition=0).result().offset for number in range(50)]
    assert len(lost) == 3
    assert offsets == list(range(len(before), len(before) + 50))
    assert directory.values(guest) == [*before, *(b"%d" % number for number in range(50))]


def test_batch_takes_a_turn_if_the_partition_changes_after_its_check(directory, direct_results, monkeypatch):
    owner = directory.owner()
    owner.create_topic("t", partitions=2)
    guest, observed = directory.guest(), direct_writes.observed

    def write_meanwhile(*arguments):
        other.send("t", b"other", partition=0).result()
        return observed(*arguments)

    with guest.producer() as producer, owner.producer() as other:
        send_until_direct(producer, direct_results)
        monkeypatch.setattr(direct_writes, "observed", write_meanwhile)
        offset = producer.send("t", b"last", partition=0).result().offset
        (state,) = brokers_of(owner).partition("t", 0).producers.states.values()
    assert directory.values(guest)[offset - 1 :] == [b"other", b"last"]
    assert state.last_offset == offset


def test_fast_path_wakes_the_consumer_of_a_guest(directory, direct_results, monkeypatch):
    directory.owner().create_topic("t", partitions=2)
    listeners, notified, handle = [], threading.Event(), HostWatches.handle

    def notice_listen(watches, frame):
        handle(watches, frame)
        if type(frame) is frames.Listen:
            listeners.append(watches)

    def awaits_next_change(watches):
        """Every guest sends Listen when it connects. The host answers it once, and also for a new watch."""
        return watches._watches and not watches._partition_watcher.ready and watches._listening.is_on

    def wakes_after_direct_write():
        until(lambda: consumer.poll(0.001) == [] and any(map(awaits_next_change, listeners)))
        notified.clear()
        offset = producer.send("t", b"new", partition=0).result().offset
        assert notified.wait(SECONDS_MAX)
        return direct_results[-1].base_offset == offset

    monkeypatch.setattr(HostWatches, "handle", notice_listen)
    reader = directory.guest()
    watches = backend_of(reader).watches
    on_changed = watches.on_changed
    monkeypatch.setattr(watches, "on_changed", lambda log_ids: (on_changed(log_ids), notified.set()))
    with directory.guest().producer() as producer, reader.consumer() as consumer:
        send_until_direct(producer, direct_results)
        consumer.assign([("t", 0)])
        until(wakes_after_direct_write)
