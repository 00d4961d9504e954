"""Joins follow the semantics in Kafka's Streams DSL documentation, in batches of every size."""

import json
from random import Random

import pytest

import streamlog
from streamlog.errors import ConfigError
from streamlog.streams import Streams, col, session, sliding, tumbling
from streamlog.streams.tasks import checkpoint
from streamlog.testing import TopologyDriver
from tests.streams.driving import WAYS, drive, same_in_every_way

SCRIPT = [
    (3, "L", "A"), (4, "R", "a"), (5, "L", "B"), (6, "R", "b"), (7, "L", None), (8, "R", None), (9, "L", "C"),
    (10, "R", "c"), (11, "R", None), (12, "L", None), (13, "R", None), (14, "R", "d"), (15, "L", "D"),
]  # fmt: skip


def script_of(rows, key="k"):
    return [(topic, value, key, seconds * 1000) for seconds, topic, value in rows]


def values(written):
    return [value for _, value in written]


def test_a_stream_is_joined_with_the_table_as_it_was():
    def build(app):
        stream, table = app.stream("L", value="str"), app.table("R", value="str")
        stream.join(table).to("inner")
        stream.left_join(table).to("left")
        return "inner", "left"

    for way in WAYS:
        found = drive(build, script_of(SCRIPT), way)
        assert values(found["inner"]) == [["B", "a"], ["D", "d"]], way
        assert values(found["left"]) == [["A", None], ["B", "a"], ["C", None], ["D", "d"]], way


def test_a_backlog_is_not_joined_with_later_table_rows(cluster):
    for topic in ("clicks", "users"):
        cluster.create_topic(topic, retention_ms=-1)
    with cluster.producer() as producer:
        for topic, value, second in (("clicks", b"1", 1), ("users", b"Oulu", 2), ("clicks", b"2", 3)):
            producer.send(topic, value, key=b"ann", timestamp=second * 1000)
    app = Streams(cluster, "app")
    app.stream("clicks", value="str").left_join(app.table("users", value="str")).to("out")
    app.run(stop_at_end=True)
    assert [record.value for record in cluster.topic("out")[0].read()] == [b'["1",null]', b'["2","Oulu"]']


def test_a_late_record_keeps_its_position_after_a_restart():
    def build(app):
        app.stream("L", value="str").join(app.table("R", value="str")).to("out")
        return ("out",)

    script = script_of([(50, "R", "old"), (100, "L", "A"), (60, "R", "new"), (5, "L", "late")])
    found = same_in_every_way(build, script, seeds=12)
    assert values(found["out"]) == [["A", "old"], ["late", "new"]]


def test_repartitioned_records_are_joined_with_the_table_as_it_was():
    def build(app):
        clicks, users = app.stream("clicks", value="json"), app.table("users", value="str")
        clicks.rekey(col.who).join(users, lambda click, city: [click["n"], city]).to("out")
        return ("out",)

    script = [("users", "Oulu", "ann", 1_000), ("users", "Turku", "ann", 3_000)]
    script += [("clicks", {"n": second, "who": "ann"}, f"k{second}", second * 1_000) for second in (2, 4)]
    script.sort(key=lambda one: one[3])
    for way in WAYS:
        found = drive(build, script, way, {"clicks": 3, "users": 3})
        assert sorted(values(found["out"])) == [[2, "Oulu"], [4, "Turku"]], way


@pytest.mark.parametrize("clicks_partitions", [1, 4])
def test_a_table_waits_for_repartitioned_records_in_small_batches(clicks_partitions):
    def build(app):
        clicks, users = app.stream("clicks", value="json"), app.table("users", value="json")
        clicks.rekey(col.who).left_join(users, lambda click, row: [click["n"], row]).to("out")
        return ("out",)

    partitions = {"clicks": clicks_partitions, "users": 4}
    for seed in range(6):
        rng, script, rows, expected = Random(seed), [], {}, []
        for n in range(40):
            who = rng.choice("abcdef")
            if rng.random() < 0.5:
                rows[who] = n
                script.append(("users", n, who, n * 1_000))
            else:
                expected.append([n, rows.get(who)])
                script.append(("clicks", {"n": n, "who": who}, f"k{n % 9}", n * 1_000))
        for way in ("all at once", "restarts"):
            found = drive(build, script, way, partitions, seed, commit_records=5)
            assert sorted(values(found["out"])) == expected, (way, seed)


