"""Tracing with an in-memory exporter."""

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import streamlog
import streamlog.otel


class Traces:
    """A provider and the spans that it has exported."""

    def __init__(self):
        self.exporter, self.provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.span = self.provider.get_tracer("application").start_as_current_span

    def named(self, name):
        return [span for span in self.exporter.get_finished_spans() if span.name == name]

    def paths(self):
        """Return each span as the names from its root down to it, sorted. An error follows in brackets."""
        spans = {span.context.span_id: span for span in self.exporter.get_finished_spans()}

        def path(span):
            error = span.attributes.get("error.type")
            name = f"{span.name} [{error}]" if error else span.name
            return name if span.parent is None else f"{path(spans[span.parent.span_id])} > {name}"

        return sorted(map(path, spans.values()))


@pytest.fixture
def traces(caplog):
    traces = Traces()
    streamlog.otel.instrument(traces.provider)
    yield traces
    streamlog.otel.uninstrument()
    assert not [record for record in caplog.get_records("call") if record.name.startswith("opentelemetry")]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", 2)
        cluster.create_topic("out", 2)
        yield cluster
