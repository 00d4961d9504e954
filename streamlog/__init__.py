"""An embedded Kafka for Python.

streamlog provides ordered, durable, replicated event logs that run inside your process, like SQLite.

Example:
    ```python
    import streamlog

    with streamlog.open("data/") as cluster:
        orders = cluster.declare_topic("orders", key=str, value=str, partitions=4)
        orders.write("tea", key="alice")
        cluster.consumer_group("billing", [orders]).run(print, stop_at_end=True)
    ```

PYTEST_DONT_REWRITE: without this marker, pytest warns if streamlog was imported before it started.
"""

from streamlog import errors
from streamlog.backends.local.opening import open
from streamlog.client.cluster.cluster import Cluster
from streamlog.errors import StreamlogError
from streamlog.record import OffsetAndMetadata, OffsetAndTimestamp, Record, RecordMetadata, TopicPartition
lazy from streamlog import dbapi as dbapi
lazy from streamlog import otel as otel
lazy from streamlog import prometheus as prometheus
lazy from streamlog import serde
lazy from streamlog.backends.connecting import connect
lazy from streamlog.client.cancellation import Cancellation
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.events.event_store import EventStore, History
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.groups.error_policy import Reject, Retry
lazy from streamlog.client.handles import DELETE
lazy from streamlog.client.partition import Partition
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.queues.job import FailedJob, Job, QueuedJob, QueueStatus, ScheduledJob
lazy from streamlog.client.queues.share_consumer import ShareConsumer
lazy from streamlog.client.queues.share_group import ShareGroup
lazy from streamlog.client.report import Report
lazy from streamlog.client.state_store import StateStore
lazy from streamlog.client.topics.topic import Topic
lazy from streamlog.client.transact.table_transaction import TableTransaction
lazy from streamlog.columns import Columns
lazy from streamlog.connectors.mirror.mirror_run import mirror
lazy from streamlog.maintenance.vacuum import vacuum
lazy from streamlog.streams import (
    Stream,
    Streams,
    Table,
    aggregate_with,
    average,
    col,
    collect,
    count,
    count_distinct,
    first,
    hopping,
    last,
    max_,
    max_by,
    min_,
    min_by,
    reduce,
    session,
    sliding,
    sum_,
    tumbling,
)
lazy from streamlog.version import VERSION as __version__

__all__ = [  # noqa: RUF022 (grouped by subject)
    # Clusters
    "Cluster",
    "connect",
    "open",
    # Topics and records
    "Columns",
    "DELETE",
    "OffsetAndMetadata",
    "OffsetAndTimestamp",
    "Partition",
    "Record",
    "RecordMetadata",
    "TableTransaction",
    "Topic",
    "TopicPartition",
    "serde",
    # Producers, consumers and their groups
    "Consumer",
    "ConsumerGroup",
    "Producer",
    "Reject",
    "Report",
    "Retry",
    # Job queues
    "FailedJob",
    "Job",
    "QueueStatus",
    "QueuedJob",
    "ScheduledJob",
    "ShareConsumer",
    "ShareGroup",
    # Event stores
    "EventStore",
    "History",
    # Streams
    "StateStore",
    "Stream",
    "Streams",
    "Table",
    "col",
    # Aggregates
    "aggregate_with",
    "average",
    "collect",
    "count",
    "count_distinct",
    "first",
    "last",
    "max_",
    "max_by",
    "min_",
    "min_by",
    "reduce",
    "sum_",
    # Windows
    "hopping",
    "session",
    "sliding",
    "tumbling",
    # SQL
    "Cancellation",
    # Maintenance
    "mirror",
    "vacuum",
    # Errors and the version
    "StreamlogError",
    "errors",
    "__version__",
]


# Names from other Kafka clients and their streamlog equivalents, for error messages.
_EQUIVALENTS = {
    "AdminClient": "cluster.create_topic(...) and the other Cluster methods",
    "AIOKafkaConsumer": "streamlog.aio.open(path), then cluster.consumer_group(name, topics).consumer()",
    "AIOKafkaProducer": "streamlog.aio.open(path), then cluster.producer()",
    "ConsumerRecord": "streamlog.Record",
    "DeserializingConsumer": "cluster.consumer_group(name, topics, value_deserializer=...).consumer()",
    "KafkaAdminClient": "cluster.create_topic(...) and the other Cluster methods",
    "KafkaConsumer": "cluster.consumer_group(name, topics).consumer()",
    "KafkaError": "streamlog.StreamlogError",
    "KafkaException": "streamlog.StreamlogError",
    "KafkaProducer": "cluster.producer()",
    "Message": "streamlog.Record",
    "NewTopic": "cluster.create_topic(name, partitions=...)",
    "OFFSET_BEGINNING": "consumer.seek_to_beginning(partitions)",
    "OFFSET_END": "consumer.seek_to_end(partitions)",
    "SerializingProducer": "cluster.producer(value_serializer=...)",
}


def __getattr__(name: str) -> object:
    equivalent = _EQUIVALENTS.get(name)
    hint = f"; use `{equivalent}` instead" if equivalent else ""
    raise AttributeError(f"module 'streamlog' has no attribute {name!r}{hint}", name=name)


def __dir__() -> list[str]:
    return sorted(__all__)