def test_repartitioned_records_are_joined_while_input_keeps_arriving():
    with streamlog.open(":memory:") as cluster:
        app = Streams(cluster, "app")
        app.stream("clicks", value="json").rekey(col.who).left_join(app.table("users")).to("out")
        with TopologyDriver(app, partitions={"clicks": 4, "users": 4}) as driver:
            for second in range(20):  # to one partition: the others stay quiet
                driver.send("clicks", {"who": "ann"}, key="k", timestamp=second * 1_000, run=False)
                driver._engine.step(0.0)
            assert len(driver.read("out")) > 10


def test_tables_are_joined_change_by_change():
    def build(app):
        left, right = app.table("L", value="str"), app.table("R", value="str")
        left.join(right).to("inner")
        left.left_join(right).to("left")
        left.outer_join(right).to("outer")
        return "inner", "left", "outer"

    found = drive(build, script_of(SCRIPT))
    assert values(found["inner"]) == [
        ["A", "a"], ["B", "a"], ["B", "b"], None, ["C", "c"], None, ["D", "d"]
    ]  # fmt: skip
    assert values(found["left"]) == [
        ["A", None], ["A", "a"], ["B", "a"], ["B", "b"], None, ["C", None], ["C", "c"], ["C", None], None, ["D", "d"]
    ]  # fmt: skip
    assert values(found["outer"]) == [
        ["A", None], ["A", "a"], ["B", "a"], ["B", "b"], [None, "b"], None,
        ["C", None], ["C", "c"], ["C", None], None, [None, "d"], ["D", "d"],
    ]  # fmt: skip
    same_in_every_way(build, script_of(SCRIPT))


STREAMS = [
    *SCRIPT, (40, "L", "E"), (60, "L", "F"), (61, "R", "x"), (80, "R", "f"), (81, "R", "y"), (102, "R", "z")
]  # fmt: skip


def pairs_of(word):
    def build(app):
        left, right = app.stream("L", value="str"), app.stream("R", value="str")
        getattr(left, word)(right, within="15s", grace="5s").to("pairs")
        return ("pairs",)

    return build


PAIRS = [
    ["A", "a"], ["B", "a"], ["A", "b"], ["B", "b"], ["C", "a"], ["C", "b"], ["A", "c"], ["B", "c"], ["C", "c"],
    ["A", "d"], ["B", "d"], ["C", "d"], ["D", "a"], ["D", "b"], ["D", "c"], ["D", "d"],
]  # fmt: skip


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("word", "rest"),
    [
        ("join", [["F", "x"]]),
        ("left_join", [["E", None], ["F", "x"]]),
        ("outer_join", [["E", None], ["F", "x"], [None, "f"], [None, "y"]]),
    ],
)
def test_streams_emit_each_pair_once_and_unmatched_records_after_the_window(way, word, rest):
    assert values(drive(pairs_of(word), script_of(STREAMS), way)["pairs"]) == PAIRS + rest


@pytest.mark.parametrize("way", WAYS)
def test_unmatched_records_are_emitted_after_a_long_gap(way):
    months = 90 * 86_400
    script = script_of([(100, "L", "A"), (103, "R", "a")], "k") + script_of([(100, "L", "B")], "b")
    script += script_of([(101, "R", "c")], "c") + script_of([(months, "L", "Z"), (2 * months, "L", "Y")], "z")
    assert values(drive(pairs_of("outer_join"), script, way)["pairs"]) == [
        ["A", "a"], ["B", None], [None, "c"], ["Z", None]
    ]  # fmt: skip


def test_spans_may_differ_before_and_after():
    def build(app):
        orders, payments = app.stream("L", value="str"), app.stream("R", value="str")
        orders.join(payments, before="0s", after="10s").to("pairs")
        return ("pairs",)

    script = script_of([(10, "R", "early"), (11, "L", "order"), (21, "R", "in time"), (22, "R", "late")])
    assert values(drive(build, script)["pairs"]) == [["order", "in time"]]


@pytest.mark.parametrize("partitions", [None, {"orders": 3, "users": 3}])
def test_tables_are_joined_by_a_foreign_key(partitions):
    def build(app):
        orders, users = app.table("orders", value="json"), app.table("users", value="json")
        orders.join(users, lambda order, user: [order["n"], user["in"]], on=col.owner).to("inner")
        orders.left_join(users, lambda order, user: [order["n"], user and user["in"]], on=col.owner).to(
            "left"
        )
        return "inner", "left"

    steps = [
        ("orders", {"n": 1, "owner": "ann"}, "o1"),
        ("users", {"in": "FI"}, "ann"),
        ("users", {"in": "SE"}, "bob"),
        ("orders", {"n": 2, "owner": "ann"}, "o2"),
        ("users", {"in": "NO"}, "ann"),
        ("orders", {"n": 1, "owner": "bob"}, "o1"),
        ("orders", None, "o2"),
        ("users", None, "bob"),
    ]
    script = [(topic, value, key, place) for place, (topic, value, key) in enumerate(steps)]
    found = same_in_every_way(build, script, partitions=partitions)
    of_first = [value for key, value in found["left"] if key == "o1"]
    assert of_first == [[1, None], [1, "FI"], [1, "NO"], [1, "SE"], [1, None]]
    assert [value for key, value in found["inner"] if key == "o2"] == [[2, "FI"], [2, "NO"], None]


