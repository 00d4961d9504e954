"""Read some keys of a topic with `index=true` from its leaders' replicas, in any process of a directory.

The index can be incomplete, or be removed during a read. Each caller therefore has another way to the same result.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final, cast

from streamlog.broker.partitions.reading import check_end_known, corrupt_at
from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.reading.log_follower import ALL_FIELDS
from streamlog.client.retrying import TRANSIENT_ERRORS, retried
from streamlog.columns import Columns, columns_of
from streamlog.core.cluster.topic_changes import is_indexed
from streamlog.errors import ClosedError, CorruptRecordError, LeaderNotAvailableError
from streamlog.storage.key_finding import KeyFinder, KeySearch, TooManyStraysError
from streamlog.storage.key_slots import NO_KEY_SLOT, slot_in
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.reading.key_forms import KeyForms
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record
lazy from streamlog.storage.log import Reader

PAGE_RECORDS: Final = 1_000
PAGE_BYTES: Final = 1 << 20
"""The limits of the records that are read from one snapshot."""


class IncompleteIndexError(Exception):
    """A partition's index lacks some batches, because it is being built or removed."""


UNUSABLE: Final = (IncompleteIndexError, TooManyStraysError)
"""The errors after which a reader must do without the index."""


def has_index(cluster: ClusterCore, topic: str) -> bool:
    """Return whether a topic has the option. Raises UnknownTopicOrPartitionError."""
    return not is_remote(cluster) and is_indexed(backend_of(cluster).topic(topic).config)


def search_for(keys: Collection[bytes | None], forms: KeyForms, with_keyless: bool = False) -> KeySearch:
    """Return the search for all spellings of some canonical keys."""
    exact = {key for key in keys if key is not None}
    slots = [slot_in(form, key) for form in forms.spelled for key in exact]
    for key in list(exact) if forms.binary_size else ():
        with suppress(OverflowError):
            exact.add(int(key).to_bytes(forms.binary_size, "big", signed=True))
    known_forms = None if forms.exact is None else forms.exact + forms.spelled
    return KeySearch(exact, [*slots, NO_KEY_SLOT] if with_keyless else slots, known_forms)


class IndexedKeys:
    """The indexes of one topic in a directory. Thread-safe."""

    def __init__(self, cluster: ClusterCore, topic: str) -> None:
        self._backend = cast("LogBackend", backend_of(cluster))
        self._topic = topic

    def partitions_without(self, topic_id: str, views: Sequence[ReplicaState], search: KeySearch) -> set[int]:
        """Return some partitions in which a search finds nothing, although it has all records of their views.

        A key can be in any partition, and opening each takes longer than searching it. If one store has all
        partitions, a single snapshot rules out most of them.
        """
        empty: set[int] = set()
        if len(views) <= 2:
            return empty
        with suppress(TooManyStraysError, ClosedError, *TRANSIENT_ERRORS):  # `search` handles these
            topic = self._backend.topic(self._topic)
            if topic.topic_id != topic_id or len(topic.partitions[0].replicas) > 1:
                return empty
            partition = self._backend.partition(self._topic, 0)
            with self._backend.leader_of(partition).reader.open(partition)[1] as snapshot:
                empty.update(self._without_entries(snapshot, topic, views, search))
        return empty

    def _without_entries(
        self, snapshot: Reader, topic: TopicImage, views: Sequence[ReplicaState], search: KeySearch
    ) -> Iterator[int]:
        """Yield the partitions in the store of partition 0 whose complete index has no entry for a search."""
        store = topic.partitions[0].replicas
        for number, (image, view) in enumerate(zip(topic.partitions, views, strict=False)):
            finder = KeyFinder(snapshot, image.log_id, self._topic, number, _offsets_of(view))
            if image.replicas == store and finder.is_complete and not finder.has_entries(search):
                yield number

    def search[ResultT](
        self, topic_id: str, number: int, end_offset: int, read: Callable[[KeyFinder], ResultT]
    ) -> tuple[ReplicaState, ResultT]:
        """Call `read` in a snapshot of a partition, and return the snapshot's offsets with the result.

        The snapshot has all records before `end_offset`, and may have later ones. Raises one of UNUSABLE.
        """
        try:
            return self._search(topic_id, number, end_offset, read)
        except TRANSIENT_ERRORS:  # preparing for retries would slow down each lookup
            return retried(IndexedKeys._search)(self, topic_id, number, end_offset, read)

    def _search[ResultT](
        self, topic_id: str, number: int, end_offset: int, read: Callable[[KeyFinder], ResultT]
    ) -> tuple[ReplicaState, ResultT]:
        backend = self._backend
        try:
            while True:
                partition = backend.partition(self._topic, number)
                compactions = partition.compactions
                view, snapshot = backend.leader_of(partition).reader.open(partition)
                with snapshot:
                    # A compaction since the view may have removed a row in favor of one that follows the view.
                    if partition.compactions != compactions:
                        continue
                    if view.high_watermark < end_offset:
                        check_end_known(partition, view)
                    finder = KeyFinder(snapshot, partition.log_id, self._topic, number, _offsets_of(view))
                    is_same_log = partition.topic_id == topic_id and view.high_watermark >= end_offset
                    if not (is_same_log and finder.is_complete):
                        raise IncompleteIndexError
                    return view, read(finder)
        except CorruptRecordError as error:
            raise corrupt_at(self._topic, number, None, error) from error
        except ClosedError as error:  # a broker's store closes when the broker stops
            backend.check_usable()
            raise LeaderNotAvailableError(f"the leader of {self._topic}-{number} has stopped") from error

    def pages(
        self, topic_id: str, number: int, offsets: range, search: KeySearch, newest: int | None = None
    ) -> Iterator[tuple[Columns, range]]:
        """Yield the records that a search finds among stable offsets, each time with the offsets that are left.

        With `newest`, the pages go backward and start at that size. Each page is in the order of its offsets.
        Raises one of UNUSABLE.
        """
        is_backward = newest is not None
        count = min(newest or PAGE_RECORDS, PAGE_RECORDS)

        def read(finder: KeyFinder) -> tuple[list[Record], bool]:
            return _page(finder.records(search, offsets, is_backward), count)

        while offsets:
            page, is_full = self.search(topic_id, number, offsets.stop, read)[1]
            if not is_full:
                offsets = range(0)
            elif is_backward:
                offsets = range(offsets.start, page[-1].offset)
            else:
                offsets = range(page[-1].offset + 1, offsets.stop)
            if page:
                yield columns_of(page[::-1] if is_backward else page, ALL_FIELDS), offsets
            count = min(8 * count, PAGE_RECORDS)


def _offsets_of(view: ReplicaState) -> tuple[int, int, int]:
    return view.log_start_offset, view.last_stable_offset, view.high_watermark


def _page(records: Iterator[Record], count_max: int) -> tuple[list[Record], bool]:
    """Return the first records, and whether a limit has ended them."""
    page = []
    size_bytes = 0
    for record in records:
        page.append(record)
        size_bytes += len(record.value or b"")
        if len(page) >= count_max or size_bytes >= PAGE_BYTES:
            return page, True
    return page, False
