"""A guest sends its watches to the host when a consumer first sleeps, and misses no change because of that."""

import pytest

from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import frames
from streamlog.cluster.sharing.guest_watches import GuestWatches
from tests.support.waiting import until

LISTEN = frames.encode(frames.Listen())


@pytest.fixture
def guest(directory):
    directory.owner().create_topic("t", partitions=2)
    return directory.guest()


def watch_of(partition):
    return frames.WatchPartition(partition.log_id, "t", partition.number)


def test_only_the_watches_that_exist_at_a_sleep_are_sent(guest):
    backend = backend_of(guest)
    brief = backend.partition("t", 0)
    lasting = backend.partition("t", 1)
    sent = []
    watches = GuestWatches(backend.runtime, sent.append)
    watches.add(brief)
    watches.add(lasting)
    watches.remove(brief)
    assert sent == []
    for _ in range(2):
        watches.sleep(backend.watcher())
    assert sent == [frames.encode(watch_of(lasting)), LISTEN]
    watches.add(brief)
    assert watches.subscriptions() == [watch_of(lasting), frames.Listen()]
    watches.remove(lasting)
    assert sent[2:] == [frames.encode(frames.UnwatchPartition(lasting.log_id))]


def test_interrupted_watch_is_sent_at_the_next_sleep(guest):
    def send(data):
        sent.append(data)
        if len(sent) == 1:
            raise KeyboardInterrupt

    backend = backend_of(guest)
    partition = backend.partition("t", 0)
    sent = []
    watches = GuestWatches(backend.runtime, send)
    watches.add(partition)
    with pytest.raises(KeyboardInterrupt):
        watches.sleep(backend.watcher())
    watches.sleep(backend.watcher())
    assert sent[1:] == [frames.encode(watch_of(partition)), LISTEN]


def test_write_between_the_last_check_and_the_first_sleep_wakes_the_watcher(guest):
    backend = backend_of(guest)
    watcher = backend.watcher()
    watcher.watch(backend.partition("t", 1), None)
    while watcher.take():
        pass
    guest.topic("t").write(b"new", partition=1)
    backend.watches.sleep(watcher)
    until(lambda: watcher.waiter.wait(0))
