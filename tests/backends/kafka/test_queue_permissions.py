"""A queue's run on Kafka needs to write copies of its jobs, and checks that before it fetches one."""

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog.errors import TopicAuthorizationError
from tests.backends.kafka.privileges import least_privileges
from tests.support.backend_kinds import skip_without_kafka_queues


def test_run_that_may_only_read_its_topic_raises_before_it_fetches():
    skip_without_kafka_queues()
    with streamlog.open(":memory:", sync="off") as served:
        served.create_topic("jobs", 2).write(b"job")
        with least_privileges(served, ["jobs"], []) as cluster:
            queue = cluster.share_group("app", ["jobs"], dead_letters=None)
            with pytest.raises(
                TopicAuthorizationError, match="allow Write and DescribeConfigs on topic 'jobs'"
            ):
                queue.run(pytest.fail, stop_at_end=True)
        counts = []
        served.share_group("app", ["jobs"]).run(
            lambda job: counts.append(job.delivery_count), stop_at_end=True
        )
        assert counts == [1]
