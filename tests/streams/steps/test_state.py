"""The `state` of `process` functions and timers: atomic calls, types, and cost."""

import random

import pytest

from streamlog import Streams
from streamlog.errors import StreamProcessingError
from streamlog.streams.steps import state as state_module
from streamlog.streams.tasks.store import Entries
from streamlog.testing import TopologyDriver
from tests.streams.driving import WAYS, drive
from tests.streams.values import MAKERS, described


def change(state, action, key, number):
    """Change a `State` or a dict."""
    if action == "put":
        state[key] = {"ids": [number]}
    elif action == "delete":
        if key in state:
            del state[key]
    elif action == "append and put":
        ids = state.get(key, {"ids": []})["ids"]
        ids.append(number)
        state[key] = {"ids": ids}
    elif action == "append in place":
        state.get(key, {"ids": []})["ids"].append(number)
    elif action == "append to all":
        for _, value in state.items():
            value["ids"].append(number)


@pytest.mark.parametrize("shares", [False, True], ids=["copies", "shared"])
@pytest.mark.parametrize("way", WAYS)
def test_failed_records_leave_no_state_behind(way, shares, monkeypatch):
    if shares:
        monkeypatch.setattr(state_module, "SHARED_READS", 1)
        monkeypatch.setattr(state_module, "SHARED_BYTES", 0)

    def step(record, state):
        action, number, fails = (record.value.pop(name) for name in ("action", "number", "fails"))
        change(state, action, record.key, number)
        yield record.key, state.get(record.key, "absent")
        if fails:
            raise ValueError(number)

    def build(app):
        app.stream("in", key="str", value="json").process(step, store="s").to("out")
        return "out", "dead"

    rng = random.Random(way)
    actions = ["put", "delete", "append to all", *3 * ["append and put", "append in place"]]
    script, expected, model = [], [], {}
    for number in range(60):
        action, key, fails = rng.choice(actions), rng.choice("ab"), rng.random() < 0.3
        script.append(("in", {"action": action, "number": number, "fails": fails}, key, number))
        if not fails:
            change(model, action, key, number)
            expected.append((key, {"ids": list(model[key]["ids"])} if key in model else "absent"))
    found = drive(build, script, way, dead_letters="dead")
    assert found["out"] == expected
    assert found["dead"] == [(key, value) for _, value, key, _ in script if value["fails"]]


def test_failed_tick_leaves_no_state_behind(cluster):
    app = Streams(cluster, "app", on_error="skip")
    app.stream("in")

    @app.every("10s", store="s")
    def tick(now_ms, state):
        ticks = state["ticks"] = state.get("ticks", [])
        ticks.append(now_ms)
        if now_ms == 20_000:
            raise ValueError

    with TopologyDriver(app) as driver:
        driver.advance("30s")
        assert driver.store("s")["ticks"] == [10_000, 30_000]


@pytest.mark.parametrize("store", ["memory", "disk"])
def test_values_keep_their_types_after_a_restart(cluster, store):
    def step(record, state):
        if record.key in state:
            return described(state[record.key])
        state[record.key] = MAKERS[record.key](7)

    cluster.create_topic("in")
    for _ in range(2):
        with cluster.producer() as producer:
            producer.send_many("in", [(kind.encode(), b"") for kind in MAKERS])
        app = Streams(cluster, "app", store=store)
        app.stream("in", key="str").process(step, store="s").to("out")
        app.run(stop_at_end=True)
    found = [record.value.decode() for record in cluster.topic("out")[0].read()]
    assert found == [described(make(7)) for make in MAKERS.values()]


def test_plain_state_keeps_its_changelog_format(cluster):
    app = Streams(cluster, "app")
    app.stream("in").process(lambda record, state: state.put("k", {"n": [1]}, ttl="1s"), store="s")
    with TopologyDriver(app) as driver:
        driver.send("in", b"", timestamp=5)
        assert [record.value for record in driver.records("app-s-changelog")] == [b'[{"n":[1]},1005]']


@pytest.mark.parametrize("in_place", [False, True])
def test_unsupported_value_is_an_error_of_its_record(cluster, in_place):
    def step(record, state):
        values = state["k"] = state.get("k", [])
        values.append(object() if record.value == "bad" else record.value)
        if not in_place:
            state["k"] = values

    app = Streams(cluster, "app")
    app.stream("in", value="str").process(step, store="s")
    with TopologyDriver(app) as driver:
        for value in ("a", "bad", "b"):
            driver.send("in", value, run=False)
        with pytest.raises(StreamProcessingError, match=r"record 1 of in-0.*type object is not supported"):
            driver.run()


def test_later_step_cannot_change_the_state_through_an_output(cluster):
    def step(record, state):
        state["k"] = {"n": 1}
        return state["k"]

    app = Streams(cluster, "app")
    app.stream("in").process(step, store="s").peek(dict.clear)
    with TopologyDriver(app) as driver:
        driver.send("in", b"")
        assert driver.store("s")["k"] == {"n": 1}


def test_large_value_is_not_copied_for_every_record(cluster, monkeypatch):
    copies, copied = [], state_module.copied
    monkeypatch.setattr(state_module, "copied", lambda value: copies.append(type(value)) or copied(value))
    calls = []

    def step(record, state):
        calls.append(record.offset)
        seen = state.get("seen", set(range(1000)))
        seen.add(-record.offset)
        state["seen"] = seen

    app = Streams(cluster, "app")
    app.stream("in").process(step, store="s")
    with TopologyDriver(app) as driver:
        for _ in range(500):
            driver.send("in", b"", run=False)
        driver.run()
        assert driver.store("s")["seen"] == set(range(-499, 1000))
    assert calls == list(range(500))
    assert copies.count(set) < 250


def test_huge_value_is_copied_once_per_batch(cluster, monkeypatch):
    copies, copied = [], state_module.copied
    monkeypatch.setattr(state_module, "copied", lambda value: copies.append(type(value)) or copied(value))

    def step(record, state):
        state["seen"] = state.get("seen", set(range(10_000)))
        state["seen"].add(-record.offset)

    app = Streams(cluster, "app")
    app.stream("in").process(step, store="s")
    with TopologyDriver(app) as driver:
        driver.send("in", b"")
        for _ in range(10):
            driver.send("in", b"", run=False)
        driver.run()
        assert len(driver.store("s")["seen"]) == 10_010
    assert copies.count(set) == 1


def test_expired_entries_are_deleted_in_linear_time(cluster, monkeypatch):
    scanned, scan = [], Entries.scan
    monkeypatch.setattr(Entries, "scan", lambda entries: scanned.append(len(entries)) or scan(entries))
    monkeypatch.setattr(state_module, "SWEEP_CHANGES_MIN", 5)

    def step(record, state):
        state.put(record.offset, 1, ttl="1ms" if record.offset < 50 else None)

    app = Streams(cluster, "app", commit_records=10)
    app.stream("in").process(step, store="s")
    with TopologyDriver(app) as driver:
        for timestamp in range(400):
            driver.send("in", b"", timestamp=timestamp, run=False)
        driver.run()
        assert len(driver.store("s")) == 350
    assert sum(scanned) < 3 * 400
