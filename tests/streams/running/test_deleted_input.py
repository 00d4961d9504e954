"""Windows are kept as long as their input, so that retention and erasure remove them too."""

from pathlib import Path

import pytest
from msgspec.structs import replace

import streamlog
from streamlog import Streams, col, collect, count_distinct, tumbling
from streamlog.errors import ConfigError
from streamlog.streams.running import deleted_input
from tests.streams.scenes import DAY, HOUR, KEYS, START, expire, latest, send, warned, written


def run(cluster, *days, windows=None, is_moved=False, step=lambda stream: stream, **options):
    send(cluster, "scans", [(key, {"id": key}, START + day * DAY) for day in days for key in KEYS])
    app = Streams(cluster, "parcels", **options)
    stream = step(app.stream("scans", key="str", value="json"))
    grouped = stream.group_by(col.id) if is_moved else stream.group_by_key()
    grouped.window(windows or tumbling("1d")).aggregate("n", count_distinct(col.id)).to("out")
    app.run(stop_at_end=True)
    return app.store("n")


def kept(store):
    (days,) = {tuple((window.start_ms - START) // DAY for window in store.windows(key)) for key in KEYS}
    return list(days)


def delete_first(cluster, days):
    for partition in cluster.topic("scans"):
        partition.delete_records(2 * days)


@pytest.mark.parametrize("options", [{}, {"is_moved": True}, {"store": "disk"}], ids=str)
def test_window_is_evicted_with_the_last_of_its_input(cluster, options, monkeypatch):
    monkeypatch.setattr(deleted_input, "BATCH_ENTRIES", 3)
    run(cluster, 0, 1, 2, 3, 9, 1, **options)
    delete_first(cluster, 3)
    for _ in range(2):
        store = run(cluster, **options)
        assert kept(store) == [1, 3, 9] and len(store) == 3 * len(KEYS)
    with pytest.raises(ConfigError, match="keep="):
        store.windows("a", since=START + 2 * DAY)
    assert len(store.windows("a", since=store.kept_since_ms)) == 2
    before = latest(cluster, "out")
    assert (
        kept(run(cluster, 2, 4, **options)) == [1, 3, 4, 9]
        and before.items() <= latest(cluster, "out").items()
    )
    assert written(cluster, "parcels-late") and list(warned()) == ["late-records"]


def test_window_stays_for_a_day_after_its_end(cluster):
    run(cluster, 0, 1, 2), expire(cluster, "scans")
    assert kept(run(cluster)) == [1, 2]
    assert kept(run(cluster, 4)) == [4]


def test_explicit_retention_is_obeyed(cluster):
    run(cluster, 0, 1, 9, windows=tumbling("1d", keep="30d")), expire(cluster, "scans")
    assert kept(run(cluster, windows=tumbling("1d", keep="30d"))) == [0, 1, 9]


def test_windows_of_other_times_stay_while_any_input_remains(cluster):
    def earlier(stream):
        return stream.process(lambda record: [replace(record, timestamp=record.timestamp - 20 * DAY)])

    run(cluster, 20, 21, 29, step=earlier), delete_first(cluster, 1)
    assert kept(run(cluster, step=earlier)) == [0, 1, 9]


def test_large_input_is_not_read_at_every_start(cluster, monkeypatch):
    monkeypatch.setattr(deleted_input, "SMALL_RECORDS", 0)
    monkeypatch.setattr(deleted_input, "MS_PER_RECORD", HOUR)
    run(cluster, 0, 1, 2, 9), delete_first(cluster, 1)
    assert kept(run(cluster)) == [1, 2, 9]
    delete_first(cluster, 2)
    assert kept(run(cluster)) == [1, 2, 9]
    monkeypatch.setattr(deleted_input, "MS_PER_RECORD", 0)
    assert kept(run(cluster)) == [2, 9]


@pytest.mark.exclusive("it vacuums a directory of its own")
def test_erasure_removes_a_user_from_windows_lookups_and_late_records(tmp_path):
    """Follow docs/how-to/erase-a-user.md."""

    def process():
        app = Streams(cluster, "shop")
        placed = app.stream(orders).join(app.table(users), lambda order, address: f"{order} to {address}")
        placed.group_by_key().window(tumbling("1h")).aggregate("parcels", collect(col))
        app.stream(orders).group_by_key().window(tumbling("1h")).count("n").emit("final").to("counts")
        app.run(stop_at_end=True)
        return [window.value for window in app.store("parcels").windows("ann")]

    def files_with(text):
        return [path for path in Path(tmp_path).rglob("*") if path.is_file() and text in path.read_bytes()]

    with streamlog.open(tmp_path, sync="off") as cluster:
        users = cluster.declare_topic("users", key=str, value=str, table=True, partitions=2)
        orders = cluster.declare_topic("orders", key=str, value=str, partitions=2, retention_ms=2**50)
        for user, address in [("ann", "Oak Lane"), ("bob", "1 Elm Street"), ("bob", "2 Elm Street")]:
            users.write(address, key=user, timestamp=START - HOUR)
        orders.write("secret jam", key="bob", timestamp=START)
        for key in KEYS:
            orders.write("tea", key=key, timestamp=START + 3 * DAY)
        process()
        orders.write("secret ham", key="bob", timestamp=START + 1)
        process()
        late = cluster.topic("shop-late")
        assert late.config["retention.ms"] == str(2**50) and list(warned()) == ["late-records"]
        assert files_with(b"secret ham") and files_with(b"Elm Street")

        users.write(None, key="bob")
        expire(cluster, "orders"), expire(cluster, "shop-late")
        orders.write("tea", key="ann", timestamp=START + 3 * DAY)
        assert process() == [["tea to Oak Lane"]]
    streamlog.vacuum(tmp_path)
    assert not files_with(b"secret") and not files_with(b"Elm Street") and files_with(b"Oak Lane")
