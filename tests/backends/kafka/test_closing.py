"""A closed connection leaves no librdkafka thread behind, although the application still refers to it."""

from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog.client.services.internals import backend_of
from streamlog.errors import AuthenticationError
from tests.support.waiting import until

TASKS = Path("/proc/self/task")
pytestmark = pytest.mark.skipif(not TASKS.exists(), reason="needs /proc to list native threads")


def librdkafka_threads():
    found = set()
    for task in TASKS.iterdir():
        with suppress(OSError):  # the thread has just ended
            if (task / "comm").read_text().startswith("rdk:"):
                found.add(task.name)
    return found


def test_close_ends_the_threads():
    earlier = librdkafka_threads()
    with streamlog.open(":memory:") as owner, owner.listen() as listener:
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as cluster:
            amounts = cluster.declare_topic("amounts", key=str, value=int, partitions=2)
            amounts.write(5, key="a")
            assert [record.value for record in amounts.read()] == [5]
            assert not cluster.consumer_group("group", [amounts]).offsets()
            assert librdkafka_threads() - earlier
        # The kernel can list a thread for a moment after it has been joined.
        until(lambda: librdkafka_threads() <= earlier, "librdkafka's threads are still running", seconds=10)
        assert cluster.closed


def test_close_during_a_request_ends_the_threads():
    earlier = librdkafka_threads()
    with streamlog.open(":memory:") as owner, owner.listen() as listener:
        cluster = streamlog.connect(f"kafka://{listener.bootstrap_servers}")

        def request(client):
            cluster.close()  # as another thread could, before the response arrives
            response = Future()
            response.set_result(7)
            return response

        assert backend_of(cluster).admin.ask(request, "no response") == 7
        until(lambda: librdkafka_threads() <= earlier, "librdkafka's threads are still running", seconds=10)


def test_failed_connect_ends_the_threads():
    earlier = librdkafka_threads()
    with streamlog.open(":memory:") as owner, owner.listen(users={"alice": "secret"}) as listener:
        with pytest.raises(AuthenticationError) as kept:
            streamlog.connect(
                f"kafka://{listener.bootstrap_servers}",
                security_protocol="SASL_PLAINTEXT",
                sasl_mechanism="PLAIN",
                sasl_username="alice",
                sasl_password="wrong",
            )
        until(lambda: librdkafka_threads() <= earlier, "librdkafka's threads are still running", seconds=10)
        assert kept.value.__traceback__ is not None
