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

from typing import TYPE_CHECKING as _TYPE_CHECKING

from streamlog import errors
from streamlog.backends.local.opening import open
from streamlog.client.cluster.cluster import Cluster
from streamlog.errors import StreamlogError
from streamlog.record import OffsetAndMetadata, OffsetAndTimestamp, Record, RecordMetadata, TopicPartition
from streamlog.version import VERSION as __version__

if _TYPE_CHECKING:
    from streamlog import serde
    from streamlog.backends.connecting import connect
    from streamlog.client.cancellation import Cancellation
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.events.event_store import EventStore, History
    from streamlog.client.groups.consumer_group import ConsumerGroup
    from streamlog.client.groups.error_policy import Reject, Retry
    from streamlog.client.handles import DELETE
    from streamlog.client.partition import Partition
    from streamlog.client.producing.producer import Producer
    from streamlog.client.queues.job import FailedJob, Job, QueuedJob, QueueStatus, ScheduledJob
    from streamlog.client.queues.share_consumer import ShareConsumer
    from streamlog.client.queues.share_group import ShareGroup
    from streamlog.client.report import Report
    from streamlog.client.state_store import StateStore
    from streamlog.client.topics.topic import Topic
    from streamlog.client.transact.table_transaction import TableTransaction
    from streamlog.columns import Columns
    from streamlog.connectors.mirror.mirror_run import mirror
    from streamlog.maintenance.vacuum import vacuum
    from streamlog.streams import (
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


# These names are imported on first use, to keep startup fast for programs that do not need them.
_LAZY_IMPORTS = {
    "Cancellation": "streamlog.client.cancellation",
    "Columns": "streamlog.columns",
    "Consumer": "streamlog.client.consuming.consumer",
    "ConsumerGroup": "streamlog.client.groups.consumer_group",
    "DELETE": "streamlog.client.handles",
    "EventStore": "streamlog.client.events.event_store",
    "History": "streamlog.client.events.event_store",
    "FailedJob": "streamlog.client.queues.job",
    "Job": "streamlog.client.queues.job",
    "Partition": "streamlog.client.partition",
    "Producer": "streamlog.client.producing.producer",
    "QueueStatus": "streamlog.client.queues.job",
    "QueuedJob": "streamlog.client.queues.job",
    "Reject": "streamlog.client.groups.error_policy",
    "Report": "streamlog.client.report",
    "Retry": "streamlog.client.groups.error_policy",
    "ScheduledJob": "streamlog.client.queues.job",
    "ShareConsumer": "streamlog.client.queues.share_consumer",
    "ShareGroup": "streamlog.client.queues.share_group",
    "StateStore": "streamlog.client.state_store",
    "TableTransaction": "streamlog.client.transact.table_transaction",
    "Topic": "streamlog.client.topics.topic",
    "connect": "streamlog.backends.connecting",
    "dbapi": "streamlog.dbapi",
    "mirror": "streamlog.connectors.mirror.mirror_run",
    "otel": "streamlog.otel",
    "prometheus": "streamlog.prometheus",
    "serde": "streamlog.serde",
    "vacuum": "streamlog.maintenance.vacuum",
    **dict.fromkeys(
        (
            *("Stream", "Streams", "Table", "aggregate_with", "average", "col", "collect", "count", "first"),
            "count_distinct",
            *("hopping", "last", "max_", "max_by", "min_", "min_by", "reduce", "session", "sliding"),
            *("sum_", "tumbling"),
        ),
        "streamlog.streams",
    ),
}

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
    if name not in _LAZY_IMPORTS:
        equivalent = _EQUIVALENTS.get(name)
        hint = f"; use `{equivalent}` instead" if equivalent else ""
        raise AttributeError(f"module 'streamlog' has no attribute {name!r}{hint}", name=name)
    module = __import__(_LAZY_IMPORTS[name], fromlist=[name])
    found = globals()[name] = module if module.__name__ == f"{__name__}.{name}" else getattr(module, name)
    return found


def __dir__() -> list[str]:
    return sorted(__all__)
