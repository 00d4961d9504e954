"""The result of applying retention and compaction."""

import msgspec


class CleanerReport(msgspec.Struct, frozen=True):
    """The result of one run of retention and compaction, as returned by `Cluster.clean`.

    The figures are totals over all brokers, so each replica of a compacted partition is counted.

    Attributes:
        retained: The number of partitions in which retention advanced the log start offset.
        compacted: The number of partition replicas that were compacted.
        compacted_bytes: The number of bytes that compaction freed.
    """

    retained: int
    compacted: int
    compacted_bytes: int
