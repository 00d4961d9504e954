"""Whatever writes records for a program writes them as large as their topics allow, on every backend."""

import pytest

import streamlog
from streamlog import Streams
from streamlog.client.services import record_sizes
from streamlog.errors import RecordTooLargeError
from streamlog.streams.running.main_loop import opened, step
from streamlog.testing import TopologyDriver, benchmark_pipeline, read_records
from tests.support.waiting import until

LIMIT = 5_000_000
LARGE = b"x" * 2_000_000


@pytest.fixture(params=["embedded", "kafka"])
def cluster(request):
    with streamlog.open(":memory:", sync="off") as served:
        if request.param == "embedded":
            yield served
            return
        pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
        with (
            served.listen() as listener,
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as remote,
        ):
            yield remote


def create(cluster, *topics, limit=LIMIT):
    for topic in topics:
        cluster.create_topic(
            topic, partitions=2, config={} if limit is None else {"max.message.bytes": limit}
        )


def send(cluster, *values, topic="in"):
    with cluster.producer(max_request_size=50_000_000, buffer_memory=50_000_000) as producer:
        for number, value in enumerate(values):
            producer.send(topic, value, key=b"%d" % number)


def sizes(cluster, topic="out"):
    return sorted(len(record.value) for record in read_records(cluster, topic))


@pytest.mark.parametrize("exactly_once", [True, False])
def test_stateless_application_writes_large_records(cluster, exactly_once):
    create(cluster, "in", "out")
    send(cluster, b"small", LARGE)
    app = Streams(cluster, "app", exactly_once=exactly_once)
    app.stream("in").to("out")
    app.run(stop_at_end=True)
    assert sizes(cluster) == [5, len(LARGE)]


def test_record_may_exceed_the_default_buffer_of_a_producer(cluster):
    create(cluster, "in", "out", limit=40_000_000)
    send(cluster, b"x")
    app = Streams(cluster, "app")
    app.stream("in").map(lambda value: value * 35_000_000).to("out")
    app.run(stop_at_end=True)
    assert sizes(cluster) == [35_000_000]


def test_limit_may_be_the_default_of_the_cluster():
    with streamlog.open(":memory:", message_max_bytes=LIMIT) as cluster:
        create(cluster, "in", limit=None)
        send(cluster, LARGE)
        app = Streams(cluster, "app")
        app.stream("in").to(lambda value: "out")
        app.run(stop_at_end=True)
        assert sizes(cluster) == [len(LARGE)]


def test_repartition_topic_takes_what_the_output_allows(cluster):
    create(cluster, "in", limit=None)
    create(cluster, "out")
    send(cluster, b"x")
    app = Streams(cluster, "app")
    app.stream("in").map(lambda value: LARGE).repartition().to("out")
    app.run(stop_at_end=True)
    assert sizes(cluster) == [len(LARGE)]


def test_limits_may_be_raised_during_a_run(cluster):
    create(cluster, "in", "out", limit=None)
    app = Streams(cluster, "app")
    app.stream("in", value="bytes").repartition().to_table("latest").to_stream().to("out")
    with opened(app.program) as engine:
        send(cluster, b"small")
        until(lambda: not step(engine, 0.01) and sizes(cluster))
        for topic in ("in", "out"):
            cluster.topic(topic).alter_config(max_message_bytes=LIMIT)
        send(cluster, LARGE)
        until(lambda: not step(engine, 0.01) and len(LARGE) in sizes(cluster))


def test_internal_topics_follow_an_input_whose_limit_was_raised_between_runs(cluster, caplog):
    create(cluster, "in", limit=1_500_000)
    create(cluster, "out")
    app = Streams(cluster, "app")
    app.stream("in").repartition(name="moved").to("out")
    app.run(stop_at_end=True)
    cluster.topic("in").alter_config(max_message_bytes=LIMIT)
    app.run(stop_at_end=True)
    assert cluster.topic("app-moved-repartition").config["max.message.bytes"] == str(LIMIT)
    assert "max.message.bytes" not in caplog.text


def test_largest_input_record_becomes_a_dead_letter(cluster):
    create(cluster, "in")
    send(cluster, b"x" * (LIMIT - 100))
    app = Streams(cluster, "app", dead_letters="dead")
    app.stream("in", value="json").map(len).to("out")
    app.run(stop_at_end=True)
    assert sizes(cluster, "dead") == [LIMIT - 100]


