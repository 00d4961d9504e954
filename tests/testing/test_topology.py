"""Tests for `TopologyDriver` itself. The topologies that it runs are tested in `tests/streams`."""

from dataclasses import dataclass

import pytest

from streamlog import serde, tumbling
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.streams import Streams
from streamlog.testing import TopologyDriver
from tests.support.named_warnings import warnings_as_errors


@pytest.mark.parametrize("begin_ms", [0, 5_000])
def test_records_use_the_driver_time_unless_given_a_timestamp(begin_ms):
    app = Streams(":memory:", "app")
    app.stream("in").to("out")
    with TopologyDriver(app, now_ms=begin_ms) as driver:
        driver.send("in", b"first")
        driver.advance("15s")
        driver.send("in", b"then")
        driver.send("in", b"back", timestamp=0)
        assert [record.timestamp for record in driver.records("out")] == [begin_ms, begin_ms + 15_000, 0]


def test_windows_of_the_group_of_none_have_string_keys():
    app = Streams(":memory:", "app")
    app.stream("in", value="json").group_by(lambda row: row["coupon"]).window(tumbling("1d")).count().to(
        "out"
    )
    with TopologyDriver(app, now_ms=0) as driver:
        driver.send("in", {"coupon": None}), driver.send("in", {"coupon": "X"})
        assert driver.read("out") == [(r"\xff@0", 1), ("X@0", 1)]


INT32 = serde.Serde(lambda number: number.to_bytes(4, "big"), lambda data: int.from_bytes(data, "big"))


@pytest.mark.parametrize(
    ("format", "sent", "key"),
    [
        ("msgpack", 7, 7),
        ("msgpack", "ann", "ann"),
        ("int64", 12345678, 12345678),
        (INT32, 1234, 1234),
        ("json", '"ann"', "ann"),
        ("json", {"id": 1}, {"id": 1}),
    ],
)
def test_application_receives_the_key_that_was_sent(format, sent, key):
    app = Streams(":memory:", "app")
    app.stream("in", key=format).map(lambda key, _: [key], with_key=True).to("out")
    with TopologyDriver(app, {"in": 2}) as driver:
        driver.send("in", b"x", key=sent)
        assert driver.read("out") == [(key, [key])]


@pytest.mark.parametrize("format", ["int64", "msgpack", "json", "str", INT32])
@pytest.mark.parametrize("key", [55, "ann"])
def test_keys_that_no_step_decodes_give_the_same_results_in_every_format(format, key):
    app = Streams(":memory:", "app")
    stream = app.stream("in", key=format, value="json")
    stream.group_by_key().count("n").to("counts")
    stream.group_by_key().window(tumbling("1s")).count("w").to("windows")
    stream.rekey(str).to("rekeyed")
    stream.join(app.table("undeclared", value="json")).to("joined")
    with TopologyDriver(app, {"in": 2, "undeclared": 2}) as driver:
        driver.send("undeclared", 1, key=key)
        driver.send("in", 7, key=key)
        assert driver.read("counts") == [(key, 1)] and driver.store("n")[key] == 1
        assert driver.read("windows") == [(f"{key}@0", 1)]
        assert driver.read("rekeyed") == [("7", 7)]
        assert driver.read("joined") == [(key, [7, 1])]


@dataclass
class Parcel:
    id: int


@pytest.mark.parametrize(
    "format", ["str", None, "msgpack", serde.avro('"string"')], ids=["str", "none", "msgpack", "avro"]
)
@pytest.mark.parametrize("key", ["1001", "null", "a@1"])
def test_string_key_stays_a_string(format, key):
    app = Streams(":memory:", "app")
    stream = app.stream("in", key=format, value="str")
    stream.to("copies")
    stream.group_by_key().window(tumbling("1s")).count("w").to("windows")
    stream.group_by(str).count("strings").to("strings")
    stream.group_by(int).count("numbers").to("numbers")
    with TopologyDriver(app, {"in": 2}) as driver:
        driver.send("in", "7", key=key)
        assert driver.read("copies") == [(key, "7")]
        assert driver.read("windows") == [(f"{key}@0", 1)]
        assert (driver.read("strings"), driver.read("numbers")) == ([("7", 1)], [(7, 1)])


@pytest.mark.parametrize(
    ("format", "value", "read"),
    [
        ("int64", 7, 7),
        ("msgpack", 55, 55),
        (INT32, 7, 7),
        (Parcel, Parcel(1), {"id": 1}),
        (serde.avro(Parcel), Parcel(1), Parcel(1)),
        (serde.avro(Parcel, id_in="header"), Parcel(1), Parcel(1)),
        (serde.json_schema(Parcel), Parcel(1), Parcel(1)),
    ],
)
def test_output_is_decoded_without_opening_any_directory(tmp_path, format, value, read):
    app = Streams(tmp_path / "data", "app", store="disk", state_dir=str(tmp_path / "state"))
    stream = app.stream("in", key="str", value=format)
    stream.to_table("latest").to("out")
    stream.map(lambda same: same).to(lambda _: "computed", value=format)
    for _ in range(2):
        with warnings_as_errors(), TopologyDriver(app, {"in": 2}) as driver:
            assert driver.read("computed") == []
            driver.send("in", value, key=b"1")
            assert driver.read("out") == driver.read("computed") == [("1", read)]
            assert driver.store("latest")["1"] == value
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("is_open", [False, True])
def test_schema_that_the_test_registers_is_used(cluster, tmp_path, is_open):
    app = Streams(cluster if is_open else tmp_path, "app")
    app.stream("in", value="schema").to("out")
    with TopologyDriver(app, {"in": 2}) as driver:
        (cluster if is_open else driver).schemas.register("in-value", '"long"')
        driver.send("in", 7)
        assert driver.read("out") == [(None, 7)]


def test_directory_is_resolved_when_the_application_is_created(tmp_path, monkeypatch):
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path)
    app = Streams("data", "app")
    monkeypatch.chdir("elsewhere")
    app.cluster.close()
    assert (tmp_path / "data").is_dir()


def test_topics_that_the_application_does_not_use_are_rejected():
    app = Streams(":memory:", "app", dead_letters="rejected")
    app.stream("in").to("out")
    topics = r"its inputs are \['in'\], and its outputs are \['out', 'rejected'\]"
    with TopologyDriver(app, {"in": 2}) as driver:
        for topic, value in ("inn", b"x"), ("inn", "x"), ("out", "x"), ("out", b"x"), ("rejected", None):
            with pytest.raises(
                UnknownTopicOrPartitionError, match=f"does not read topic '{topic}'; {topics}"
            ):
                driver.send(topic, value)
        for read, topic in (driver.read, "uot"), (driver.read, "in"), (driver.records, "uot"):
            with pytest.raises(
                UnknownTopicOrPartitionError, match=f"does not write topic '{topic}'; {topics}"
            ):
                read(topic)
        driver.send("in", "x")
        assert (driver.read("out"), driver.read("rejected")) == ([(None, "x")], [])
