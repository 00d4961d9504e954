"""The rules of share groups on an embedded cluster. `tests/integration/kafka` runs them on Apache Kafka."""

from functools import cache

import pytest

import streamlog
from streamlog.testing import MovingClock

pytest.register_assert_rewrite("tests.spec.share_rules")

from tests.spec.share_rules import RULES, World, deleted_records  # noqa: E402


@pytest.mark.parametrize("rule", RULES)
def test_rule(rule, tmp_path, caplog):
    clock = MovingClock()
    with streamlog.open(tmp_path, sync="off", runtime=clock.runtime()) as cluster:

        def restart():
            cluster.brokers[0].crash()
            cluster.brokers[0].start()

        address = cache(lambda: cluster.listen().bootstrap_servers)
        with World(cluster, "jobs", address, clock.advance, restart) as world:
            rule(world)
    assert ("3 records of jobs-1 were deleted" in caplog.text) == (rule is deleted_records)