@pytest.mark.parametrize("exactly_once", [True, False])
def test_error_names_the_option_that_lets_the_application_continue(cluster, exactly_once):
    create(cluster, "in")
    create(cluster, "out", limit=1_500_000)
    send(cluster, LARGE)
    app = Streams(cluster, "app", exactly_once=exactly_once)
    app.stream("in").to("out")
    with pytest.raises(
        RecordTooLargeError, match=r"=1500000; .*topic\('out'\).alter_config\(max_message_bytes"
    ):
        app.run(stop_at_end=True)
    cluster.topic("out").alter_config(max_message_bytes=LIMIT)
    app.run(stop_at_end=True)
    assert sizes(cluster) == [len(LARGE)]


def test_record_above_the_limit_of_every_producer_is_reported_as_such(cluster, monkeypatch):
    monkeypatch.setattr(record_sizes, "RECORD_BYTES_MAX", 1_500_000)
    create(cluster, "in", "out")
    send(cluster, LARGE)
    app = Streams(cluster, "app")
    app.stream("in").to("out")
    with pytest.raises(RecordTooLargeError, match="streamlog writes at most 1500000 bytes"):
        app.run(stop_at_end=True)


def test_process_writes_large_records_and_judges_those_that_do_not_fit(cluster):
    create(cluster, "in", "out")
    send(cluster, b"1", b"3")
    errors = []
    cluster.process(
        cluster.consumer_group("g", ["in"]),
        lambda record: LARGE * int(record.value),
        "out",
        on_error=lambda record, error: errors.append(str(error)),
        stop_at_end=True,
    )
    assert sizes(cluster) == [len(LARGE)]
    assert len(errors) == 1 and "alter_config(max_message_bytes" in errors[0]


def test_process_keeps_the_limit_that_the_program_sets(cluster):
    create(cluster, "in", "out")
    send(cluster, b"x" * 2_000)
    group, options = cluster.consumer_group("g", ["in"]), {"max.request.size": 1_000}
    with pytest.raises(RecordTooLargeError, match="max_request_size=1000"):
        cluster.process(group, lambda record: record.value, "out", producer=options, stop_at_end=True)


def test_sql_inserts_and_copies_large_rows(cluster):
    create(cluster, "docs")
    cluster.sql("CREATE STREAM docs (id INT, text STRING)")
    cluster.sql("INSERT INTO docs VALUES (1, ?)", LARGE.decode())
    with pytest.raises(RecordTooLargeError, match=r"topic\('docs'\).alter_config"):
        cluster.sql("INSERT INTO docs VALUES (2, 'small'), (3, ?)", LARGE.decode() * 3)
    cluster.sql("CREATE STREAM copies AS SELECT id, text FROM docs")
    rows = cluster.sql("SELECT id, LEN(text) AS n FROM copies")
    assert [(row.id, row.n) for row in rows] == [(1, len(LARGE))] and not rows.warnings
    pushed = cluster.sql("SELECT id, MAX(text) AS text FROM docs GROUP BY id EMIT CHANGES LIMIT 1")
    assert [len(row.text) for row in pushed] == [len(LARGE)]


def test_running_query_stops_skipping_results_once_their_limit_is_raised():
    with streamlog.open(":memory:", sync="off") as cluster:
        create(cluster, "docs", limit=None)
        cluster.sql("CREATE STREAM docs (id INT, text STRING)")
        cluster.sql("CREATE STREAM tripled AS SELECT id, CONCAT(text, text, text) AS text FROM docs")
        cluster.sql("INSERT INTO docs VALUES (1, ?)", "x" * 500_000)
        assert list(cluster.sql("SELECT id FROM tripled")) == []
        cluster.topic("tripled").alter_config(max_message_bytes=LIMIT)
        cluster.sql("INSERT INTO docs VALUES (2, ?)", "x" * 500_000)
        assert [row.id for row in cluster.sql("SELECT id FROM tripled")] == [2]


def test_driver_has_no_limit_of_its_own():
    app = Streams(":memory:", "app")
    app.stream("in", value="str").repartition().to("out")
    with TopologyDriver(app, {"in": 2}) as driver:
        driver.send("in", LARGE, key="k")
        assert [len(record.value) for record in driver.records("out")] == [len(LARGE)]


@pytest.mark.parametrize("kind", ["handler", "application"])
def test_benchmark_sends_large_records(kind):
    app = Streams(":memory:", "app")
    app.stream("in").to("out")
    pipeline, output = (app, None) if kind == "application" else (lambda record: record.value, "out")
    result = benchmark_pipeline(
        pipeline,
        lambda number: LARGE if number == 7 else b"x",
        output=output,
        backlog=10,
        warmup=1,
        repeats=1,
    )
    assert result.records_per_second > 0
