"""Tests for the errors that report incorrect use of an application."""

import asyncio

import pytest

from streamlog.errors import ConfigError, IllegalStateError, UnknownTopicOrPartitionError
from streamlog.streams import Streams
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def topic(cluster):
    cluster.create_topic("in")


def copying(cluster, topic="in"):
    app = Streams(cluster, "app")
    app.stream(topic).to("out")
    return app


def test_missing_topic_is_reported_and_the_application_name_is_released(cluster):
    for _ in range(2):
        with pytest.raises(UnknownTopicOrPartitionError, match=r"cluster.create_topic\('inn'\)"):
            copying(cluster, "inn").run()
    copying(cluster).run(stop_at_end=True)


def test_application_without_sources_is_rejected(cluster):
    with pytest.raises(ConfigError, match=r"application 'app' reads nothing; add a source with app.stream"):
        Streams(cluster, "app").run()


def test_unbounded_run_in_an_event_loop_is_rejected(cluster):
    async def main():
        with pytest.raises(IllegalStateError, match=r"await cluster.run\(app\)"):
            copying(cluster).run()
        copying(cluster).run(stop_at_end=True)  # as in a notebook

    asyncio.run(main())


def test_application_name_cannot_run_twice_in_one_process(cluster):
    with copying(cluster) as app:
        until(lambda: app.program.run.engine.is_running)  # entering waits only a second for the thread
        with pytest.raises(IllegalStateError, match=r"another application called 'app' runs in this process"):
            copying(cluster).run()
        with pytest.raises(IllegalStateError, match=r"application 'app' is already running"):
            app.run()
    copying(cluster).run(stop_at_end=True)


def test_sources_cannot_be_added_while_running(cluster):
    with copying(cluster) as app:
        for say in (lambda: app.stream("in", value="str"), lambda: app.global_table("in")):
            with pytest.raises(ConfigError, match=r"already running; define all steps before run"):
                say()
