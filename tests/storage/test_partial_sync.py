"""Checkpoints that sync only a snapshot's own pages. tests/acceptance/power_loss checks them end to end."""

import errno
import os
import random
import struct
import sys
from itertools import count
from types import SimpleNamespace

import lmdb
import pytest

import streamlog
from streamlog._native import speedups
from streamlog.client.services.internals import backend_of
from streamlog.errors import StreamlogError
from streamlog.storage import filesystem, journal, journal_format, partial_sync
from streamlog.storage.changed_pages import changed_pages
from streamlog.storage.journal import JournaledStore
from tests.support.waiting import until

needs_range_sync = pytest.mark.skipif(
    speedups is None or sys.platform != "linux", reason="only the C extension on Linux syncs ranges"
)


def open_lmdb(file):
    return lmdb.open(str(file), subdir=False, sync=False, map_size=2**30, lib_version=0)


def contents(engine):
    with engine.begin() as transaction:
        return dict(transaction.cursor())


class Store:
    """An LMDB file whose snapshots stay pinned."""

    def __init__(self, file):
        self.file, self.engine, self.pins = file, open_lmdb(file), []
        self.descriptor = os.open(file, os.O_RDWR)
        self.page_bytes = self.engine.stat()["psize"]
        self.keys = (b"%012d" % number for number in count())

    def pin(self):
        self.pins.append(self.engine.begin())
        return JournaledStore("store", self.engine, self.descriptor).snapshot()

    def append(self, commits, size=100):
        for _ in range(commits):
            with self.engine.begin(write=True) as transaction:
                transaction.put(next(self.keys), bytes(size))

    def change_randomly(self, generator):
        sizes = generator.choice([[10], [10, 900], [10, 900, 5_000, 40_000]])
        deleted_share = generator.choice([0, 0, 0.3, 1])
        for _ in range(generator.choice([1, 3, 60])):
            with self.engine.begin(write=True) as transaction:
                for _ in range(generator.choice([1, 40])):
                    key = (b"%d" % generator.randrange(1_500)).ljust(200)  # long keys make the tree deep
                    transaction.put(key, generator.randbytes(generator.choice(sizes)))
        with self.engine.begin(write=True) as transaction:
            for key in list(transaction.cursor().iternext(values=False)):
                if generator.random() < deleted_share:
                    transaction.delete(key)


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "store")
    yield store
    store.engine.close()
    os.close(store.descriptor)


@pytest.mark.parametrize("seed", range(6))
def test_old_file_and_changed_pages_make_the_new_snapshot(store, tmp_path, seed):
    generator, disk = random.Random(seed), bytearray(store.file.read_bytes())
    old = store.pin()
    for _ in range(8):
        store.change_randomly(generator)
        new, current = store.pin(), store.file.read_bytes()
        extents = changed_pages(store.descriptor, old.meta, new.meta, 10**6)
        disk += b"\xff" * (len(current) - len(disk))
        for first, pages in {0: 2, **extents}.items():
            span = slice(first * store.page_bytes, (first + pages) * store.page_bytes)
            disk[span] = current[span]
        (tmp_path / "copy").write_bytes(disk)
        with open_lmdb(tmp_path / "copy") as copy:
            assert contents(copy) == contents(store.engine)
            # A compacting copy reads the whole free list, and fails if the pages do not add up.
            copy.copy(str(tmp_path / "compacted"), compact=True)
        (tmp_path / "compacted").unlink()
        store.pins.pop(0).abort()
        old = new


@pytest.fixture
def appended(store):
    """The snapshots before and after 400 small commits."""
    store.append(2_000)
    old = store.pin()
    store.append(400)
    return old, store.pin()


def test_replaced_and_unchanged_pages_are_left_out(store, appended):
    old, new = appended
    written_pages = (new.file_bytes - old.file_bytes) // store.page_bytes
    assert sum(changed_pages(store.descriptor, old.meta, new.meta, 200).values()) < written_pages / 20