def test_a_changed_foreign_key_leaves_no_result_of_the_old_one(cluster):
    """In a backlog, the partitions of the old and the new foreign key respond in any order."""
    for topic in ("orders", "users"):
        cluster.create_topic(topic, partitions=4, retention_ms=-1)
    owners = ["ann", "bob", "eve", "kim", "x", "y", "z", None]
    rng = Random(1)
    latest = {}
    with cluster.producer(value_serializer="json") as producer:
        for user in owners[:4]:
            producer.send("users", user.upper(), key=user.encode())
        for order in [b"%d" % number for number in range(30)] * 3:
            latest[order] = rng.choice(owners)
            producer.send("orders", {"owner": latest[order]}, key=order)
    app = Streams(cluster, "app")
    orders, users = app.table("orders", value="json"), app.table("users", value="json")
    orders.join(users, lambda order, user: user, on=col.owner).to("inner")
    orders.left_join(users, lambda order, user: [user], on=col.owner).to("left")
    app.run(stop_at_end=True)
    found = {}
    for topic in ("inner", "left"):
        records = [
            record for partition in cluster.topic(topic) for record in partition.read(0, max_records=1000)
        ]
        rows = {record.key: record.value for record in records}
        found[topic] = {key: json.loads(value) for key, value in rows.items() if value is not None}
    names = {order: owner.upper() if owner in owners[:4] else None for order, owner in latest.items()}
    assert found["inner"] == {order: name for order, name in names.items() if name}
    assert found["left"] == {order: [name] for order, name in names.items()}


def test_invalid_joins_are_rejected_before_anything_runs():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("L", partitions=2)
        cluster.create_topic("R", partitions=3)
        app = Streams(cluster, "app")
        left, right = app.stream("L", value="str"), app.stream("R", value="str")
        with pytest.raises(ConfigError, match="within='15m'"):
            left.join(right)
        left.join(right, within="1s").to("out")
        with pytest.raises(ConfigError, match=r"'L' has 2 and 'R' has 3.*repartition\(3\)"):
            app.run(stop_at_end=True)
        assert cluster.topics == ["L", "R"]


def test_a_table_with_fewer_partitions_can_be_repartitioned_as_the_error_suggests():
    def build(app, move):
        names = app.stream("names", key="str", value="str")
        table = names.repartition(3).to_table("names") if move else app.table("names", key="str", value="str")
        app.stream("clicks", key="str", value="str").join(table, lambda page, name: f"{name} {page}").to(
            "out"
        )
        return ("out",)

    script = [
        ("names", "Ann", "ann", 0),
        ("names", "Bob", "bob", 0),
        ("clicks", "/", "ann", 1),
        ("clicks", "/", "bob", 1),
    ]
    with pytest.raises(ConfigError, match=r"repartition\(3\).to_table\(\)"):
        drive(lambda app: build(app, False), script, partitions={"clicks": 3})
    found = drive(lambda app: build(app, True), script, partitions={"clicks": 3})
    assert sorted(found["out"]) == [("ann", "Ann /"), ("bob", "Bob /")]


def run_after_each(cluster, build, batches, **options):
    """Produce each batch of (topic, key, value, timestamp, headers) and run a new application on it."""
    for topic in "LR":
        cluster.create_topic(topic, retention_ms=-1)
    for batch in batches:
        with cluster.producer(key_serializer="str", value_serializer="json") as producer:
            for topic, key, value, timestamp, headers in batch:
                producer.send(topic, value, key=key, timestamp=timestamp, headers=headers)
        app = Streams(cluster, "app", **options)
        build(app).to("out")
        app.run(stop_at_end=True)
    return cluster.topic("out")[0].read()


TABLE_JOINS = {
    "tables": lambda app: app.table("L", value="json").join(app.table("R", value="json")),
    "derived tables": lambda app: (
        app.stream("L", value="json").to_table().join(app.table("R", value="json").map(str))
    ),
    "foreign key": lambda app: app.table("L", value="json").join(app.table("R", value="json"), on=col),
}


