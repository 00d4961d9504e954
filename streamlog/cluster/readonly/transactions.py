"""The state of transactional ids for read-only clusters, read from their log up to the high watermark."""

from streamlog.broker.partitions.log_fold import LogFold
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.core.transaction.transaction import TransactionState, decode_key, decode_value
lazy from streamlog.cluster.readonly.reader import ClusterReader


def stored_transactions(cluster: ClusterReader) -> dict[str, TransactionState]:
    """Return the state of every known transactional id, sorted by id. Raises CorruptRecordError."""
    topic = cluster.topics.get(TRANSACTION_STATE_TOPIC)
    found: dict[str, TransactionState] = {}
    for number in range(0 if topic is None else len(topic.partitions)):
        for key, value in cluster.partition(TRANSACTION_STATE_TOPIC, number).fold(LogFold).latest.items():
            transactional_id = decode_key(key)
            if transactional_id is not None:  # None is a record type that this version does not know
                found[transactional_id] = decode_value(value)
    return dict(sorted(found.items()))