def test_large_difference_is_not_listed(store, appended):
    old, new = appended
    assert changed_pages(store.descriptor, old.meta, new.meta, 2) is None


@pytest.mark.parametrize(
    ("field", "change"), [(1, 1), (8, 1), (14, 1), (16, -1), (19, -1), (19, 10**6)], ids=str
)
def test_meta_page_that_disagrees_with_the_trees_is_not_trusted(store, appended, field, change):
    old, new = appended
    fields = list(journal_format.META.unpack(new.meta))
    fields[field] += change  # the version, a page count, the depth or the root
    assert changed_pages(store.descriptor, old.meta, journal_format.META.pack(*fields), 200) is None


def replace_sync_ranges(monkeypatch, function):
    monkeypatch.setattr(partial_sync, "speedups", SimpleNamespace(sync_ranges=function))


@pytest.mark.parametrize("gap_bytes", [0, 2**15, 2**30])
def test_snapshot_is_synced_with_its_meta_pages_and_size(store, appended, monkeypatch, gap_bytes):
    monkeypatch.setattr(partial_sync, "GAP_BYTES_MAX", gap_bytes)
    (old, new), synced = appended, set()

    def note_pages(descriptor, ranges, pace_us):
        for start, end in struct.iter_unpack("qq", ranges):
            synced.update(range(start // store.page_bytes, -(-end // store.page_bytes)))
        return True

    replace_sync_ranges(monkeypatch, note_pages)
    assert partial_sync.sync_snapshot(store.descriptor, old, new)
    extents = changed_pages(store.descriptor, old.meta, new.meta, 200)
    changed = {first + index for first, pages in extents.items() for index in range(pages)}
    needed = {0, 1, new.file_bytes // store.page_bytes - 1} | changed
    assert synced >= needed if gap_bytes else synced == needed


@needs_range_sync
@pytest.mark.parametrize(("saved_us", "expected"), [(0, False), (10**9, True)])
def test_syncs_that_are_too_slow_are_given_up(store, appended, monkeypatch, saved_us, expected):
    monkeypatch.setattr(partial_sync, "SAVED_US_PER_COMMIT", saved_us)
    assert partial_sync.sync_snapshot(store.descriptor, *appended) is expected


@needs_range_sync
def test_read_only_descriptor_cannot_sync_a_range(store):
    ranges = struct.pack("qq", 5, 100)
    with open(store.file, "rb") as file:
        assert speedups.sync_ranges(file.fileno(), ranges, 1e9) is False
    assert speedups.sync_ranges(store.descriptor, ranges, 1e9) is True


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "CHECKPOINT_COMMITS", 100)
    monkeypatch.setattr(partial_sync, "SAVED_US_PER_COMMIT", 10**9)
    cluster = streamlog.open(tmp_path / "data")
    cluster.create_topic("t")
    return cluster


def send(cluster, records):
    with cluster.producer() as producer:
        for _ in range(records):
            producer.send("t", b"x").result()


@needs_range_sync
def test_background_checkpoint_does_not_sync_the_whole_store(cluster, monkeypatch):
    with cluster:
        send(cluster, 2)
        store = backend_of(cluster).broker.environment.journaled
        before, whole, sync = store.synced, [], filesystem.sync_data
        monkeypatch.setattr(filesystem, "sync_data", lambda file: (whole.append(file), sync(file)))
        send(cluster, 150)
        until(lambda: store.synced != before)
        assert store.descriptor not in whole


def test_failed_sync_of_a_range_is_not_retried(cluster, monkeypatch):
    calls = []

    def fail(*call):
        calls.append(call)
        raise OSError(errno.EIO, "Input/output error")

    replace_sync_ranges(monkeypatch, fail)
    with pytest.raises(StreamlogError, match="Input/output error"):
        send(cluster, 1_000)
    with pytest.raises(StreamlogError, match="Input/output error"):
        cluster.close()
    assert len(calls) == 1
