"""Transaction and producer metrics, computed when they are read.

    partitions    ProducerIdCount, PartitionsWithLateTransactionsCount, for partitions that are already loaded
    coordinators  transactional ids by state, and markers that are not written yet

Sources: Kafka ReplicaManager, ProducerStateManager (hasLateTransaction, KIP-664),
TransactionMarkerChannelManager. `transactional-id-count` and `PendingMarkersCount` are specific to streamlog.
Not implemented: LogAppendRetryQueueSize (completion happens in a turn, so there is no queue), load times.
"""

from collections.abc import Iterator
from typing import Final

from streamlog.broker.requests.api import TransactionRequest
from streamlog.metrics import Reading
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.transaction.transaction import STATE_NAMES

REPLICA_MANAGER: Final = "kafka.server:type=ReplicaManager,name="
TRANSACTIONS: Final = "kafka.server:type=transaction-coordinator-metrics"
MARKERS: Final = "kafka.coordinator.transaction:type=TransactionMarkerChannelManager,name="
LATE_MS: Final = 5 * 60_000
"""The margin beyond the maximum transaction timeout after which an open transaction counts as late."""


def read_transactions(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    wall_ms = cluster.runtime.clock.wall_ms()
    brokers = sorted(cluster.metadata.image.brokers)
    producer_ids, late = dict.fromkeys(brokers, 0), dict.fromkeys(brokers, 0)
    states = dict.fromkeys(STATE_NAMES.values(), 0)
    markers = homeless = 0
    for broker in cluster.brokers:
        for partition in list(broker.partitions.values()):
            table = partition.producers
            if table is not None:
                producer_ids[broker.id] = producer_ids.get(broker.id, 0) + len(table.states)
                late[broker.id] = late.get(broker.id, 0) + is_late(broker, partition, wall_ms)
        if TransactionRequest not in broker.coordinators:
            continue  # the coordinator has not been used, and reading metrics must not create it
        transactions = broker.coordinators.transactions
        for known in transactions.states().values():
            states[STATE_NAMES[known.state]] += 1
        for topic, number in transactions.marker_sender.pending_markers():
            markers += 1
            image = cluster.topics.get(topic)
            homeless += image is not None and image.partitions[number].leader < 0
    for name, counts in (("ProducerIdCount", producer_ids), ("PartitionsWithLateTransactionsCount", late)):
        yield REPLICA_MANAGER + name, {"Value": sum(counts.values())}
        if len(counts) > 1:
            for broker_id, count in counts.items():
                yield f"{REPLICA_MANAGER}{name},broker={broker_id}", {"Value": count}
    for state, count in states.items():
        yield f"{TRANSACTIONS},state={state}", {"transactional-id-count": count}
    yield f"{MARKERS}UnknownDestinationQueueSize", {"Value": homeless}
    yield f"{MARKERS}PendingMarkersCount", {"Value": markers}


def is_late(broker: Broker, partition: Partition, wall_ms: int) -> bool:
    """Return whether this leader has an open transaction that its coordinator should have ended by now."""
    table = partition.producers
    if table is None or not partition.serves or not table.open_offsets:
        return False
    latest_ms = wall_ms - broker.config.transaction_max_timeout_ms - LATE_MS
    written = [table.written_ms.get(producer_id, wall_ms) for producer_id in list(table.open_offsets)]
    return min(written, default=wall_ms) <= latest_ms
