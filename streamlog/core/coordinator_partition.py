"""Map a group id or transactional id to a partition, whose leader is the coordinator for that id.

Source: Kafka GroupCoordinator.partitionFor, Utils.abs.
"""

from functools import lru_cache


@lru_cache(4096)
def coordinator_partition(name: str, partitions: int = 50) -> int:
    """Return the internal topic's partition for `name`: Java's `abs(hashCode()) % partitions`."""
    code = 0
    # Java hashes UTF-16 code units, including lone surrogates.
    units = name.encode("utf-16-be", "surrogatepass")
    for position in range(0, len(units), 2):
        code = (code * 31 + (units[position] << 8 | units[position + 1])) & 0xFFFFFFFF
    if code >= 2**31:
        code -= 2**32
    # As in Kafka's Utils.abs, the smallest int maps to 0 because it has no absolute value in Java.
    return (0 if code == -(2**31) else abs(code)) % partitions
