"""While replaying a log, hold back transactional records until their markers arrive (sans-I/O).

    transactional record --hold--> held --commit marker--> takes effect, unless the key was written since
                                        --abort marker---> discarded
    any other record ----written--> takes effect immediately, and discards the held values for its key

The effective value of a key is therefore the last one in log order that was not aborted.

Invariant: only records of open transactions are held.
Source: Kafka OffsetMetadataManager (openTransactions, replayEndTransactionMarker), KIP-447.
"""

from collections.abc import Iterator

from streamlog.format.batch import ControlType
lazy from streamlog.format.batch import Batch

type Entry = tuple[bytes, "bytes | None"]


class HeldRecords:
    """The latest held value of each key, for each producer with an open transaction."""

    __slots__ = ("_held", "_written")

    def __init__(self) -> None:
        self._held: dict[int, dict[bytes, tuple[int, bytes | None]]] = {}
        self._written = 0

    def __repr__(self) -> str:
        return f"HeldRecords({sum(map(len, self._held.values()))} of {len(self._held)} transactions)"

    def __contains__(self, key: bytes) -> bool:
        return any(key in held for held in list(self._held.values()))

    def __bool__(self) -> bool:
        return bool(self._held)

    def holds(self, producer_id: int) -> bool:
        """Return whether this producer's transaction has written any records."""
        return producer_id in self._held

    def keys(self) -> set[bytes]:
        """Return the keys of all held records. Can be called from any thread."""
        return {key for held in list(self._held.values()) for key in list(held)}

    def copy(self) -> HeldRecords:
        other = HeldRecords()
        other._held = {producer_id: dict(held) for producer_id, held in self._held.items()}
        other._written = self._written
        return other

    def hold(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        """Hold a record of an open transaction."""
        self._written += 1
        self._held.setdefault(producer_id, {})[key] = (self._written, value)

    def written(self, key: bytes) -> None:
        """Discard the held values for a key, because a non-transactional record supersedes them."""
        for held in self._held.values():
            held.pop(key, None)

    def end(self, producer_id: int, is_commit: bool) -> list[Entry]:
        """End a transaction and return the records that take effect. A second call returns none."""
        counting = self.ending(producer_id, is_commit)
        self._held.pop(producer_id, None)
        return counting

    def ending(self, producer_id: int, is_commit: bool) -> list[Entry]:
        """Return the same records as `end`, but keep holding them so that the call can be repeated."""
        ended = self._held.get(producer_id, {})
        if not is_commit:
            return []
        for held in self._held.values():
            for key, (order, _) in ended.items():
                if key in held and held[key][0] < order:
                    del held[key]
        return [(key, value) for key, (_, value) in ended.items()]

    def remaining(self) -> Iterator[tuple[int, bytes, bytes | None]]:
        """Yield (producer id, key, value) for each held record, oldest first."""
        every = [
            (order, producer_id, key, value)
            for producer_id, held in self._held.items()
            for key, (order, value) in held.items()
        ]
        for _, producer_id, key, value in sorted(every, key=lambda held: held[0]):
            yield producer_id, key, value


def committed_records(held: HeldRecords, batch: Batch, offset: int) -> Iterator[Entry]:
    """Yield the records that take effect with a batch, and update `held`.

    A non-transactional batch yields its records from `offset` on. A commit marker yields the held records of
    its transaction. A transactional batch is held and yields nothing.
    """
    if batch.is_control:
        kind = batch.control_record().kind
        if kind in (ControlType.COMMIT, ControlType.ABORT):
            yield from held.end(batch.producer_id, kind is ControlType.COMMIT)
        return
    for key, value in batch.entries(offset):
        if batch.is_transactional:
            held.hold(batch.producer_id, key or b"", value)
        else:
            if held:
                held.written(key or b"")
            yield key or b"", value
