"""The requests of a transactional producer."""

from typing import Any

from streamlog.broker.requests import api
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.format.batch import Batch, seal_columnar

T = 1_700_000_000_000


def init(cluster: BrokerCluster, name: str = "x", timeout_ms: int = 60_000) -> tuple[int, int]:
    return call_transaction(cluster, name, api.InitProducerId(timeout_ms, cluster.metadata.new_producer_id()))


def batch(identity: tuple[int, int], sequence: int = 0) -> Batch:
    return seal_columnar(
        None,
        [b"v"],
        timestamps=T,
        producer_id=identity[0],
        producer_epoch=identity[1],
        base_sequence=sequence,
        transactional=True,
    )


def produce(cluster: BrokerCluster, one: Batch, number: int = 0, name: str | None = "x") -> Any:
    request = api.Produce([("t", number, one)], transactional_id=name)
    (produced,) = cluster.broker.call(request)
    return produced


def state(cluster: BrokerCluster, name: str = "x") -> Any:
    return cluster.broker.coordinators.transactions.states()[name]
