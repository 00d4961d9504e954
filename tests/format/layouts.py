"""Conversion of batches to the columnar layout, which the library itself never needs."""

from streamlog.format.batch import Batch
from streamlog.format.batch_header import MAGIC_COLUMNAR


def to_columnar(batch: Batch) -> Batch:
    """Return the batch in the columnar layout. Control batches always keep Kafka's layout."""
    if batch.magic == MAGIC_COLUMNAR or batch.is_control:
        return batch
    return batch._in_layout(MAGIC_COLUMNAR)
