"""Replace changelogs with complete new ones, so that a kill at any point loses neither.

The `Swap` is recorded first. While it exists the application refuses to run, and `finish_swap` can be repeated.
The stores' signatures are marked as unfinished meanwhile, which earlier releases understand too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog.client.cluster.derived_topics import DerivedTopics
from streamlog.client.cluster.record_sizes import any_size
from streamlog.record import Record, TopicPartition
from streamlog.streams.deployment.lifecycle import commit_offsets
from streamlog.streams.deployment.manifest import MANIFEST, SWAP, Swap, write_recorded
from streamlog.streams.rows.topology import changelog_topic
from streamlog.streams.tasks.store_signatures import UNFINISHED

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

COPY_RECORDS: Final = 10_000


def swap_changelogs(cluster: Cluster, application: str, swap: Swap) -> None:
    """Give stores the contents of other topics, and delete those."""
    write_recorded(cluster, application, {SWAP: swap})
    finish_swap(cluster, application, swap)


def finish_swap(cluster: Cluster, application: str, swap: Swap) -> None:
    """Execute a swap that has been recorded."""
    write_recorded(cluster, application, dict.fromkeys(swap.sources, UNFINISHED))
    for store, source in swap.sources.items():
        _copy(cluster, source, changelog_topic(application, store))
    skipped = {
        TopicPartition(topic, number): end
        for topic, ends in swap.skipped.items()
        for number, end in ends.items()
    }
    if skipped:
        commit_offsets(cluster, application, skipped)
    for store in swap.sources:
        swap.manifest.changelogs.pop(store, None)
    signatures = {store: swap.manifest.stores[store].signature for store in swap.sources}
    write_recorded(cluster, application, {MANIFEST: swap.manifest, **signatures, SWAP: None})
    for source in swap.sources.values():
        cluster.delete_topic(source)


def _copy(cluster: Cluster, source: str, target: str) -> None:
    topic = cluster.topic(source)
    if target in cluster.topics:
        cluster.delete_topic(target)
    DerivedTopics(cluster, [source]).create(target, len(topic), topic.config_overrides)
    with (
        cluster.consumer(
            isolation_level="read_committed", auto_offset_reset="earliest", stop_at_end=True
        ) as reader,
        cluster.producer(**any_size(cluster)) as producer,
    ):
        reader.assign([partition.topic_partition for partition in topic])
        while not reader.at_end:
            records = reader.poll(max_records=COPY_RECORDS)
            producer.send_many(
                target,
                [
                    Record(target, read.partition, -1, read.timestamp, read.key, read.value)
                    for read in records
                ],
            )
