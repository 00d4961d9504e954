"""Convert stored batches for Kafka clients."""

from streamlog.format.batch import Batch, Codec
from streamlog.format.batch_header import MAGIC_COLUMNAR, TRANSACTIONAL


def for_clients(batch: Batch) -> bytes:
    """Encode a batch in Kafka's layout.

    Imports and mirrors write transactions with zstd, although the user has not chosen it and some clients lack it.
    The conversion compresses such a batch again in any case, so it uses gzip.
    """
    if batch.magic == MAGIC_COLUMNAR and batch.codec == Codec.ZSTD and batch.attributes & TRANSACTIONAL:
        return batch.with_codec(Codec.NONE).to_v2().with_codec(Codec.GZIP).encode()
    return batch.to_v2().encode()
