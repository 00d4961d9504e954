"""The advice for a handler that uses another thread's `sqlite3` connection."""

import sqlite3
from contextlib import closing

import pytest

from streamlog import connectors
from streamlog.client.groups.thread_errors import ADVICE
from streamlog.errors import ConnectorError


@pytest.fixture
def permits(cluster):
    topic = cluster.declare_topic("permits", value=str, partitions=2)
    topic.write("approved")
    return topic


@pytest.mark.parametrize("method", ["run", "run_batches"])
@pytest.mark.parametrize("remedy", ["option", "own connection"])
def test_error_names_remedies_that_work(cluster, permits, method, remedy):
    run = getattr(cluster.consumer_group("states", [permits]), method)
    with closing(sqlite3.connect(":memory:")) as database, pytest.raises(sqlite3.ProgrammingError) as caught:
        run(lambda _: database.execute("SELECT 1"), stop_at_end=True)
    assert str(caught.value).endswith(ADVICE)

    def handle(_):
        with closing(sqlite3.connect(":memory:")) as own:
            (shared if remedy == "option" else own).execute("SELECT 1")

    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as shared:
        assert run(handle, stop_at_end=True).records == 1


@pytest.mark.parametrize("timeout", [None, "1m"])
def test_failed_job_has_the_advice(cluster, permits, timeout):
    jobs = cluster.share_group("states", [permits], dead_letters="dead")
    with closing(sqlite3.connect(":memory:")) as database:
        jobs.run(lambda _: database.execute("SELECT 1"), backoff=0, timeout=timeout, stop_at_end=True)
    assert [job.error.count(ADVICE) for job in jobs.failed()] == [1]


def test_function_sink_has_the_advice(cluster, permits):
    with closing(sqlite3.connect(":memory:")) as database, connectors.Worker(cluster) as worker:
        worker.sink("states", lambda _: database.execute("SELECT 1"), permits, errors_retry_timeout=0)
        with pytest.raises(ConnectorError, match="check_same_thread=False"):
            worker.run(stop_at_end=True)
