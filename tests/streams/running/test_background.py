"""Tests for applications that run in the background."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from streamlog import Streams
from streamlog.errors import IllegalStateError, StreamProcessingError, UnknownTopicOrPartitionError
from tests.support.waiting import until


@pytest.fixture
def send(cluster):
    cluster.create_topic("in", partitions=2)
    with cluster.producer() as producer:
        yield lambda value: producer.send("in", value).result()


def counting(cluster, function=int):
    app = Streams(cluster, "app")
    app.stream("in", value="str").map(function).group_by(str).count("n")
    return app


def errors(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


def test_failure_is_logged_inside_the_block_and_stores_raise(cluster, send, caplog):
    with pytest.raises(StreamProcessingError), counting(cluster) as app:
        store = app.store("n")
        send(b"1")
        until(lambda: store.get("1") == 1)
        send(b"x")
        until(lambda: errors(caplog))
        for read in (lambda: store.get("1"), lambda: len(store), lambda: list(store), lambda: "1" in store):
            with pytest.raises(IllegalStateError, match="'app' has failed: StreamProcessingError"):
                read()
    [message] = errors(caplog)
    assert "application 'app' has failed" in message and "ValueError" in message


def test_block_that_is_ended_by_a_store_error_raises_the_original_failure(cluster, send):
    with pytest.raises(StreamProcessingError), counting(cluster) as app:
        send(b"x")
        until(lambda: "x" in app.store("n"))


def test_block_can_be_entered_again_after_a_failure(cluster, send):
    known = {}
    app = counting(cluster, lambda value: known[value])
    send(b"x")
    with pytest.raises(StreamProcessingError), app:
        until(lambda: app.program.run.failure)
    known["x"] = 1
    with app:
        until(lambda: app.store("n") == {"1": 1})
    with app:
        assert app.store("n") == {"1": 1}


def test_nested_block_is_rejected_and_the_application_continues(cluster, send, caplog):
    with counting(cluster) as app:
        until(lambda: app.program.run.engine.is_running)  # entering waits only a second for the thread
        with pytest.raises(IllegalStateError, match="already running"), app:
            pass
        with ThreadPoolExecutor() as pool, pytest.raises(IllegalStateError, match="already running"):
            pool.submit(app.run).result()
        send(b"1")
        until(lambda: app.store("n") == {"1": 1})
    assert not errors(caplog)


def test_startup_error_is_raised_on_entering(cluster):
    with pytest.raises(UnknownTopicOrPartitionError), counting(cluster):
        pytest.fail("the block must not run")


def test_run_in_another_thread_reports_its_failure(cluster, send, caplog):
    app = counting(cluster)
    send(b"x")
    with ThreadPoolExecutor() as pool:
        assert isinstance(pool.submit(app.run).exception(), StreamProcessingError)
    assert len(errors(caplog)) == 1
    with pytest.raises(IllegalStateError, match="has failed"):
        len(app.store("n"))