@pytest.mark.parametrize("restore", ["changelog", "checkpoint", "disk"])
@pytest.mark.parametrize("build", TABLE_JOINS.values(), ids=TABLE_JOINS)
def test_a_joined_row_has_the_later_timestamp_of_both_rows(tmp_path, monkeypatch, build, restore):
    if restore != "changelog":
        monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 1)
    first = [
        ("L", "a", "a", 90, ()),
        ("R", "b", "b", 70, ()),
        ("L", "x", "y", 500, ()),
        ("R", "z", "z", 600, ()),
    ]
    second = [("R", "a", "a", 10, ()), ("L", "b", "b", 20, ())]
    third = [("R", "a", "a", 95, ()), ("R", "b", None, 15, ())]
    with streamlog.open(tmp_path, sync="off") as cluster:
        store = "disk" if restore == "disk" else "memory"
        records = run_after_each(cluster, build, [first, second, third], store=store)
    assert [record.timestamp for record in records if record.key == b"a"] == [90, 95]
    assert [record.timestamp for record in records if record.key == b"b"] == [70, 20]


def test_a_joined_row_does_not_take_the_timestamp_of_a_later_change_in_its_batch(cluster):
    batch = [("R", "a", "a", 10, ()), ("L", "a", "a", 20, ()), ("R", "a", "b", 30, ())]
    assert [record.timestamp for record in run_after_each(cluster, TABLE_JOINS["tables"], [batch])] == [
        20,
        30,
    ]


def test_a_pair_has_the_headers_of_its_second_record_and_an_unmatched_record_its_own(cluster):
    def build(app):
        return app.stream("L", value="json").left_join(app.stream("R", value="json"), within="10ms")

    first = [("L", "a", 1, 1, [("id", b"1")]), ("L", "b", 2, 2, [("id", b"2"), ("empty", None)])]
    second = [("R", "a", 3, 3, [("id", b"3")]), ("L", "a", 4, 4, ())]
    third = [("L", "c", 5, 100, [("id", b"5")]), ("R", "d", 6, 100, [("id", b"6")])]
    assert [
        (record.value, record.headers) for record in run_after_each(cluster, build, [first, second, third])
    ] == [
        (b"[1,3]", (("id", b"3"),)),
        (b"[4,3]", ()),
        (b"[2,null]", (("id", b"2"), ("empty", None))),
    ]


def test_a_table_update_has_the_headers_of_the_record_that_caused_it(cluster):
    def build(app):
        return app.stream("L", value="json").to_table().left_join(app.table("R", value="json"))

    batch = [("L", "a", 1, 1, [("id", b"1")]), ("R", "a", 2, 2, [("id", b"2")])]
    assert [record.headers for record in run_after_each(cluster, build, [batch])] == [
        (("id", b"1"),),
        (("id", b"2"),),
    ]


def test_a_skipped_foreign_key_does_not_affect_the_other_rows_of_its_batch(cluster):
    def build(app):
        return app.table("L", value="json").join(
            app.table("R", value="json"), lambda _, user: user, on=col.owner
        )

    batch = [("R", "ann", "Ann", 1, ()), ("L", "bad", {}, 2, ()), ("L", "good", {"owner": "ann"}, 3, ())]
    records = run_after_each(cluster, build, [batch], on_error="skip")
    assert [record.key for record in records] == [b"good"]


@pytest.mark.parametrize("way", ["one by one", "all at once", "restarts"])
@pytest.mark.parametrize(
    ("windows", "key"),
    [(tumbling("1m"), "k@0"), (session("1m"), "k@1000-1000"), (sliding("1m"), "k@0-60000")],
)
def test_windowed_tables_are_joined_window_by_window(windows, key, way):
    def build(app):
        left, right = (app.stream(topic).group_by_key().window(windows).count(topic) for topic in "LR")
        left.join(right).to("out")
        return ("out",)

    script = script_of([(1, topic, "x") for topic in "LRLRL"])
    assert drive(build, script, way)["out"][-1] == (key, [3, 2])


def test_an_async_joiner_is_awaited():
    async def concatenate(left, right):
        return left + right

    def build(app):
        stream = app.stream("L", value="str")
        stream.join(app.table("R", value="str"), concatenate).to("table")
        stream.join(stream, concatenate, within="1s").to("stream")
        return "table", "stream"

    found = drive(build, script_of([(1, "R", "a"), (2, "L", "A")]))
    assert found == {"table": [("k", "Aa")], "stream": [("k", "AA")]}
