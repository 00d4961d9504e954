"""Tests of real trials. They assert only the bounds that a sleeping step sets, which hold on a busy machine."""

import gzip
import os
import sys
import threading
import time
from functools import partial
from math import inf

import pytest
from msgspec.structs import replace

from streamlog import Record, Streams, serde, tumbling
from streamlog.benchmarking import figures
from streamlog.broker.broker import Broker
from streamlog.errors import BenchmarkError, ConfigError
from streamlog.testing import BenchmarkResult, benchmark_pipeline, read_records

measure = partial(benchmark_pipeline, warmup=2, repeats=1)
ENCODED = [("msgpack", 7), ("int64", 12345678), ("json", "42"), ("json", "ann"), ("str", "ann")]
CLIENT = """
import os, sys, time
from confluent_kafka import Consumer, Producer
copies, mode = int(sys.argv[1]), sys.argv[2]
open(sys.argv[4], "w").write(str(os.getpid()))
consumer = Consumer({"bootstrap.servers": sys.argv[3], "group.id": "g", "enable.auto.commit": False})
own = {"transactional.id": "t"} if mode == "transaction" else {}
producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], **own})
if own:
    producer.init_transactions()
consumer.subscribe(["in", "middle"])
while True:
    message = consumer.poll()
    if own:
        producer.begin_transaction()
    if message.topic() == "in":
        for _ in range(copies):
            producer.produce("middle", message.value(), message.key())
    else:
        time.sleep(0.02)
        producer.produce("out", message.value(), message.key())
    producer.flush()
    if own:
        positions = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata())
        producer.commit_transaction()
"""


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """Accept any delay of the driver."""
    monkeypatch.setattr(figures, "JITTER_SECONDS", inf)


def slow(value):
    time.sleep(0.01)


def received(records, **options):
    seen = []
    return seen, measure(seen.append, records, backlog=10, **options)


@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("load", [{"backlog": 10}, {"rate": 100, "seconds": 0.1}])
def test_last_stage_is_included_after_a_filter_a_fan_out_and_a_repartition(exactly_once, load):
    first, second = (Streams(":memory:", name, exactly_once=exactly_once) for name in "ab")
    first.stream("in", value="json").filter(lambda n: n % 2).flat_map(lambda n: [n] * 6).to("middle")
    second.stream("middle", value="str").rekey(str).repartition().peek(slow).group_by(str).count("n")
    (trial,) = measure([first, second], int, **load).trials
    assert next(step for step in trial.steps if step.name == "peek(slow)").records_in == 36
    if "rate" in load:
        assert trial.latency.count == 10 and trial.latency.max_ms >= 200
    else:
        assert trial.latency is None and trial.achieved_rate <= 10 / 0.3


def test_last_stage_is_included_if_a_turn_stalls_between_its_offsets_and_its_records(monkeypatch):
    apply = Broker._apply

    def apply_late(broker, turn):
        if turn.shard_drafts and len(turn.partition_drafts) > 2:
            time.sleep(0.025)  # longer than the observer's polling interval
        apply(broker, turn)

    monkeypatch.setattr(Broker, "_apply", apply_late)
    test_last_stage_is_included_after_a_filter_a_fan_out_and_a_repartition(True, {"backlog": 10})


@pytest.mark.parametrize("options", [{}, {"output": "out", "workers": 2}])
def test_overloaded_handler_cannot_hide_its_queue(options):
    (trial,) = measure(slow, str, rate=500, seconds=0.1, **options).trials
    assert trial.latency.p99_ms >= 140 and trial.max_lag >= 30


@pytest.mark.long
def test_hopeless_rate_ends_at_the_timeout():
    result = measure(slow, str, rate=20_000, seconds=0.2, timeout=4)
    assert result.overloaded and result.p99_ms is None and result.records_per_second <= 100


@pytest.mark.long
def test_search_does_not_exceed_the_capacity():
    result = measure(slow, str, p99_ms=2_000, seconds=1)
    assert result.records_per_second < 150 and any(trial.overloaded for trial in result.trials)


