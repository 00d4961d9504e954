"""The record that a retry receives, and the messages that failures and retries log."""

import pytest

from streamlog.runtime.limited_log import MESSAGES_MAX
from tests.client.groups.runners import WAYS, fail, opened, put, run, send, warnings


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process"])
def test_retry_does_not_see_what_the_failed_attempt_changed(cluster, way):
    seen = []

    def handle(record):
        record.value.append("changed")
        seen.append(list(record.value))
        if len(seen) < 3:
            raise ConnectionError

    put(cluster, "orders", b"[]")
    run(way, cluster, handle, retries=2, backoff=0.001, value_deserializer="json")
    assert seen == [["changed"]] * 3


@pytest.mark.parametrize("way", WAYS)
def test_failures_are_logged_up_to_a_limit_and_then_counted(cluster, way, caplog):
    send(cluster, 50)
    run(way, cluster, fail, dead_letters="dead")
    *first, summary = warnings(caplog)
    assert len(first) == MESSAGES_MAX and all("ValueError: no currency" in message for message in first)
    assert "in the last minute: 100," in summary


def test_retries_are_logged(cluster, caplog):
    send(cluster, 1, [1])
    run("run", cluster, fail, retries=1, backoff=0, on_error="skip")
    assert warnings(caplog) == [
        "group 'connect-g': record 0 of orders-1 failed and will be retried in 0 s: ValueError: no currency",
        "group 'connect-g': record 0 of orders-1 failed and was skipped: ValueError: no currency",
    ]
