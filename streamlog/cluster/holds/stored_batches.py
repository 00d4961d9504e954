"""Read a replica of a table for the cleaner, without delaying other threads."""

from collections.abc import Iterator

from streamlog.storage import log
from streamlog.storage.aborted import aborted_between
from streamlog.storage.cleaned_transactions import CleanedTransactions
from streamlog.storage.cleaner import YIELD_EVERY_BYTES
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.format.batch import Batch


def unaborted_batches(replica: Partition, start_offset: int = 0) -> Iterator[Batch]:
    """Yield a replica's batches of records, except aborted ones. No snapshot stays open."""
    view, snapshot = replica.home.reader.open_as_replica(replica)
    offset = max(start_offset, view.log_start_offset)
    with snapshot:
        aborted = aborted_between(snapshot, replica.log_id, offset, view.log_end_offset)
    transactions = CleanedTransactions(aborted, offset)
    for batches in stored_batches(replica, offset, view.log_end_offset, YIELD_EVERY_BYTES):
        for batch in batches:
            if not batch.is_control and not transactions.on_batch(batch) and batch.record_count:
                yield batch


def stored_batches(replica: Partition, offset: int, end_offset: int, bytes_max: int) -> Iterator[list[Batch]]:
    """Yield the batches that have some offsets, in slices of about `bytes_max`."""
    while offset < end_offset:
        with replica.home.environment.snapshot() as snapshot:
            batches = log.read(snapshot, replica.log_id, offset, replica.state.log_end_offset, bytes_max)
        if not (batches := [batch for batch in batches if batch.base_offset < end_offset]):
            return
        yield batches
        offset = batches[-1].next_offset
        replica.home.runtime.give_way()
