from pathlib import Path

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.cluster.remote_clients.client_quotas import (
    PRODUCER_BYTE_RATE,
    Alteration,
    alter_client_quotas,
    throttling_of,
)


def quota_of_alice(cluster: streamlog.Cluster) -> float | None:
    usage = throttling_of(brokers_of(cluster)).usage(PRODUCER_BYTE_RATE, "alice", "etl", 0)
    return None if usage is None else usage.quota


@pytest.mark.parametrize("brokers", [1, 3])
def test_quotas_persist_after_reopening(tmp_path: Path, brokers: int) -> None:
    with streamlog.open(tmp_path / "d", brokers=brokers, sync="off") as cluster:
        assert quota_of_alice(cluster) is None
        wanted = [Alteration("alice", None, {PRODUCER_BYTE_RATE: 1_000})]
        assert alter_client_quotas(brokers_of(cluster), wanted, validate_only=True) == [None]
        assert quota_of_alice(cluster) is None
        assert alter_client_quotas(brokers_of(cluster), wanted) == [None]
        assert quota_of_alice(cluster) == 1_000
    with streamlog.open(tmp_path / "d", sync="off") as cluster:
        assert quota_of_alice(cluster) == 1_000
        alter_client_quotas(brokers_of(cluster), [Alteration("alice", None, {PRODUCER_BYTE_RATE: None})])
    with streamlog.open(tmp_path / "d", sync="off") as cluster:
        assert quota_of_alice(cluster) is None
