"""Read a replica of a table for the cleaner, without delaying other threads."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from streamlog.storage import log
from streamlog.storage.aborted import aborted_between
from streamlog.storage.cleaned_transactions import CleanedTransactions
from streamlog.storage.cleaner import YIELD_EVERY_BYTES

if TYPE_CHECKING:
    from streamlog.broker.partitions.partition import Partition
    from streamlog.cluster.cluster import BrokerCluster
    from streamlog.format.batch import Batch


def unaborted_batches(cluster: BrokerCluster, replica: Partition, start_offset: int = 0) -> Iterator[Batch]:
    """Yield a replica's batches of records, except aborted ones. No snapshot stays open."""
    view, snapshot = replica.home.reader.open_as_replica(replica)
    offset = max(start_offset, view.log_start_offset)
    with snapshot:
        aborted = aborted_between(snapshot, replica.log_id, offset, view.log_end_offset)
    transactions = CleanedTransactions(aborted, offset)
    while True:
        with replica.home.environment.snapshot() as snapshot:
            batches = log.read(snapshot, replica.log_id, offset, view.log_end_offset, YIELD_EVERY_BYTES)
        if not batches:
            return
        for batch in batches:
            if not batch.is_control and not transactions.on_batch(batch) and batch.record_count:
                yield batch
        offset = batches[-1].next_offset
        cluster.runtime.give_way()
