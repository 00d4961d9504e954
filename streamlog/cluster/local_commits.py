"""Send a `Commit` to a broker of this process, in the caller's thread. Nothing is retried here."""

from typing import Final

from streamlog.broker.partitions.direct_writes import write_directly
from streamlog.broker.requests.commits import deciding_partition
from streamlog.cluster.coordinator_client import call_broker
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.requests.api import Produced
lazy from streamlog.broker.requests.commits import Commit
lazy from streamlog.cluster.cluster import BrokerCluster

GRACE_MS: Final = 1_000
"""Extra time for another thread's turn to end, or for a leader to report its own timeout, which gives the cause."""


def send_commit(cluster: BrokerCluster, commit: Commit, timeout_ms: int) -> list[Produced]:
    """Return the reply to a commit. Raises the error of a broker that cannot be reached, or a timeout."""
    results = commit_directly(cluster, commit)
    if results is None:
        if cluster.is_replicated:  # after that time, another broker may be the leader
            timeout_ms = min(timeout_ms, commit.timeout_ms)
        broker = leader_for(cluster, commit)
        results = call_broker(cluster, broker, commit, timeout_ms + GRACE_MS, size_of(commit))
    elif cluster.broker.outbox or cluster.broker.inbox:
        cluster.broker.advance()
    count_written(cluster, cluster.producer_name, commit, results)
    return results


def commit_directly(
    cluster: BrokerCluster, commit: Commit, encoded: bytes | None = None
) -> list[Produced] | None:
    """Return the result of `write_directly` if a commit is one batch and nothing else, or else None.

    `encoded` has the bytes of the first batch, if the caller has them.
    """
    if cluster.writer is None or len(commit.entries) != 1 or commit.versions or commit.rows or commit.offsets:
        return None
    [(topic, number, batch)] = commit.entries
    return write_directly(cluster.broker, cluster.writer, topic, number, batch, encoded or batch.encode())


def leader_for(cluster: BrokerCluster, commit: Commit) -> Broker:
    """Return the broker that must decide a commit. Raises the errors of `BrokerCluster.leader`."""
    partition = deciding_partition(commit) if cluster.is_replicated else None
    return cluster.broker if partition is None else cluster.leader(*partition)


def size_of(commit: Commit) -> int:
    return sum([batch.size_bytes for _, _, batch in commit.entries])


def count_written(cluster: BrokerCluster, producer: str, commit: Commit, results: list[Produced]) -> None:
    """Add a commit's records to the counts of the process that has sent it, unless it was refused."""
    if results and results[0].error is None:
        for topic, _, batch in commit.entries:
            cluster.metrics.produced.add(producer, topic, batch.record_count)
