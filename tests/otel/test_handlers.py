"""Traces that continue through groups, queues, retries and dead letters."""

import asyncio
import threading

import pytest
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.trace import SpanKind

import streamlog
import streamlog.aio
from streamlog import Record, errors, otel
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed


def send(cluster, *values):
    with cluster.producer() as producer:
        for number, value in enumerate(values):
            producer.send("in", value, partition=number % 2)


def fail(record):
    raise ValueError("no")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("enqueue", ["send", "schedule"])
def test_one_trace_covers_a_request_a_retried_job_and_its_output(traces, kind, enqueue, tmp_path):
    flask = pytest.importorskip("flask")
    if kind == "kafka":
        pytest.importorskip("confluent_kafka", minversion="2.16")  # for its share consumer
    app = flask.Flask(__name__)

    @app.post("/orders")
    def order():
        with traces.span("POST /orders", kind=SpanKind.SERVER):
            if enqueue == "send":
                producer.send("in", b"order").result()
            else:
                jobs.schedule("in", b"order", delay=0)
        return "", 202

    def handle(job):
        if job.delivery_count == 1:
            fail(job)
        producer.send("out", b"invoice")

    with cluster_of_kind(kind, tmp_path) as cluster:
        cluster.create_topic("in", 2)
        cluster.create_topic("out", 2)
        jobs = cluster.share_group("billing", ["in"])
        with cluster.producer() as producer:
            assert app.test_client().post("/orders").status_code == 202
            jobs.run(handle, backoff=0.01, stop_at_end=True)
        [invoice] = committed(cluster, "out")
    assert traces.paths() == [
        "POST /orders",
        f"POST /orders > {enqueue} in",
        f"POST /orders > {enqueue} in > process in",
        f"POST /orders > {enqueue} in > process in > send out",
        f"POST /orders > {enqueue} in > process in [ValueError]",
    ]
    [trace_id] = {span.context.trace_id for span in traces.exporter.get_finished_spans()}
    assert b"%032x" % trace_id in dict(invoice.headers)["traceparent"]
    attempts = traces.named("process in")
    assert [span.attributes["messaging.streamlog.delivery_count"] for span in attempts] == [1, 2]


def test_handler_gets_a_conventional_span_and_the_baggage(traces, cluster):
    token = context.attach(baggage.set_baggage("tenant", "acme"))
    with cluster.producer() as producer:
        producer.send("in", b"a", b"\xff", partition=1)
    context.detach(token)
    seen = []
    cluster.consumer_group("g", ["in"]).run(lambda _: seen.append(baggage.get_all()), stop_at_end=True)
    [sent], [span] = traces.named("send in"), traces.named("process in")
    assert (seen, span.kind) == ([{"tenant": "acme"}], SpanKind.CONSUMER)
    assert [link.context.span_id for link in span.links] == [sent.context.span_id]
    assert dict(span.attributes) == {
        "messaging.system": "kafka",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "in",
        "messaging.destination.partition.id": "1",
        "messaging.consumer.group.name": "g",
        "messaging.kafka.offset": 0,
    }


@pytest.mark.parametrize("runner", ["run", "run_batches", "process", "queue"])
def test_dead_letters_and_on_error_stay_in_the_trace(traces, cluster, runner):
    send(cluster, b"a")
    group = cluster.consumer_group("g", ["in"])
    with cluster.producer() as producer:
        options = {"retries": 1, "backoff": 0, "dead_letters": "dead", "stop_at_end": True}
        options["on_error"] = lambda record, error: producer.send("out", b"alert")
        if runner == "process":
            cluster.process(group, fail, "out", **options)
        elif runner == "queue":
            cluster.share_group("q", ["in"]).run(fail, **options)
        else:
            getattr(group, runner)(fail, **options)
    cluster.consumer_group("repair", ["dead"]).run(lambda letter: None, stop_at_end=True)
    assert traces.paths() == [
        "send in",
        "send in > process dead",
        *["send in > process in [ValueError]"] * 2,
        "send in > send out",
    ]


def test_batch_links_to_the_origin_of_each_record(traces, cluster):
    send(cluster, b"a", b"b", b"c")
    cluster.consumer_group("g", ["in"]).run_batches(lambda records: None, stop_at_end=True)
    [span] = traces.named("process in")
    assert (span.parent, span.attributes["messaging.batch.message_count"]) == (None, 3)
    assert {link.context.span_id for link in span.links} == {
        sent.context.span_id for sent in traces.named("send in")
    }


@pytest.mark.parametrize("exactly_once", [True, False])
def test_each_output_of_process_continues_the_trace_of_its_input(traces, cluster, exactly_once):
    for name in "ab":
        with traces.span(name):
            send(cluster, name.encode())

    def handle(record):
        yield record.value
        yield Record(value=record.value, partition=1, headers=record.headers)

    group = cluster.consumer_group("g", ["in"])
    cluster.process(group, handle, "out", exactly_once=exactly_once, stop_at_end=True)
    for record in committed(cluster, "out"):
        assert len(record.headers) == 1
        with otel.process_span(record), traces.span(record.value.decode()):
            pass
    for name in "ab":
        assert traces.paths().count(f"{name} > send in > process in > create out > process out > {name}") == 2


