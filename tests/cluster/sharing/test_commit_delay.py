"""On a slow disk, guests that write in a loop share each sync, and other writes are not delayed."""

from contextlib import ExitStack
from functools import partial

import pytest

from streamlog.backends.local.admin import brokers_of
from streamlog.cluster.sharing.commit_delay import CommitDelay, Writer
from streamlog.storage.journal import Journal
from streamlog.testing import Simulation
from tests.support.sharing import open_guest


def commits(sync_us, pauses_us, count=1_000):
    """Model guests that pause between writes. Return each commit's number of requests and its delay."""
    delay, pauses = CommitDelay(), {Writer(): pause for pause in pauses_us}
    due, now_us, found = dict(pauses), 0, []
    for _ in range(count):
        now_us = begun_us = max(now_us, min(due.values()))
        while True:
            for writer in [writer for writer in due if due[writer] <= now_us]:
                del due[writer]
                delay.arrived(writer)
            if not (wait_ms := delay.wait_ms(now_us)):
                break
            now_us = min(now_us + wait_ms * 1_000, *due.values())
        found.append((len(pauses) - len(due), now_us - begun_us))
        now_us += sync_us
        delay.committed(now_us, sync_us)
        due = {writer: due.get(writer, now_us + pause) for writer, pause in pauses.items()}
    return found


def test_guests_that_write_in_a_loop_share_every_sync():
    assert {requests for requests, _ in commits(1_200, [150, 200, 300, 400])[2:]} == {4}


@pytest.mark.parametrize(
    ("sync_us", "pauses_us"), [(1_200, [100]), (200, [50, 60, 70]), (0, [1, 2]), (1_200, [9_000, 9_000])]
)
def test_single_guest_fast_disk_and_occasional_writes_are_not_delayed(sync_us, pauses_us):
    assert not any(delay_us for _, delay_us in commits(sync_us, pauses_us))


def test_slow_guest_rarely_delays_a_fast_one():
    delays_us = [delay_us for _, delay_us in commits(2_000, [100, 5_000]) if delay_us > 100]
    assert 0 < len(delays_us) < 12 and max(delays_us) <= 2_500


def test_journal_times_its_syncs_only_if_commits_wait_for_them(directory):
    for sync in ("normal", "full"):
        with directory.owner(sync=sync) as owner, owner.producer() as producer:
            owner.create_topic("t", exist_ok=True)
            journal = brokers_of(owner).journal
            journal.commit_sync_us = -1
            for _ in range(120):
                producer.send("t", b"x").result()
            journal.sync()
            assert (journal.commit_sync_us >= 0) == (sync == "full")


@pytest.mark.parametrize("sync_us", [100, 8_000])
def test_host_stores_the_same_records_in_fewer_commits_on_a_slow_disk(tmp_path, monkeypatch, sync_us):
    monkeypatch.setattr(Journal, "commit_sync_us", property(lambda _: sync_us, lambda *_: None))
    values = [b"%d" % number for number in range(20)]
    simulation = Simulation(seed=1)
    with ExitStack() as stack:
        owner, *guests = [
            stack.enter_context(open_guest(tmp_path, runtime=simulation, sync="full")) for _ in range(4)
        ]
        topic = owner.create_topic("t", partitions=3)
        commit_id = brokers_of(owner).broker.environment.last_transaction_id

        def write(number):
            with guests[number].producer() as producer:
                for value in values:
                    producer.send("t", value, partition=number).result()
                    simulation.waiter().wait(3 + number)

        before = commit_id()
        for task in [simulation.spawn(partial(write, number)) for number in range(3)]:
            task.join()
        assert (commit_id() - before <= len(values) + 5) == (sync_us == 8_000)
        assert [[record.value for record in topic[number].read(0, 100)] for number in range(3)] == [
            values
        ] * 3
