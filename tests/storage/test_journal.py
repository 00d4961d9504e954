"""The redo journal and recovery. tests/acceptance/power_loss checks them against a model of the disk."""

import errno
import fcntl
import os
import random
import shutil
import statistics
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import lmdb.verify
import pytest

import streamlog
from streamlog._native import speedups
from streamlog.client.services.internals import backend_of
from streamlog.errors import (
    CorruptStoreError,
    DiskFullError,
    ReentrantCallError,
    StreamlogError,
)
from streamlog.runtime import ThreadedRuntime
from streamlog.storage import durable_snapshots, filesystem, journal, journal_format, log, recovery
from streamlog.storage.env import Environment
from streamlog.storage.env_files import verify_file
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.storage.journal import Journal
from streamlog.storage.journal_inspection import inspect
from tests.support.waiting import until

MODES = ("full", "normal")
DATA = "broker-0/data.mdb"
needs_extension = pytest.mark.skipif(speedups is None, reason="tests the C extension")


@pytest.fixture
def path(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def syncs(monkeypatch):
    """The descriptors that Python code has synced through the journal's function."""
    found, sync = [], filesystem.sync_data
    monkeypatch.setattr(
        filesystem, "sync_data", lambda descriptor: (found.append(descriptor), sync(descriptor))
    )
    return found


def opened(path, **options):
    cluster = streamlog.open(path, **options)
    cluster.create_topic("t", replication_factor=len(cluster.brokers), exist_ok=True)
    return cluster


def send(cluster, *values, **options):
    with cluster.producer(**options) as producer:
        for value in values:
            producer.send("t", value).result()


def send_in_python(cluster, *values):
    send(cluster, *values, compression="zstd")  # the C extension leaves compressed batches to Python


def values_in(path, **options):
    with streamlog.open(path, **options) as cluster:
        return [record.value for record in cluster.topic("t")[0].read(0, 10**6)]


def copy_of(cluster, name="copy"):
    """Copy an idle open cluster, which gives what a kill would leave."""
    backend = backend_of(cluster)
    with backend.journal.lock, backend.journal._checkpoint_lock:
        return Path(shutil.copytree(cluster.path, cluster.path.with_name(name)))


def lose_unsynced_pages(path, before, seed=0):
    """Revert a random half of the data file's pages to their contents in `before`."""
    generator, data = random.Random(seed), bytearray((path / DATA).read_bytes())
    for start in range(0, len(data), 4096):
        if generator.random() < 0.5:
            data[start : start + 4096] = before[start : start + 4096].ljust(4096, b"\0")
    (path / DATA).write_bytes(data)


@pytest.fixture(params=MODES)
def torn(request, path):
    """A directory after a power loss, and the values that it must still have."""
    values = [b"%d" % number * 50 for number in range(40)]
    with opened(path, sync=request.param) as cluster:
        before = (path / DATA).read_bytes()
        send(cluster, *values[:20])
        send_in_python(cluster, *values[20:])
        copy = copy_of(cluster)
    lose_unsynced_pages(copy, before)
    return copy, values


@pytest.mark.parametrize("options", [{}, {"mode": "r"}, {"sync": "off"}, {"disk_bytes_max": 2**24}])
def test_first_process_reads_all_of_a_torn_store(torn, options):
    copy, values = torn
    assert values_in(copy, **options) == values
    with streamlog.open(copy, mode="r") as reader:
        assert not reader.verify().problems


def test_backup_of_a_torn_store_is_complete(torn, tmp_path):
    copy, values = torn
    with streamlog.open(copy, mode="r") as reader:
        reader.backup(tmp_path / "backup")
    assert values_in(tmp_path / "backup") == values


def test_interrupted_recovery_is_repeated(torn, monkeypatch):
    copy, values = torn
    with monkeypatch.context() as patch:
        patch.setattr(recovery, "_mark_clean", lambda *_: sys.exit())
        with pytest.raises(SystemExit):
            streamlog.open(copy)
    assert values_in(copy) == values


@pytest.mark.parametrize("folder", ["broker-0", "metadata"])
def test_store_that_is_put_back_later_is_still_recovered(torn, tmp_path, folder):
    copy, values = torn
    (copy / folder).rename(tmp_path / "away")
    with pytest.raises(CorruptStoreError):
        streamlog.open(copy)
    (tmp_path / "away").rename(copy / folder)
    assert values_in(copy) == values


def test_opener_takes_over_from_a_recovery_that_is_failing(torn, monkeypatch):
    copy, values = torn
    flock = recovery._flock
    with open(copy / "FORMAT") as failing:
        fcntl.flock(failing, fcntl.LOCK_EX)

        def release_when_awaited(descriptor, operation, **options):
            if operation == fcntl.LOCK_SH:
                fcntl.flock(failing, fcntl.LOCK_UN)
            return flock(descriptor, operation, **options)

        monkeypatch.setattr(recovery, "_flock", release_when_awaited)
        assert values_in(copy) == values


def test_file_size_in_a_steady_state_is_synced(path, syncs):
    with opened(path) as cluster:
        backend = backend_of(cluster)
        with backend.journal.lock:
            backend.journal._checkpoint_now()
            with open(path / DATA, "ab") as file:
                file.write(bytes(4096))  # as a commit does that then finds the disk full
            syncs.clear()
            backend.journal._checkpoint_now()
        assert backend.broker.environment.journaled.descriptor in syncs


def test_finalizer_cannot_commit_inside_a_checkpoint(path):
    with opened(path) as cluster, cluster.producer() as producer:
        with backend_of(cluster).journal._checkpoint_lock, pytest.raises(ReentrantCallError):
            producer.send("t", bytes(300_000)).result()
        producer.flush()
        assert len(values_in(copy_of(cluster))) == 1


def test_full_directory_without_a_journal_can_be_opened_repeatedly(path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    opened(path, sync="off").close()
    monkeypatch.setattr(journal_format, "write_all", full)
    assert [values_in(path), values_in(path)] == [[], []]


def test_foreign_store_is_not_overwritten(torn, tmp_path):
    with opened(tmp_path / "other") as other:
        send(other, *[b"x"] * 100)
    foreign = (tmp_path / "other" / DATA).read_bytes()
    (torn[0] / DATA).write_bytes(foreign)
    with pytest.raises(CorruptStoreError):
        streamlog.open(torn[0])
    assert (torn[0] / DATA).read_bytes() == foreign


KILLED = """
import os, sys, streamlog
cluster = streamlog.open(sys.argv[1], sync="normal")
cluster.producer().send("t", sys.argv[2].encode()).result()
os._exit(0)
"""


def test_kill_does_not_disturb_a_reader(path, monkeypatch):
    opened(path).close()
    monkeypatch.setattr(recovery, "_recover", None)
    with streamlog.open(path, mode="r") as reader:
        for value in ("one", "two"):
            subprocess.run([sys.executable, "-c", KILLED, path, value], check=True)
        assert values_in(path) == [b"one", b"two"]
        assert [record.value for record in reader.topic("t")[0].read()] == [b"one", b"two"]


@pytest.mark.parametrize("sync", MODES)
def test_ring_wraps_and_large_commits_bypass_it(path, sync, monkeypatch):
    monkeypatch.setattr(journal, "CHECKPOINT_COMMITS", 8)
    monkeypatch.setattr(journal, "RING_END", journal.RING_START + 20_000)
    monkeypatch.setitem(journal.ENTRY_BYTES_MAX, sync, 8_000)
    generator, values = random.Random(1), []
    with opened(path, sync=sync) as cluster:
        for number in range(12):
            some = [
                generator.randbytes(generator.choice([10] * 8 + [3_000] * 4 + [9_000])) for _ in range(15)
            ]
            send(cluster, *some)
            values += some
            assert values_in(copy_of(cluster, f"copy{number}"), mode="r") == values
    assert (path / "JOURNAL").stat().st_size <= journal.RING_END


def test_deletions_are_replayed(path):
    with opened(path) as cluster:
        send(cluster, b"a", b"b", b"c")
        cluster.topic("t")[0].delete_records(2)
        cluster.clean()
        with streamlog.open(copy_of(cluster), mode="r") as reader:
            assert [record.value for record in reader.topic("t")[0].read(2)] == [b"c"]
            assert not reader.verify().problems


@pytest.mark.parametrize(("sync", "brokers", "expected"), [("full", 1, 1), ("full", 3, 1), ("normal", 3, 0)])
def test_syncs_per_commit(path, syncs, sync, brokers, expected):
    counts = []
    with (
        opened(path, sync=sync, brokers=brokers, flush_ms=10**8) as cluster,
        cluster.producer(compression="zstd", acks="all") as producer,
    ):
        for _ in range(30):
            before = len(syncs)
            producer.send("t", b"x").result()
            counts.append(len(syncs) - before)
    assert min(counts) == expected  # background work can only add syncs


@needs_extension
@pytest.mark.parametrize(("sync", "brokers", "expected"), [("full", 1, 0), ("full", 3, 1), ("normal", 3, 0)])
def test_writeback_starts_once_before_a_shared_sync(path, monkeypatch, sync, brokers, expected):
    started, counts = [], []
    monkeypatch.setattr(speedups, "start_writeback", started.append)
    with opened(path, sync=sync, brokers=brokers) as cluster, cluster.producer(acks="all") as producer:
        for _ in range(60):
            before = len(started)
            producer.send("t", b"x").result()
            counts.append(len(started) - before)
    assert statistics.mode(counts) == expected  # background work can change the number of commits


@pytest.mark.parametrize("sync", MODES)
def test_stamps_are_durable_before_the_metadata_store_records_them(path, monkeypatch, sync):
    opened(path, sync=sync, brokers=3).close()
    commit, was_synced = WriteTransaction.commit, []

    def check(transaction):
        commit(transaction)
        if transaction.environment.journaled is None:
            was_synced.append(transaction.environment.journal.is_synced)

    monkeypatch.setattr(WriteTransaction, "commit", check)
    with streamlog.open(path, sync=sync):
        assert was_synced[0]


@pytest.fixture
def lone_store(tmp_path):
    """A journaled store without a broker, whose next entries need no preparation."""
    own_journal = recovery.open_journal(str(tmp_path), "normal", ThreadedRuntime())
    environment = Environment.open(tmp_path / "store", sync="normal", journal=own_journal, is_journaled=True)
    for value in (b"first", bytes(300_000)):  # the second makes the file grow
        put(environment, b"key", value)
    yield environment
    environment.close()
    own_journal.close()


def put(environment, key, value):
    transaction = environment.write()
    transaction.put(key, value)
    transaction.commit()


def recovered_copy(environment):
    """Copy an open store and its journal, recover the copy, and return the store's new folder."""
    original = Path(environment.location).parent
    copy = shutil.copytree(original, original / "copy")
    recovery._recover(inspect(str(copy)))
    return copy / "store"


def test_replay_of_a_shrinking_value_leaves_no_spare_pages(lone_store):
    for size in (16_000, 10_000, 3_000):
        put(lone_store, b"key", b"x" * size)
    copy = recovered_copy(lone_store)
    assert lmdb.verify.verify(str(copy)) == []
    with closing(Environment.open(copy)) as recovered, recovered.snapshot() as snapshot:
        assert snapshot.get(b"key") == b"x" * 3_000


@pytest.mark.parametrize("extra_commits", [0, 1])
def test_recovery_that_only_rolls_back_leaves_valid_meta_pages(lone_store, extra_commits):
    for _ in range(extra_commits):  # the steady snapshot's meta page alternates between the two
        put(lone_store, b"other", b"value")
    lone_store.journal.release_pages()
    unjournaled = lone_store.write()
    unjournaled.put(b"key", b"lost")
    lone_store.journal._pin(lone_store.journaled)
    unjournaled.transaction.commit()
    copy = recovered_copy(lone_store)
    assert verify_file(copy) == []
    with closing(Environment.open(copy)) as recovered, recovered.snapshot() as snapshot:
        assert snapshot.get(b"key") == bytes(300_000)


@needs_extension
@pytest.mark.parametrize(
    "changes",
    [
        *([b"key", bytes(size)] for size in (0, 255, 256)),
        *([b"key", None, b"other", b"\xff" * size] for size in (1, 300)),
        *([b"key", b"value"] * pairs for pairs in (7, 8, 200)),
        *([b"key", bytes(size)] for size in (65_535, 65_536)),
    ],
    ids=lambda changes: f"{len(changes)}x{len(changes[-1])}",
)
@pytest.mark.parametrize(
    ("is_synced", "steady_number"), [(True, 127), (False, 128), (True, 2**16), (False, 2**32)]
)
def test_c_extension_writes_the_same_entries_as_python(lone_store, changes, is_synced, steady_number):
    own_journal = lone_store.journal
    with own_journal.lock:
        assert own_journal._prepare(100_000)
        own_journal.is_synced, own_journal.steady_number = is_synced, steady_number
        position, expected = (
            own_journal.position,
            journal_format.framed((own_journal.sequence, "store", changes, is_synced, steady_number)),
        )
        assert speedups.append_entry(own_journal, lone_store.journaled, changes)
        assert os.pread(own_journal.descriptor, own_journal.position - position, position) == expected
        assert not own_journal.is_regular  # until LMDB has committed


@needs_extension
@pytest.mark.parametrize(
    "changes", [[b"key", bytearray(b"value")], [b"key", bytes(5_000_000)]], ids=["type", "size"]
)
def test_c_extension_leaves_other_entries_to_python(lone_store, changes):
    own_journal = lone_store.journal
    with own_journal.lock:
        assert own_journal._prepare(100_000)
        position = own_journal.position
        assert not speedups.append_entry(own_journal, lone_store.journaled, changes)
        assert own_journal.is_regular and own_journal.position == position


def test_commit_whose_entry_cannot_be_written_is_not_lost(lone_store, monkeypatch):
    own_journal = lone_store.journal
    put(lone_store, b"key", b"second")
    writable, read_only = own_journal.descriptor, os.open(own_journal.path, os.O_RDONLY)
    write_all = journal_format.write_all

    def write_only_steady_states(descriptor, data, position):
        write_all(writable if position < journal_format.RING_START else descriptor, data, position)

    with monkeypatch.context() as patch:
        patch.setattr(own_journal, "descriptor", read_only)
        patch.setattr(journal_format, "write_all", write_only_steady_states)
        put(lone_store, b"key", b"third")
    os.close(read_only)
    (steady,) = journal_format.read_steady_state(writable).stores
    assert journal_format.transaction_id_of(steady.meta) == lone_store.last_transaction_id()
    with lone_store.snapshot() as snapshot:
        assert snapshot.get(b"key") == b"third"


def test_flush_metric_counts_the_one_sync_that_replicas_share(path):
    counts = []
    with opened(path, brokers=3) as cluster, cluster.producer(acks="all") as producer:
        timer = backend_of(cluster).broker.commit_times  # all brokers have the same one
        for _ in range(30):
            before = timer.count
            producer.send("t", b"x").result()
            counts.append(timer.count - before)
    assert min(counts) == 1


def stored_end(broker):
    with broker.environment.snapshot() as snapshot:
        return log.load_checkpoint(snapshot, broker.topics["t"].partitions[0].log_id).log_end_offset


def test_acknowledged_record_is_synced_on_all_replicas(path, monkeypatch):
    with opened(path, brokers=3) as cluster:
        backend, durable, sync = backend_of(cluster), [], Journal._sync

        def note(self):
            ends = [stored_end(broker) for broker in backend.brokers]
            sync(self)
            durable.append(min(ends))

        send(cluster, b"first")
        monkeypatch.setattr(Journal, "_sync", note)
        for number in range(2, 20):
            send(cluster, b"x", acks="all")
            assert max(durable) >= number


def test_normal_mode_syncs_in_the_background_and_then_stays_idle(path):
    with opened(path, sync="normal", flush_ms=1) as cluster:
        send(cluster, b"a")
        backend = backend_of(cluster)
        until(lambda: backend.journal.is_synced and backend.broker.flushing.deadline_ms is None)


class FailingCommit:
    def __init__(self, transaction):
        self.id = transaction.id

    def commit(self):
        raise DiskFullError("the disk is full")


def fail_commits(monkeypatch, fails):
    commit = Journal.commit

    def maybe_fail(self, store, transaction, *arguments):
        return commit(self, store, FailingCommit(transaction) if fails() else transaction, *arguments)

    monkeypatch.setattr(Journal, "commit", maybe_fail)


@pytest.mark.parametrize("sync", MODES)
def test_entry_of_a_failed_commit_is_never_replayed(path, sync, monkeypatch):
    with opened(path, sync=sync) as cluster:
        send(cluster, b"a")
        with monkeypatch.context() as patch, pytest.raises(DiskFullError):
            fail_commits(patch, lambda: True)
            send_in_python(cluster, b"failed")
        assert values_in(copy_of(cluster, "early")) == [b"a"]
        send(cluster, b"b")
        assert values_in(copy_of(cluster, "late")) == [b"a", b"b"]


def test_full_disk_is_retried_with_the_pages_that_were_pinned(path, monkeypatch):
    with opened(path) as cluster:
        send(cluster, b"a", b"b")
        store = backend_of(cluster).broker.environment.journaled
        fail_commits(monkeypatch, lambda: bool(store.pins))
        send_in_python(cluster, b"c")
        assert values_in(copy_of(cluster)) == [b"a", b"b", b"c"]


def test_store_with_a_size_limit_is_not_pinned(path):
    with opened(path, disk_bytes_max=2**20) as cluster:
        send(cluster, *[b"x"] * 300)  # a pin would keep about 4 MiB from being reused
        assert cluster.topic("t")[0].high_watermark == 300


@pytest.mark.parametrize("size", [10, 300_000])
def test_failed_sync_is_not_acknowledged_or_retried(path, size, monkeypatch):
    calls = []

    def fail(descriptor):
        calls.append(descriptor)
        raise OSError(errno.EIO, "Input/output error")

    cluster = opened(path)
    send(cluster, b"a")
    with monkeypatch.context() as patch, pytest.raises(StreamlogError, match="Input/output error"):
        patch.setattr(filesystem, "sync_data", fail)
        send_in_python(cluster, random.Random(1).randbytes(size))
    with pytest.raises(StreamlogError, match="close and reopen"):
        send(cluster, b"later")
    with pytest.raises(StreamlogError, match="Input/output error"):
        cluster.close()
    assert len(calls) == 1
    assert values_in(path)[0] == b"a" and b"later" not in values_in(path)


def test_failed_sync_in_the_c_extension_is_not_acknowledged(path):
    cluster = opened(path)
    with cluster.producer() as producer:
        for _ in range(3):
            producer.send("t", b"a").result()
        unsyncable = os.open(os.devnull, os.O_WRONLY)
        os.dup2(unsyncable, backend_of(cluster).journal.descriptor)
        os.close(unsyncable)
        with pytest.raises(StreamlogError, match="cannot be synced"):
            producer.send("t", b"b").result()
    with pytest.raises(StreamlogError):
        cluster.close()
    assert values_in(path) == [b"a"] * 3


def test_pin_is_not_reported_as_a_reader(path):
    with opened(path) as cluster:
        send(cluster, b"a", b"b", b"c")
        environment = backend_of(cluster).broker.environment
        assert environment.journaled.pins
        until(lambda: environment.oldest_reader() is None and not environment.stats().reader_slots)


FORKING = """
import os, sys, streamlog
from streamlog.client.services.internals import backend_of
with streamlog.open(sys.argv[1], shared=True) as cluster, cluster.producer() as producer:
    producer.send("t", b"a").result()
    if os.fork() == 0:
        producer.send("t", b"b").result()
        os._exit(0)
    os.wait()
    environment = backend_of(cluster).local.broker.environment
    [pin] = environment.journaled.pinned_commits()
    assert str(pin) in environment._engine.readers().split(), environment._engine.readers()
"""


def test_forked_child_leaves_the_parents_pin_alone(path):
    opened(path).close()
    subprocess.run([sys.executable, "-c", FORKING, path], check=True)
    assert values_in(path) == [b"a", b"b"]


def test_reader_waits_for_a_large_commit_to_become_durable(path, monkeypatch):
    opened(path).close()
    environment = Environment.open(path / "broker-0", read_only=True)
    pending = journal_format.PendingCommit("broker-0", environment.last_transaction_id())
    waits = []

    def write(frame):
        with open(path / "JOURNAL", "r+b") as file:
            file.write(frame)

    class Waiter:
        def wait(self, ms):
            waits.append(ms)
            if len(waits) == 3:
                write(journal_format.NO_FRAME)

    write(journal_format.framed(pending))
    monkeypatch.setattr(durable_snapshots, "ThreadWaiter", Waiter)
    environment.snapshot().close()
    environment.close()
    assert len(waits) == 3


def test_steady_state_of_the_most_stores_fits_in_a_slot():
    store = journal_format.SteadyStore("broker-99999", bytes(journal_format.META.size), 2**32 - 1, 2**50)
    state = journal_format.SteadyState(2**60, 2**30, 2**62, [store] * journal_format.STORES_MAX, "x" * 36)
    assert len(journal_format.framed(state)) <= journal_format.SLOT_BYTES


def test_pinned_pages_are_bounded_when_checkpoints_are_slow(path, monkeypatch):
    monkeypatch.setattr(journal, "CHECKPOINT_COMMITS", 40)
    monkeypatch.setattr(Journal, "_wake_service", lambda self: None)
    with opened(path, sync="normal") as cluster:
        send(cluster, *[bytes(100)] * 1_000)
        stats = backend_of(cluster).broker.environment.stats()
    assert stats.file_bytes - stats.live_bytes < 80 * 10 * 4096
