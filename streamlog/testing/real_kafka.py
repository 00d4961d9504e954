"""Support for running tests on a real Kafka cluster too: `pytest --streamlog-real=host:9092`.

    each test with `streamlog_cluster` --> once in memory, once on Kafka --> a table of the differences

The cluster outlives the tests, so all topics and groups are deleted after each test, before the next one
starts. For that reason a cluster that is not empty to begin with is rejected. Tests that inject faults, move
the clock or need more brokers than the cluster has are skipped on Kafka.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NoReturn

import pytest

from streamlog.backends.connecting import connect
from streamlog.client.services.internals import backend_of
from streamlog.core.cluster.cluster_image import SCHEDULE_PREFIX
from streamlog.errors import (
    GroupIdNotFoundError,
    IllegalStateError,
    StreamlogError,
    StreamlogTimeoutError,
    UnsupportedOperationError,
)
from streamlog.errors.wording import plural
from streamlog.runtime import call_all
from streamlog.testing.moving_clock import MovingClock
lazy from streamlog.client.cluster.cluster import Cluster

DELETE_TIMEOUT_MS: Final = 75_000
"""Longer than the default session timeout, after which a process that a test has killed leaves its group."""
POLL_MS: Final = 50


class KafkaClock(MovingClock):
    """The clock of a real cluster. It cannot be moved, so a test that tries is skipped."""

    def advance(self, seconds: object) -> NoReturn:
        """Skip the test."""
        pytest.skip("cannot advance the clock of a real Kafka cluster")

    def set_wall_ms(self, wall_ms: int) -> NoReturn:
        """Skip the test."""
        pytest.skip("cannot set the wall clock of a real Kafka cluster")


@contextmanager
def real_cluster(servers: str, options: dict[str, Any]) -> Iterator[Cluster]:
    """Connect to Kafka for one test, and delete all topics and groups afterwards.

    Raises IllegalStateError if the cluster is not empty. Skips the test if `options`, from its marker,
    require more brokers than the cluster has.
    """
    with connect(f"kafka://{servers}") as cluster:
        existing = [*cluster.topics, *cluster.groups, *_share_groups(cluster)]
        if existing:
            raise IllegalStateError(
                f"the Kafka cluster at {servers} is not empty ({', '.join(existing[:5])}), and the tests would delete "
                "its topics and groups; use a dedicated cluster, or delete what an earlier run left behind"
            )
        brokers = len(cluster.brokers)
        if options.get("brokers", 1) > brokers:
            pytest.skip(f"the test needs {options['brokers']} brokers, but the Kafka cluster has {brokers}")
        try:
            yield cluster
        finally:
            queues = _share_groups(cluster)  # only this connection lists those that never had a member
            with connect(f"kafka://{servers}") as other:
                call_all([cluster.close, lambda: _delete_all(other)])
                for name in queues:
                    with suppress(GroupIdNotFoundError):
                        other.share_group(name).delete()


def _topics(cluster: Cluster) -> list[str]:
    """Return the topics that a test may have created, including the hidden ones of scheduled jobs."""
    return [
        *cluster.topics,
        *(name for name in backend_of(cluster).topics if name.startswith(SCHEDULE_PREFIX)),
    ]


def _share_groups(cluster: Cluster) -> list[str]:
    try:
        return cluster.share_groups
    except UnsupportedOperationError:  # the brokers are too old
        return []


def _delete_all(cluster: Cluster) -> None:
    """Delete all topics and groups and wait for completion, since the next test may reuse their names."""
    runtime = backend_of(cluster).runtime
    deadline_ms = runtime.clock.monotonic_ms() + DELETE_TIMEOUT_MS
    while left := [*_topics(cluster), *cluster.groups, *_share_groups(cluster)]:
        if runtime.clock.monotonic_ms() > deadline_ms:
            raise StreamlogTimeoutError(f"Kafka did not delete {left} within {DELETE_TIMEOUT_MS} ms")
        for delete, names in (
            (lambda name: cluster.share_group(name).delete(), _share_groups(cluster)),
            (cluster.delete_topic, _topics(cluster)),
            (lambda name: cluster.consumer_group(name).delete(), cluster.groups),
        ):
            for name in names:
                try:
                    delete(name)
                except StreamlogError:
                    continue  # already being deleted, or a member is still leaving; retried later
        runtime.waiter().wait(POLL_MS)


# -- the comparison table ------------------------------------------------------------------------------------


def split_node_id(node_id: str) -> tuple[str, str] | None:
    """Split a pytest node id into the test's name and its backend, "streamlog" or "kafka".

    Return None if the test does not run on both.
    """
    found = re.search(r"(?<=[\[-])on-(streamlog|kafka)(?=[\]-])", node_id)
    if found is None:
        return None
    name = (
        (node_id[: found.start()] + node_id[found.end() :])
        .replace("[]", "")
        .replace("[-", "[")
        .replace("-]", "]")
    )
    return name.replace("--", "-"), found[1]


def parity(outcomes: Iterable[tuple[str, str]]) -> list[str]:
    """Build the summary table, which counts tests with equal outcomes and lists the others.

    `outcomes` has (node id, outcome) pairs. If a test appears more than once, its last outcome counts.
    """
    table: dict[str, dict[str, str]] = {}
    for node_id, outcome in outcomes:
        parts = split_node_id(node_id)
        if parts is not None:
            table.setdefault(parts[0], {})[parts[1]] = outcome
    if not table:
        return []
    rows = [(row.get("streamlog", "-"), row.get("kafka", "-"), name) for name, row in table.items()]
    skipped = [row for row in rows if row[1] == "skipped" != row[0]]
    differing = [row for row in rows if row[0] != row[1] and row not in skipped]
    lines = [
        f"{plural(len(rows) - len(differing) - len(skipped), 'test')} with the same outcome, "
        f"{len(differing)} with a different outcome, {len(skipped)} skipped on Kafka"
    ]
    if differing or skipped:
        lines += [
            f"{on_streamlog:<10} {on_kafka:<10} {name}"
            for on_streamlog, on_kafka, name in [("streamlog", "kafka", "test"), *differing, *skipped]
        ]
    return lines
