"""A service that 0.4.0 has run continues with right results, or gets them with the steps of the changelog."""

import csv
import json
import time
from datetime import datetime
from operator import itemgetter
from pathlib import Path

import msgspec
import pytest

from streamlog import connectors
from streamlog.errors import StreamProcessingError, TopologyChangedError
from streamlog.streams import Streams, col
from tests.promises import services
from tests.promises.archives import START_MS, archives, execute, extract, open_after
from tests.promises.services import NOON, Order, export, orders


@pytest.fixture(params=archives("services"), ids=lambda archive: archive.parent.name)
def directory(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def cluster(directory):
    with open_after(3, sync="off") as cluster:
        yield cluster


@pytest.fixture
def in_berlin(monkeypatch):
    if not hasattr(time, "tzset"):
        pytest.skip("POSIX only: time.tzset")
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        yield
    time.tzset()


def rows(name):
    lines = Path(name).read_text().splitlines()
    return list(csv.DictReader(lines) if name.endswith(".csv") else map(json.loads, lines))


def latest(cluster, topic):
    found = {record.key: record.value for record in cluster.topic(topic).read()}
    return {key: json.loads(value) for key, value in found.items() if value is not None}


def test_parquet_history_keeps_marking_deletes_in_its_columns(cluster):
    services.capture(cluster, "d", 2)
    services.capture(cluster, "c", 3)
    export(cluster, "users.parquet", append=True)
    found = pytest.importorskip("pyarrow.parquet").read_table("users.parquet").to_pylist()
    assert {(row["key"], row["__op"], row["__table"], row["_op"]) for row in found} == {
        ('{"id":1}', None, None, None),
        ('{"id":2}', None, None, None),
        ('{"id":1}', "d", "users", None),
        ('{"id":2}', "d", "users", "delete"),
        ('{"id":3}', None, None, "insert"),
    }


def test_json_history_marks_only_the_later_changes(cluster):
    services.capture(cluster, "d", 2)
    export(cluster, "users.jsonl", append=True)
    *earlier, last = rows("users.jsonl")
    assert sorted(earlier, key=str) == [None, {"id": 1}, {"id": 2}]
    assert last == {"id": 2, "_op": "delete"}


@pytest.mark.parametrize("name", ["json.csv", "json.jsonl"])
def test_export_of_a_json_log_keeps_its_fields_as_written(cluster, name):
    for day in 2, 3:
        services.copy_logs(cluster, day)
        export(cluster, name, parse_logs=True)
    assert [row["time"] for row in rows(name)] == [f"2026-01-0{day}T10:00:00+02:00" for day in (1, 2, 3)]
    assert len({row["Level"] for row in rows(name)}) == 1


@pytest.mark.parametrize("suffix", ["", "-renamed"])
def test_source_keeps_the_times_of_a_text_log_as_written(in_berlin, cluster, suffix):
    for day in 2, 3:
        services.copy_logs(cluster, day, suffix)
    export(cluster, "text.csv", parse_logs=True)
    export(cluster, "text.db", parse_logs=True)
    selected = cluster.sql(
        "SELECT time, CONVERT_TZ(time, 'Europe/Berlin', 'UTC') AS utc FROM text ORDER BY 1"
    )
    assert [(row.time.hour, row.utc.hour) for row in selected] == [(10, 9)] * 3
    stored = [row["time"] for row in rows("text.csv")] + [
        at for (at,) in execute("text.db", "SELECT time FROM rows")
    ]
    assert [datetime.fromisoformat(at).hour for at in stored] == [10] * 6


def test_log_that_is_imported_again_has_times_in_utc(in_berlin, cluster):
    with connectors.Worker(cluster) as worker:
        worker.source("again", connectors.files("text.log"), to="again")
        worker.run(stop_at_end=True)
    assert cluster.sql("SELECT time FROM again")[0].time.hour == 9


@pytest.mark.parametrize("fails_first", [False, True])
def test_filter_keeps_the_group_of_none_out_of_a_declared_table(cluster, fails_first):
    orders(cluster).write(Order(None), key="a")
    orders(cluster).write(Order("old"), key="a")
    if fails_first:
        with pytest.raises(StreamProcessingError, match=r"group of None.*key is not None, with_key=True"):
            services.coupons(cluster, True).run(stop_at_end=True)
    services.coupons(cluster, True, drops_none=True).run(stop_at_end=True)
    assert latest(cluster, "declared") == {b"old": 2}


def test_rebuild_adds_the_earlier_records_to_the_group_of_none(cluster):
    orders(cluster).write(Order(None), key="a")
    app = services.coupons(cluster, False)
    app.run(stop_at_end=True)
    app.reset("counts")
    assert dict(app.store("counts").items()) == {None: 2, "old": 1}
    assert latest(cluster, "plain") == {b"\xff": 2, b"old": 1}


def group_sizes(cluster, kind):
    """Run an application of `BY_COUPON`, and return the number of rows in each group of its output."""
    services.by_coupon(cluster, kind).run(stop_at_end=True)
    size = {"aggregate": itemgetter("n"), "top": len, "ranked": len, "reduce": itemgetter(1)}.get(kind, int)
    return {key: size(value) for key, value in latest(cluster, kind).items()}


@pytest.mark.parametrize("kind", services.BY_COUPON)
def test_group_of_none_has_all_rows_of_a_table_or_is_omitted_until_a_rebuild(cluster, kind):
    carts = services.carts(cluster, kind)
    for key in range(3):
        carts.write(Order("new"), key=key)
    for key in (3, 10, 11) if kind == "complete" else (10, 11):
        carts.write(Order(None), key=key)
    omits = kind in ("function", "ranked", "reduce")
    assert group_sizes(cluster, kind).get(b"\xff") == (None if omits else 3)
    carts.write(Order("new"), key=10)
    assert group_sizes(cluster, kind).get(b"\xff") == (None if omits else 2)
    if omits:
        services.by_coupon(cluster, kind).reset("s")
    carts.write(Order("new"), key=3)
    found = group_sizes(cluster, kind)
    assert (found[b"\xff"], found[b"new"]) == (1, 5)


def test_renamed_store_still_omits_the_group_of_none(cluster):
    for key in range(2):
        app = Streams(cluster, "function")
        app.table(services.carts(cluster)).group_by(lambda order: order.coupon).count("renamed")
        services.carts(cluster).write(Order("new"), key=key)
        app.run(stop_at_end=True)
        assert dict(app.store("renamed").items()) == {"new": key + 1}


@pytest.mark.parametrize("view", ["copied", "newest"])
@pytest.mark.parametrize("options", [{"mode": "r"}, {"sync": "off"}], ids=["read-only", "writing"])
def test_view_returns_times_as_its_source_does(directory, view, options):
    with open_after(3, **options) as cluster:
        assert {row.at for row in cluster.sql(f"SELECT at FROM {view}")} == {NOON}


def test_new_view_of_a_stored_one_returns_aware_times(cluster):
    cluster.sql("CREATE STREAM again AS SELECT at FROM copied")
    assert {row.at for row in cluster.sql("SELECT at FROM again")} == {NOON}


def test_view_gets_the_zones_of_its_groups_when_it_is_created_again(cluster):
    assert [row.at for row in cluster.sql("SELECT at FROM by_time")] == [NOON.replace(tzinfo=None)]
    cluster.sql("DROP TABLE by_time DELETE TOPIC")
    cluster.sql("CREATE TABLE by_time AS SELECT at, COUNT(*) AS n FROM orders GROUP BY at")
    assert list(map(tuple, cluster.sql("SELECT at, n FROM by_time"))) == [(NOON, 2)]


def test_view_can_be_read_without_its_source(cluster):
    cluster.sql("PAUSE ALL")
    cluster.delete_topic("orders")
    assert len(cluster.sql("SELECT at FROM copied")) == 2


def test_rebuilds_remove_the_rows_that_expired_without_tombstones(cluster):
    services.sessions(cluster).write(1, key="current")
    app = services.logins(cluster)
    app.run(stop_at_end=True)
    export(cluster, "sessions.db")

    def counts():
        in_sink = len(execute("sessions.db", "SELECT * FROM rows"))
        return cluster.sql("SELECT n FROM online")[0].n, latest(cluster, "logins")[b"all"], in_sink

    assert counts() == (2, 2, 2)
    cluster.sql("REBUILD online")
    app.reset("counts")
    execute("sessions.db", "DELETE FROM rows")
    cluster.connectors.reset("sessions.db")
    export(cluster, "sessions.db")
    assert counts() == (1, 1, 1)


def test_stream_of_an_expiring_table_is_not_rebuilt_without_its_deleted_records(cluster):
    app = Streams(cluster, "logins")
    app.stream(services.sessions(cluster)).group_by(lambda _: "all").count("counts").to("logins")
    with pytest.raises(TopologyChangedError, match="have been deleted"):
        app.reset("counts")


@pytest.mark.parametrize("rebuilds", [False, True])
def test_late_record_gets_its_partners_or_is_set_aside(cluster, rebuilds):
    if rebuilds:
        services.pairs(cluster).reset("waiting")
    for second in 36, 45, 130, 400:  # Only the partner at 0 is no longer retained.
        services.send(cluster, "right", second)
        services.pairs(cluster).run(stop_at_end=True)
    services.send(cluster, "right", 300)  # It has no partner, and none can have been evicted.
    services.pairs(cluster).run(stop_at_end=True)
    found = sorted(json.loads(record.value) for record in cluster.topic("pairs").read())
    late = (
        [record.value for record in cluster.topic("pairs-late").read()]
        if "pairs-late" in cluster.topics
        else []
    )
    retained = [[100, 45], [100, 130], [150, 130]]
    assert (found, late) == (([[0, 36], [0, 45], *retained], []) if rebuilds else (retained, [b"36"]))


@pytest.mark.parametrize("kind", services.BY_WEIGHT)
def test_key_keeps_its_spelling(cluster, kind):
    orders(cluster).write(Order("new"), key="a", timestamp=START_MS + 60_000)
    services.weights(cluster, kind).run(stop_at_end=True)
    found = latest(cluster, kind)
    assert {key.partition(b"@")[0] for key in found} == {b'[2,10.0,"b"]' if kind == "parts" else b"10.0"}
    assert max(found.values()) == (2 if kind == "join" else 3)


def test_key_that_waits_in_a_repartition_topic_keeps_its_spelling(cluster):
    cluster.topic("count-s-repartition").write(msgspec.msgpack.encode([[None], 1, None, None]), key=b"20.0")
    orders(cluster).write(Order("new", 20.0), key="a")
    services.weights(cluster, "count").run(stop_at_end=True)
    assert latest(cluster, "count") == {b"10.0": 2, b"20.0": 2}


def test_rebuild_gives_keys_the_new_spelling(cluster):
    app = services.weights(cluster, "count")
    app.reset("s")
    orders(cluster).write(Order("new"), key="a")
    app.run(stop_at_end=True)
    assert latest(cluster, "count") == {b"10": 3}


@pytest.mark.parametrize("follows", [False, True])
def test_added_store_spells_keys_like_the_one_that_shares_them(cluster, follows):
    app = Streams(cluster, "count")
    groups = app.stream(orders(cluster)).group_by(col.weight)
    counts = groups.count("s")
    counts.to("count")
    (counts.to_stream().group_by_key() if follows else groups).count("added").to("added")
    orders(cluster).write(Order("new"), key="a")
    app.run(stop_at_end=True)
    assert latest(cluster, "added").keys() == {b"10.0"}