@pytest.mark.parametrize("store", ["memory", "disk"])
def test_own_cluster_and_state_are_unchanged(streamlog_cluster, tmp_path, store):
    cluster = streamlog_cluster
    topic = cluster.create_topic("in", partitions=3)
    with cluster.producer() as producer:
        producer.send_many("in", [(b"1", b"x"), (b"2", b"x")])
    app = Streams(cluster, "app", store=store, state_dir=str(tmp_path / "state"))
    app.stream("in", value="str").group_by(str).count("n").to("out")
    app.run(stop_at_end=True)

    def state():
        files = {file: file.stat().st_mtime_ns for file in (tmp_path / "state").rglob("*")}
        return dict(app.store("n")), files, read_records(cluster, "out"), app.report()

    before = state()
    assert "topic 'in' has only 2 records" in measure(app, topic, backlog=10).notes[0]
    assert state() == before
    assert app.run(stop_at_end=True).records == 0 and app.store("n")["x"] == 2


def test_setup_of_replicated_topics_gets_a_remedy():
    def run(factor_of):
        def setup(cluster):
            cluster.declare_topic("mails", value=str, partitions=2, replication_factor=factor_of(cluster))

        return received(str, setup=setup)

    with pytest.raises(BenchmarkError, match=r"one broker.*min\(3, len\(cluster.brokers\)\)"):
        run(lambda cluster: 3)
    assert run(lambda cluster: min(3, len(cluster.brokers)))


def test_setup_fills_a_joined_table():
    def setup(cluster):
        with cluster.producer() as producer:
            producer.send_many("users", [(b"%d" % number, b"user") for number in range(12)])

    app = Streams(":memory:", "app")
    app.stream("in").join(app.table("users"), lambda order, user: user).to("out")
    run = partial(measure, app, lambda number: (number, "order"), backlog=10)
    with pytest.raises(ConfigError, match="reads 'in', 'users'"):
        run()
    assert "'users' was empty" in str(run(topic="in"))
    assert run(topic="in", setup=setup).trials[0].steps[-1].records_out == 12


