"""Spans and headers of sends, and turning tracing on and off."""

import asyncio
import logging
import subprocess
import sys
import time

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from opentelemetry.trace import SpanKind, StatusCode

import streamlog
import streamlog.aio
from streamlog import Record, connectors, errors, otel
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed

FOREIGN = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def traceparent(span):
    context = span.context
    return b"00-%032x-%016x-%02x" % (context.trace_id, context.span_id, context.trace_flags)


@pytest.mark.parametrize("kind", KINDS)
def test_send_span_has_the_conventional_attributes(traces, kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        cluster.create_topic("in", 2)
        with cluster.producer() as producer:
            producer.send("in", b"1", partition=1)
            producer.send("in", None, b"alice", {"source": "web"}, 1)
        span = traces.named("send in")[1]
        assert committed(cluster, "in")[1].headers == (("source", b"web"), ("traceparent", traceparent(span)))
    assert (span.kind, span.status.status_code) == (SpanKind.PRODUCER, StatusCode.UNSET)
    assert dict(span.attributes) == {
        "messaging.system": "kafka",
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.destination.name": "in",
        "messaging.destination.partition.id": "1",
        "messaging.kafka.offset": 1,
        "messaging.kafka.message.key": "alice",
        "messaging.kafka.message.tombstone": True,
    }


@pytest.mark.parametrize("kind", KINDS)
def test_bulk_sends_have_one_span_each(traces, kind, tmp_path):
    earlier_ms = int(time.time() * 1000) - 60_000
    with cluster_of_kind(kind, tmp_path) as cluster:
        cluster.create_topic("in", 2)
        with cluster.producer() as producer:
            own = Record(partition=1, timestamp=earlier_ms, value=b"b", headers=(("n", b"1"),))
            producer.send_many("in", iter([(b"k", b"a"), own]))
            producer.flush()
            producer.send_columns("in", [b"c", b"d", b"e"], [b"1", b"4", None])
            assert list(producer.send_many("in", [])) == []
        records = {record.value: record for record in committed(cluster, "in")}
    many, columns = traces.named("send in")
    assert [span.attributes["messaging.batch.message_count"] for span in (many, columns)] == [2, 3]
    assert {value: record.headers for value, record in records.items()} == {
        b"a": (("traceparent", traceparent(many)),),
        b"b": (("n", b"1"), ("traceparent", traceparent(many))),
        **dict.fromkeys((b"c", b"d", b"e"), (("traceparent", traceparent(columns)),)),
    }
    assert (records[b"a"].key, records[b"b"].partition, records[b"b"].timestamp) == (b"k", 1, earlier_ms)


def test_asyncio_sends_have_one_span_each_even_if_deferred(traces):
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            await cluster.create_topic("in", 2)
            async with cluster.producer() as producer:
                with traces.span("first"):
                    await producer.send("in", b"a")
                    producer.send_many("in", [(None, b"b")] * 1500)  # too many for one call
                with traces.span("second"):
                    producer.send("in", b"c")
                    await producer.send_columns("in", [b"d"])
            async with cluster.consumer_group("g", ["in"]).consumer(stop_at_end=True) as consumer:
                return {record.headers async for record in consumer}

    headers = asyncio.run(main())
    assert traces.paths() == ["first", *["first > send in"] * 2, "second", *["second > send in"] * 2]
    assert headers == {(("traceparent", traceparent(span)),) for span in traces.named("send in")}


def test_asyncio_schedule_has_one_span(traces):
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            await cluster.create_topic("in")
            await cluster.share_group("g", ["in"]).schedule("in", b"job", delay=60)

    asyncio.run(main())
    assert traces.paths() == ["schedule in"]


def test_records_that_streamlog_sends_have_no_span(traces, cluster):
    cluster.sql(
        "CREATE STREAM numbers (n INT) WITH (kafka_topic='numbers', value_format='json', partitions=1)"
    )
    cluster.sql("INSERT INTO numbers VALUES (1)")
    logger = logging.Logger("application")
    logger.addHandler(handler := connectors.LogHandler(cluster, "out"))
    logger.error("a message")
    handler.close()
    assert (len(committed(cluster, "numbers")), len(committed(cluster, "out"))) == (1, 1)
    assert traces.paths() == []


def test_failures_are_recorded_and_still_reported(traces, cluster):
    cluster.create_topic("keyed", 2, cleanup_policy="compact")
    with cluster.producer() as producer:
        with pytest.raises(errors.UnknownTopicOrPartitionError):
            producer.send("in", b"a", partition=7)
        for send in (lambda: producer.send("keyed", b"a"), lambda: producer.send_columns("keyed", [b"a"])):
            send()
            with pytest.raises(errors.DeliveryError):
                producer.flush()
    spans = traces.exporter.get_finished_spans()
    assert [span.attributes["error.type"].rpartition(".")[2] for span in spans] == [
        "UnknownTopicOrPartitionError",
        "InvalidRecordError",
        "InvalidRecordError",
    ]
    assert {span.status.status_code for span in spans} == {StatusCode.ERROR}


def test_invalid_arguments_raise_the_usual_errors(traces, cluster):
    with cluster.producer() as producer:
        for send in (
            lambda: producer.send("in", b"a", headers="x"),
            lambda: producer.send_many("in", [b"a"]),
            lambda: producer.send_columns("in", b"a"),
            lambda: producer.send_columns("in", [b"a"], headers=1),
        ):
            with pytest.raises(errors.SerializationError):
                send()
        with pytest.raises(errors.ConfigError, match="same length"):
            producer.send_columns("in", [b"a"], headers=[])


def test_context_of_another_trace_is_kept_and_linked(traces, cluster):
    with cluster.producer() as producer, traces.span("relay"):
        producer.send("in", b"a", headers=[("traceparent", FOREIGN)])
    [span] = traces.named("send in")
    assert committed(cluster, "in")[0].headers == (("traceparent", FOREIGN),)
    assert (span.kind, [link.context.span_id for link in span.links]) == (
        SpanKind.CLIENT,
        [0xB7AD6B7169203331],
    )


def test_decision_not_to_sample_is_passed_on(traces, cluster):
    otel.instrument(TracerProvider(ALWAYS_OFF, shutdown_on_exit=False))
    with cluster.producer() as producer:
        producer.send("in", b"a")
    otel.instrument(traces.provider)
    assert cluster.consumer_group("g", ["in"]).run(lambda record: None, stop_at_end=True).records == 1
    assert traces.paths() == []


def test_tracing_is_switched_for_existing_producers(traces, cluster):
    otel.uninstrument()
    original, instrumentor = vars(streamlog.Producer)["send"], otel.StreamlogInstrumentor()
    with cluster.producer() as producer:
        producer.send("in", b"before", partition=0)
        instrumentor.instrument(tracer_provider=traces.provider, skip_dep_check=True)
        otel.instrument()
        send = producer.send
        send("in", b"during", partition=0)
        instrumentor.uninstrument()
        send("in", b"after", partition=0)
    assert [len(record.headers) for record in committed(cluster, "in")] == [0, 1, 0]
    assert traces.paths() == ["send in"]
    assert vars(streamlog.Producer)["send"] is original


def test_opentelemetry_is_needed_only_for_instrument():
    program = """
import sys
sys.modules["opentelemetry"] = None
import streamlog
assert "streamlog.otel" not in sys.modules
import streamlog.otel
with streamlog.otel.process_span(streamlog.Record()):
    streamlog.otel.instrument()
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "tracing requires the 'otel' extra" in result.stderr.splitlines()[-1]


def test_kafka_connection_bypasses_the_instrumentation_of_confluent_kafka():
    pytest.importorskip("confluent_kafka")
    program = """
import confluent_kafka, streamlog

class Instrumented:
    pass

confluent_kafka.Producer = confluent_kafka.Consumer = Instrumented
with streamlog.open(":memory:") as owner, owner.listen() as listener:
    owner.create_topic("in", 2)
    with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as cluster, cluster.producer() as producer:
        producer.send("in", b"a", partition=1).result()
        assert cluster.topic("in")[1].read(0, 1)[0].value == b"a"
        cluster.consumer().close()
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_traced_asyncio_calls_are_refused_in_transact(traces):
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            topic = await cluster.create_topic("in", 2)
            queue = cluster.share_group("q", [topic])
            for function in (lambda _: topic.write(b""), lambda _: queue.schedule(topic, b"", delay=1)):
                with pytest.raises(errors.IllegalStateError, match="transact"):
                    await cluster.transact(function)

    asyncio.run(main())
