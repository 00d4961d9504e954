"""An error for a mistake in the program ends a run and keeps the record, whatever the error policy is."""

import pytest

from streamlog.errors import ConfigError
from tests.client.groups.runners import opened, run, send, values


def mistaken(calls):
    def handle(record):
        calls.append(record)
        raise ConfigError("the program is wrong", is_mistake=True)

    return handle


@pytest.mark.parametrize("way", ["run", "process", "streams", "aio run", "aio process"])
def test_record_is_neither_retried_nor_skipped(way):
    with opened() as cluster:
        send(cluster, 1, [1])
        calls = []
        retries = {} if way == "streams" else {"retries": 2}
        with pytest.raises(ConfigError, match="wrong"):
            run(way, cluster, mistaken(calls), dead_letters="dead", **retries)
        run(way, cluster, calls.append)
        assert (len(calls), values(cluster, "dead")) == (2, [])


def test_job_keeps_its_attempt():
    with opened() as cluster:
        send(cluster, 1, [1])
        jobs = cluster.share_group("work", ["orders"], dead_letters="dead")
        calls = []
        with pytest.raises(ConfigError, match="wrong"):
            jobs.run(mistaken(calls), stop_at_end=True)
        jobs.run(calls.append, stop_at_end=True)
        assert [job.delivery_count for job in calls] == [1, 1]