def test_skipped_records_and_held_results_are_noted():
    app = Streams(":memory:", "app", on_error="skip")
    values = app.stream("in", value="json").map(lambda number: 1 // (number % 2))
    values.group_by(str).window(tumbling("1h")).count("n").emit("final").to("out")
    text = str(measure(app, lambda number: ("key", number), backlog=10))
    assert "partitions got no records" in text
    assert "50% of the records failed" in text and "hold results back" in text


def test_values_are_not_encoded_with_a_guessed_schema():
    app = Streams(":memory:", "app")
    app.stream("in", value="schema").to("out")
    with pytest.raises(BenchmarkError, match="has a registered schema"):
        measure(app, lambda number: {"n": number})
    with pytest.raises(BenchmarkError, match="has a registered schema"):
        received(str, value_deserializer="schema")


@pytest.mark.parametrize(("kind", "store"), [("global_table", "memory"), ("table", "disk")])
def test_steps_read_the_stores_of_their_trial(streamlog_cluster, kind, store):
    versions, seen = iter(range(4)), set()

    def setup(cluster):
        for name in "in", "prices":
            cluster.create_topic(name, partitions=2)
        with cluster.producer() as producer:
            producer.send("prices", b"%d" % next(versions), key=b"tea")

    app = Streams(streamlog_cluster, "app", store=store)
    getattr(app, kind)("prices", value="json")
    prices = app.store("prices")
    app.stream("in").peek(lambda _: seen.update([prices["tea"], app.store("prices")["tea"]])).to("out")
    run = partial(measure, app, str, topic="in", setup=setup, backlog=10)
    run()
    setup(streamlog_cluster)
    app.run(stop_at_end=True)
    run(repeats=2)
    assert seen == {0, 2, 3} and prices["tea"] == 1


@pytest.mark.parametrize("kind", ["table", "global_table"])
def test_shares_exclude_the_records_from_setup(kind):
    def setup(cluster):
        with cluster.producer(transactional_id="setup") as producer, producer.transaction():
            producer.send_many("users", [(b"%d" % number, b"1") for number in range(500)])
            producer.send_many("users", [(None, b"1")] * 3)

    app = Streams(":memory:", "app", on_error="skip")
    values = app.stream("in", value="json").map(lambda number: 1 // (number % 4))
    values.to("out")
    getattr(app, kind)("users")
    text = str(measure(app, int, topic="in", setup=setup, backlog=10))
    assert "25% of the records failed" in text
    assert "from setup failed and were skipped (3 in all)" in text


@pytest.mark.parametrize(("format", "key"), ENCODED)
def test_keys_are_encoded_in_the_declared_format(format, key):
    seen, app = set(), Streams(":memory:", "app")
    app.stream("in", key=format).peek(lambda key, _: seen.add(key), with_key=True).to("out")
    app.stream("in").to("copy")
    measure(app, lambda number: (key, number), backlog=10)
    assert seen == {key}


@pytest.mark.parametrize(("format", "cause"), [("int64", "expected int"), ("schema", "registered schema")])
def test_key_that_cannot_be_encoded_is_an_error(format, cause):
    app = Streams(":memory:", "app")
    app.stream("in", key=format).to("out")
    with pytest.raises(BenchmarkError, match=cause):
        measure(app, lambda number: ("12345678", number))


@pytest.mark.parametrize(("format", "data"), [*ENCODED, (serde.msgpack(list[int]), [1]), (bytes.decode, "a")])
def test_records_are_encoded_for_the_deserializers_of_a_handler(format, data):
    seen, _ = received(lambda _: (data, data), key_deserializer=format, value_deserializer=format)
    assert [(record.key, record.value) for record in seen] == [(data, data)] * 12


def test_failures_are_raised():
    app = Streams(":memory:", "app")
    app.stream("in", value="json").map(lambda number: 1 / (number - 7)).to("out")
    for pipeline in (app, lambda record: 1 / (int(record.value) - 7)):
        with pytest.raises(BenchmarkError, match="ZeroDivisionError"):
            measure(pipeline, int, backlog=10)
    with pytest.raises(BenchmarkError, match=r"exited with code 1 .* no database\\x1b"):
        measure([sys.executable, "-c", r"raise SystemExit('no database\x1b')"], str, topic="in", backlog=10)
    with pytest.raises(BenchmarkError, match="its own input"):
        measure(lambda r: Record("input", value=b"") if r.value else None, str, output="out", backlog=10)


@pytest.mark.long
def test_stall_names_the_partition():
    release = threading.Event()
    try:
        with pytest.raises(BenchmarkError, match=r"stalled .* offset 0 of 1 in input-0"):
            measure(lambda record: release.wait(), str, backlog=10, timeout=3)
    finally:
        release.set()


@pytest.mark.long
def test_rate_beyond_the_driver_is_an_error(monkeypatch):
    monkeypatch.undo()
    with pytest.raises(BenchmarkError, match="the driver cannot send"):
        measure(id, lambda n: Record(value=b"x", headers=(("a", b"b"),) * 4), rate=5e6, seconds=0.1)


@pytest.mark.parametrize(
    "options",
    [
        *({"rate": rate} for rate in (0, 1, 1e9, float("nan"), "5")),
        *({"rate": 50, "backlog": 50}, {"repeats": 0}, {"seconds": 0}, {"output": "input"}, {"sync": "x"}),
        *({"rtae": 5}, {"workers": 0}),
    ],
    ids=str,
)
def test_impossible_settings_are_rejected(options):
    with pytest.raises(ConfigError, match=next(iter(options))):
        measure(slow, str, **options)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a [1].CSV", "item;size\r\ntea;big\r\ncake;small".encode("utf-8-sig")),
        ("a.json.gz", gzip.compress(b'[{"item":"tea","size":"big"},\n{"item":"cake","size":"small"}]')),
    ],
    ids=["csv", "json"],
)
def test_files_are_read_like_the_connector_does(tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    seen, _ = received(tmp_path / name, value_deserializer="json")
    assert sorted(record.value["item"] for record in seen) == ["cake"] * 6 + ["tea"] * 6


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"", "no records"), (b"\x1f\x8b\x08broken" * 9, "compressed"), (b"PK\3\4\0\0", "zip")],
)
def test_unreadable_file_names_the_cause(tmp_path, content, cause):
    (tmp_path / "a.jsonl").write_bytes(content)
    with pytest.raises(BenchmarkError, match=f"(?i){cause}"):
        received(tmp_path / "a.jsonl")


