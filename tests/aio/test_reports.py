"""Tests for the reports that the asyncio API returns."""

import streamlog.aio
from streamlog.streams import Streams
from tests.aio.loops import in_loop


async def fill(cluster):
    await cluster.create_topic("in")
    await cluster.create_topic("out")
    async with cluster.producer() as producer:
        for value in b"1", b"0", b"{", b"2":
            await producer.send("in", value, timestamp=5)


async def divide(record):
    return [b"x"] * (2 // record.value)


@in_loop
async def test_group_run_and_process_return_reports():
    options = {"on_error": "skip", "stop_at_end": True, "value_deserializer": "json"}
    async with streamlog.aio.open(":memory:") as cluster:
        await fill(cluster)
        handled = await cluster.consumer_group("a", ["in"]).run(divide, **options)
        processed = await cluster.process(cluster.consumer_group("b", ["in"]), divide, "out", **options)
    for report in handled, processed:
        assert (report.records, report.skipped, report.processing_latency.count) == (4, 2, 4)
        assert report.end_to_end_latency is None
    assert (handled.steps[0].records_out, processed.steps[0].records_out) == (None, 3)


@in_loop
async def test_stopped_group_run_counts_only_the_handled_records():
    async with streamlog.aio.open(":memory:") as cluster:
        await fill(cluster)
        group = cluster.consumer_group("a", ["in"])
        assert (await group.run(lambda record: group.stop())).records == 1


@in_loop
async def test_running_an_application_returns_its_report():
    async with streamlog.aio.open(":memory:") as cluster:
        await fill(cluster)
        app = Streams(cluster, "app")
        app.stream("in").to("out")
        report = await cluster.run(app, stop_at_end=True)
    assert report.records == 4 and report == app.report()
