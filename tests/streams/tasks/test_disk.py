"""Disk stores give the same results as memory stores, even with a tiny cache."""

import random

import pytest

import streamlog
from streamlog.client.state_store import StateStore
from streamlog.errors import ConfigError
from streamlog.streams import Streams, col, session, tumbling
from streamlog.streams.rows.formats import format_of
from streamlog.streams.tasks import disk
from streamlog.streams.tasks.disk import DiskRegion
from streamlog.streams.tasks.disk_files import Disks
from streamlog.streams.tasks.store import Store
from streamlog.testing import TopologyDriver
from tests.streams.driving import drive, last_values


def build(app):
    clicks = app.stream("clicks", value="json")
    clicks.group_by(col.page).count("pages").to("pages")
    clicks.group_by(col.page).window(tumbling("10s", keep="20s")).count("windows").to("windows")
    clicks.group_by(col.page).window(session("3s")).count("visits").to("visits")
    names = app.table("names", value="json")
    clicks.rekey(col.page).join(names, lambda click, name: name).to("names-out")
    names.filter(lambda name: name != "gone").group_by(col).count("same").to("same")
    return "pages", "windows", "visits", "names-out", "same"


SCRIPT = [
    (
        "clicks" if place % 3 else "names",
        {"page": f"/{place % 7}"} if place % 3 else f"n{place % 4}",
        f"k{place % 5}",
        place,
    )
    for place in range(60)
]
SCRIPT = [(topic, value, key, place * 1000) for topic, value, key, place in SCRIPT] + [
    ("names", None, "/0", 60_000)
]


@pytest.mark.parametrize("way", ["one by one", "all at once", "restarts"])
def test_disk_and_memory_agree(way, monkeypatch):
    monkeypatch.setattr(disk, "CACHED_MAX", 3)
    kept = drive(build, SCRIPT, way, store="disk")
    expected = drive(build, SCRIPT, way, store="memory")
    assert {topic: last_values(written) for topic, written in kept.items()} == {
        topic: last_values(written) for topic, written in expected.items()
    }


def test_disk_stores_can_be_queried(monkeypatch):
    monkeypatch.setattr(disk, "CACHED_MAX", 3)
    with streamlog.open(":memory:") as cluster:
        app = Streams(cluster, "app", store="disk")
        build(app)
        with TopologyDriver(app) as driver:
            for topic, value, key, timestamp in SCRIPT:
                driver.send(topic, value, key=key, timestamp=timestamp, run=False)
            driver.run()
            pages = driver.store("pages")
            assert len(pages) == 7
            assert sum(value for _, value in pages.items()) == 40
            assert pages["/1"] == dict(pages.items())["/1"]
            assert {window.start_ms for window in driver.store("windows").windows("/1")} <= {40_000, 50_000}


def test_unknown_store_type_is_rejected():
    with streamlog.open(":memory:") as cluster, pytest.raises(ConfigError, match="'memory' or 'disk'"):
        Streams(cluster, "app", store="rocksdb")


JSON = format_of("json", "value", "nonce")


def test_entries_on_disk_behave_like_a_dict(cluster, monkeypatch):
    monkeypatch.setattr(disk, "CACHED_MAX", 3)
    rng, model = random.Random(1), {}
    keys = [b"", b"\xff", b"x" * 600, b"x" * 601, *(b"%d" % number for number in range(8))]
    store = Store("s", JSON, disk=DiskRegion(cluster.state_store("s")))
    for number in range(100):
        changes = {key: rng.choice([None, 0, number]) for key in rng.sample(keys, 3)}
        store.put(None, list(changes), list(changes.values()), number)
        model = {key: value for key, value in (model | changes).items() if value is not None}
        assert store.entries.items() == list(model.items())
        store.commit()
        assert list(store.entries.committed) == list(model) and len(store) == len(model)
        assert store.entries.values_of([*keys, None]) == [*map(model.get, keys), None]


def test_restoring_and_deleting_write_once_per_window(cluster, monkeypatch):
    writes, write = [], StateStore.write
    monkeypatch.setattr(StateStore, "write", lambda *arguments: writes.append(write(*arguments)))
    store = Store("s", JSON, keep_ms=1000, disk=DiskRegion(cluster.state_store("s")))
    keys = [b"%d@%d" % (number, number % 2) for number in range(500)]
    store.restore(keys, [b"1"] * 500, [1] * 500)
    store.put(0, [b"%d" % number for number in range(500)], [None] * 500, 1)
    store.commit()
    assert len(store) == 250 and len(writes) == 3


def test_reader_cannot_put_an_outdated_value_into_the_cache(cluster, monkeypatch):
    monkeypatch.setattr(disk, "CACHED_MAX", 2)
    store = Store("s", JSON, disk=DiskRegion(cluster.state_store("s")))
    store.restore([b"k", b"a", b"b"], [b"1"] * 3, [0] * 3)
    decode = JSON.exact.decode_one

    def decode_during_a_commit(data):
        store.put(None, [b"k"], [2], 0)
        store.commit()
        return decode(data)

    with monkeypatch.context() as patch:
        patch.setattr(JSON.exact, "decode_one", decode_during_a_commit)
        assert store.entries.committed.get(b"k") == 1
    assert store.entries.get(b"k") == 2


def test_all_stores_and_partitions_share_one_file(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("clicks", partitions=16)
        with cluster.producer() as producer:
            for number in range(16):
                producer.send("clicks", b"{}", key=b"user-%d" % number, partition=number)
        app = Streams(cluster, "counter", store="disk")
        clicks = app.stream("clicks", key="str")
        for number in range(9):  # 144 files of 1 TiB each would not fit in the address space
            clicks.group_by_key().count(f"count-{number}")
        app.run(stop_at_end=True)
        assert dict(app.store("count-8")) == {f"user-{number}": 1 for number in range(16)}
        assert len(list(tmp_path.glob("streams/counter%7e*"))) == 1


def test_a_released_region_leaves_the_others_and_cannot_be_read(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        disks = Disks(cluster, "app", None)
        kept, released = disks.open(), disks.open()
        kept.write([(b"a", b"kept")], [])
        released.write([(b"a", b"released")], [])
        disks.keep([kept])
        assert kept.get(b"a") == b"kept"
        for read in (lambda: released.get(b"a"), lambda: list(released.values(b"", b"z"))):
            with pytest.raises(streamlog.errors.ClosedError):
                read()
        disks.keep([])
        with cluster.state_store("app~0") as store:
            assert list(store.items()) == []