def test_result_is_saved_compared_and_shown_as_text(tmp_path):
    def handler(record):
        pass

    handler.__name__ = "<script>\x1b[2J"
    result = measure(handler, str, rate=100, seconds=0.1, repeats=2)
    result.save(tmp_path / "a.json")
    assert BenchmarkResult.load(tmp_path / "a.json") == result
    assert [one.slowdown for one in result.compare(tmp_path / "a.json").changes] == [0, 0, 0]
    with pytest.raises(BenchmarkError, match="partitions=2 with the baseline's partitions=3"):
        result.compare(replace(result, settings=replace(result.settings, partitions=3)))
    with pytest.raises(BenchmarkError, match="one repeat"):
        result.compare(replace(result, trials=result.trials[:1]))
    assert "records failed" in str(replace(result, notes=("records failed",)).compare(result))
    result.write_html(tmp_path / "a.html")
    page = (tmp_path / "a.html").read_text(encoding="utf-8")
    assert "&lt;script&gt;" in page and page.count("<circle") == 4
    assert not [part for part in ("<script", "\x1b", "href=", "src=", "url(") if part in page]
    assert "\x1b" not in str(result)


@pytest.fixture
def client(tmp_path):
    """Benchmark a Kafka client with two stages, and check that it has ended afterwards."""
    pytest.importorskip("confluent_kafka")

    def run(copies, mode, **options):
        command = [sys.executable, "-c", CLIENT, str(copies), mode, "{bootstrap}", tmp_path / "pid"]
        return measure(
            command, str, topic="in", backlog=10, setup=lambda c: c.create_topic("middle"), **options
        )

    yield run
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


def test_command_that_never_commits_is_measured_up_to_its_output(client):
    assert client(1, "plain", output="out").records_per_second <= 50


def test_transactional_command_is_measured_up_to_its_last_commit(client):
    result = client(2, "transaction")
    assert result.records_per_second <= 25
    assert "offset commits of 'g'" in str(result) and "after its last commit" not in str(result)


def test_output_that_cannot_be_paired_is_an_error(client):
    with pytest.raises(BenchmarkError, match="exactly one record for each input"):
        client(2, "plain", output="out")


LOOKUP_CLIENT = """
import sys
from confluent_kafka import Consumer

def consumer(topic):
    made = Consumer({"bootstrap.servers": sys.argv[1], "group.id": topic, "enable.auto.commit": False,
                     "auto.offset.reset": "earliest", "fetch.wait.max.ms": 0 if topic == "in" else 500})
    made.subscribe([topic])
    return made

table = consumer("table")
table.poll()
source = consumer("in")
while True:
    source.commit(source.poll(), asynchronous=False)
"""


def test_command_needs_neither_waiting_fetches_nor_commits_of_a_lookup_table():
    pytest.importorskip("confluent_kafka")

    def setup(cluster):
        with cluster.producer() as producer:
            producer.send("table", b"row")

    command = [sys.executable, "-c", LOOKUP_CLIENT, "{bootstrap}"]
    assert measure(command, str, topic="in", rate=10, seconds=1, setup=setup).trials[0].latency
