"""Replace changelogs with complete new ones, so that a kill at any point loses neither.

The `Swap` is recorded first. While it exists the application refuses to run, and `finish_swap` can be repeated.
The stores' signatures are marked as unfinished meanwhile, so that they cannot be read either.
"""

from streamlog.client.services.derived_topics import DerivedTopics
from streamlog.client.services.internals import backend_of, internal_producer
from streamlog.client.services.record_sizes import any_size
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.lifecycle import commit_offsets
from streamlog.streams.deployment.manifest import MANIFEST, SWAP, Swap, write_recorded
from streamlog.streams.deployment.rewriting import skip_to
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.topology import changelog_topic
from streamlog.streams.tasks.store_signatures import UNFINISHED
lazy from streamlog.client.cluster.cluster import Cluster


def swap_changelogs(cluster: Cluster, application: str, swap: Swap) -> None:
    """Give stores the contents of other topics, and delete those."""
    write_recorded(cluster, application, {SWAP: swap})
    finish_swap(cluster, application, swap)


def finish_swap(cluster: Cluster, application: str, swap: Swap) -> None:
    """Execute a swap that has been recorded."""
    write_recorded(cluster, application, dict.fromkeys(swap.sources, UNFINISHED))
    for store, source in swap.sources.items():
        _copy(cluster, source, changelog_topic(application, store))
    committed = backend_of(cluster).coordinator.committed(application, None)
    offsets = {
        TopicPartition(topic, number): OffsetAndMetadata(offset, metadata)
        for topic, number, offset, metadata in swap.progress
    }
    for topic, ends in swap.skipped.items():
        for number, end in ends.items():
            skip_to(offsets, committed, TopicPartition(topic, number), end)
    if offsets:
        commit_offsets(cluster, application, offsets)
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
    with internal_producer(cluster, **any_size(cluster)) as producer:
        for part in read_committed(cluster, source, {}, ("key", "value", "timestamp")):
            producer.send_columns(
                target, part.values or [], part.keys, timestamps=part.timestamps, partition=part.partition
            )