def test_error_policy_applies_to_an_output_that_the_context_makes_too_large(traces, cluster):
    send(cluster, b"a")
    group = cluster.consumer_group("g", ["in"])
    options = {"producer": {"max_request_size": 1000}, "on_error": "skip", "stop_at_end": True}
    assert cluster.process(group, lambda record: bytes(980), "out", **options).skipped == 1


@pytest.mark.parametrize("runner", ["run", "run_batches", "process", "queue"])
def test_asyncio_handlers_are_traced_across_awaits(traces, runner):
    calls = []

    async def handle(record):
        calls.append(record)
        await asyncio.sleep(0)
        with traces.span("query"):
            pass
        if len(calls) == 1:
            fail(record)

    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            await cluster.create_topic("in", 2)
            jobs, group = cluster.share_group("q", ["in"]), cluster.consumer_group("g", ["in"])
            options = {"retries": 1, "backoff": 0, "stop_at_end": True}
            async with cluster.producer() as producer:
                with traces.span("request"):
                    await (jobs.schedule("in", b"a", delay=0) if runner == "queue" else producer.send("in"))
            if runner == "process":
                await cluster.process(group, handle, **options)
            else:
                await (jobs.run if runner == "queue" else getattr(group, runner))(handle, **options)

    asyncio.run(main())
    sent = "request > schedule in" if runner == "queue" else "request > send in"
    attempts = [f"{sent} > process in{error}" for error in ("", " [ValueError]")]
    assert traces.paths() == sorted(["request", sent, *attempts, *(f"{path} > query" for path in attempts)])


def test_timeout_ends_the_span_of_a_handler_that_hangs(traces, cluster):
    send(cluster, b"a")
    released = threading.Event()
    try:
        jobs = cluster.share_group("q", ["in"], dead_letters="dead")
        jobs.run(lambda job: released.wait(), timeout=0.3, retries=0, stop_at_end=True)
        assert traces.paths() == ["send in", "send in > process in [TimeoutError]"]
    finally:
        released.set()


def test_periodic_jobs_start_traces_of_their_own(traces, cluster):
    jobs = cluster.share_group("q", ["in"])
    jobs.schedule("in", b"a", id="tick", every="1h", headers={"n": "1"})
    assert [job.headers for job in jobs.scheduled()] == [(("n", b"1"),)]
    assert traces.paths() == ["schedule in"]


def test_invalid_context_starts_a_new_trace(traces, cluster):
    otel.uninstrument()
    with cluster.producer() as producer:
        producer.send("in", b"a", headers=[("traceparent", b"\xff"), ("tracestate", None)])
    otel.instrument(traces.provider)
    cluster.consumer_group("g", ["in"]).run(lambda record: None, stop_at_end=True)
    assert traces.paths() == ["process in"]


def test_unsuitable_handler_is_still_rejected_by_name(traces, cluster):
    async def forgotten(record):
        pass

    def handle(record):
        return forgotten(record)

    send(cluster, b"a")
    with pytest.raises(errors.ConfigError, match=r"handler <function test_unsuitable.* is a coroutine"):
        cluster.consumer_group("g", ["in"]).run(handle, stop_at_end=True)


def test_streams_applications_are_not_traced(traces, cluster):
    send(cluster, b"a", b"b")
    app = streamlog.Streams(cluster, "copier")
    app.stream("in").to("out")
    app.run(stop_at_end=True)
    assert (len(committed(cluster, "out")), traces.paths()) == (2, ["send in"] * 2)


def test_trace_continues_from_and_to_a_kafka_client(traces, cluster):
    kafka = pytest.importorskip("confluent_kafka")
    with cluster.listen() as listener:
        servers, headers = {"bootstrap.servers": listener.bootstrap_servers}, {}
        with traces.span("client send"):
            propagate.inject(headers)
        producer = kafka.Producer(servers)
        producer.produce("in", b"a", headers=headers)
        assert producer.flush(30) == 0
        group = cluster.consumer_group("g", ["in"])
        cluster.process(group, lambda record: Record(value=b"b", partition=1), "out", stop_at_end=True)
        consumer = kafka.Consumer({**servers, "group.id": "client", "fetch.wait.max.ms": 10})
        consumer.assign([kafka.TopicPartition("out", 1, 0)])
        received = {name: value.decode() for name, value in consumer.poll(30).headers()}
        consumer.close()
    assert traces.paths()[-1] == "client send > process in > create out"
    origin = trace.get_current_span(propagate.extract(received)).get_span_context()
    assert origin.span_id == traces.named("create out")[0].context.span_id


def test_jobs_of_a_transact_continue_its_trace(traces, tmp_path):
    with cluster_of_kind("owner", tmp_path) as cluster:
        jobs = cluster.declare_topic("in", value=str, partitions=2)
        queue = cluster.share_group("q", [jobs])
        cluster.transact(lambda step: (step.write(jobs, "now"), step.schedule(queue, jobs, "due", delay=0)))
        queue.run(lambda job: None, stop_at_end=True)
    assert {"send in > process in", "schedule in > process in"} <= set(traces.paths())


def test_write_and_a_send_with_a_handle_are_traced(traces, tmp_path):
    with cluster_of_kind("owner", tmp_path) as cluster, cluster.producer() as producer:
        orders, out = (cluster.declare_topic(name, value=str, partitions=2) for name in ("in", "out"))
        orders.write("order")
        cluster.consumer_group("g", orders).run(
            lambda record: producer.send(out, record.value), stop_at_end=True
        )
    assert traces.paths() == ["send in", "send in > process in", "send in > process in > send out"]
