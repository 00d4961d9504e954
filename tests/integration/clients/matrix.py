"""The client compatibility table of docs/internals/listener.md. `test_matrix.py` tests each cell.

This module imports no client, so that the documentation can be generated without any installed.
"""

from typing import Final, NamedTuple


class ClientLibrary(NamedTuple):
    """A column of the table."""

    title: str
    module: str
    """The name of the driver module in this package."""
    needs: str
    """The Python module or program that must be installed."""
    is_quick: bool = False
    """Whether the default test suite includes this library."""


class Feature(NamedTuple):
    """A row of the table. Its key is the name of the scenario."""

    title: str
    brokers: int = 1
    needs: str = ""
    """A module that must be installed for every client."""
    is_quick: bool = False
    is_on_disk: bool = False


CLIENTS: Final = {
    "confluent": ClientLibrary("confluent-kafka 2.16", "confluent", "confluent_kafka", is_quick=True),
    "aiokafka": ClientLibrary("aiokafka 0.14", "aio_kafka", "aiokafka", is_quick=True),
    "kafka-python": ClientLibrary("kafka-python 3.0", "kafka_python", "kafka", is_quick=True),
    "kafkajs": ClientLibrary("kafkajs 2.2", "kafkajs", "npm"),
    "java": ClientLibrary("Java 4.4", "java_client", "mvn"),
}

FEATURES: Final = {
    "records": Feature("keys, headers, timestamps, tombstones", is_quick=True),
    "null_header": Feature("headers without a value"),
    "auto_create": Feature("automatic topic creation"),
    "large": Feature("large records"),
    "codec_none": Feature("uncompressed batches"),
    "codec_gzip": Feature("gzip"),
    "codec_snappy": Feature("snappy", needs="cramjam"),
    "codec_lz4": Feature("lz4", needs="cramjam"),
    "codec_zstd": Feature("zstd"),
    "records_of_this_process": Feature("reading records produced in process"),
    "idempotence": Feature("idempotence: no duplicates when responses are lost"),
    "assign": Feature("assign and seek"),
    "offsets_for_times": Feature("offset lookup by timestamp"),
    "group": Feature("groups: commit and resume", is_quick=True),
    "rebalance": Feature("groups: members join and leave"),
    "rebalance_at_work": Feature("groups: no records lost during rebalances"),
    "mixed_group": Feature("groups: shared with in-process members"),
    "static_member": Feature("groups: static members restart without a rebalance"),
    "compaction": Feature("compacted topics"),
    "transactions": Feature("transactions, `read_committed`"),
    "offsets_in_transaction": Feature("transactions: committing consumed offsets"),
    "fencing": Feature("transactions: fencing of older producers"),
    "restart": Feature("clients resume after a cluster restart", is_on_disk=True),
    "failover": Feature("leader failover (3 brokers): no records lost or duplicated", brokers=3),
    "group_failover": Feature("coordinator failover (3 brokers): the group keeps consuming", brokers=3),
    "transaction_failover": Feature("leader failover (3 brokers) during a transaction", brokers=3),
    "admin_topics": Feature("admin: create, list, describe, delete topics", is_quick=True),
    "admin_partitions": Feature("admin: add partitions"),
    "admin_configs": Feature("admin: read and alter configs"),
    "admin_delete_records": Feature("admin: delete records"),
    "admin_groups": Feature("admin: list and describe groups and their offsets"),
    "admin_delete_group": Feature("admin: delete groups"),
    "admin_offsets": Feature("admin: list offsets"),
}

CANNOT: Final = {
    ("kafka-python", "null_header"): "the client rejects them",
    ("kafkajs", "null_header"): "the client cannot encode them",
    ("kafkajs", "assign"): "its consumers always belong to a group",
    ("kafkajs", "static_member"): "the client has no such option",
    ("kafkajs", "mixed_group"): "its assignor is specific to kafkajs",
    ("aiokafka", "admin_delete_group"): "the client has no such method",
    ("aiokafka", "admin_offsets"): "only its consumer has such a method",
}
"""The features that a library does not support. A test checks that this is still true."""

NEEDS: Final = {("kafka-python", "codec_snappy"): "snappy", ("kafka-python", "codec_lz4"): "lz4"}
"""Modules that a library needs for a single feature."""
