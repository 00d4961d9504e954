"""The order in which a test's process has written its records, which `drain` follows across partitions.

Timestamps cannot give that order, because a test writes many records in a millisecond. Nor can the brokers, because
a producer batches by partition. So each send is numbered, in memory. Topics are identified by ID, since an
application may open its directory for each write.
"""

from bisect import bisect
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import wraps
from itertools import count, islice
from typing import Any, Final, NamedTuple

from streamlog.client.producing import write_hooks
from streamlog.client.producing.producer import Producer, backend_of
from streamlog.client.producing.producer_batch import SendFuture
from streamlog.client.services import internals
from streamlog.runtime.hooks import forks
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record

SENDS_MAX: Final = 20_000
"""The records of one producer that are numbered between two drains. A test of throughput pays for no more."""
RECORDS_MAX: Final = 100_000


def _reporting(name: str) -> Callable[..., Any]:
    """Return a send method that reports its futures. It looks the original up each time, as tracing replaces it."""

    @wraps(getattr(Producer, name))
    def method(self: ObservedProducer, *arguments: Any, **options: Any) -> Any:
        sent = getattr(Producer, name)(self, *arguments, **options)
        if self._sends < SENDS_MAX or self._last_round != WRITES.last_round:
            self._report([sent] if isinstance(sent, SendFuture) else sent)
        return sent

    return method


class ObservedProducer(Producer):
    """The producer of a test's process."""

    _sends = 0
    _last_round = 0

    send = _reporting("send")
    send_many = _reporting("send_many")
    send_columns = _reporting("send_columns")

    @wraps(Producer.close)
    def close(self, *arguments: Any, **options: Any) -> None:
        try:
            super().close(*arguments, **options)
        finally:
            WRITES.collect()

    def _report(self, futures: Sequence[SendFuture]) -> None:
        if self._last_round != WRITES.last_round:
            self._last_round = WRITES.last_round
            self._sends = 0
        self._sends += len(futures)
        if futures and self._sends <= SENDS_MAX:
            buffer = backend_of(self).topics.get(futures[0].batch.topic)
            if buffer is not None:
                WRITES.on_sent(buffer.image.topic_id, futures)


class Writes:
    """The numbers of this process's latest writes. It needs no lock, so a signal handler can send too."""

    producer_class = ObservedProducer

    def __init__(self) -> None:
        self.last_round = 0
        self.places: OrderedDict[tuple[str, int, int], tuple[int, tuple[int, ...]]] = OrderedDict()
        """The number of each record and its place in a schedule, by topic ID, partition and offset."""
        self._numbers = count(1)
        self._pending: OrderedDict[int, tuple[str, SendFuture]] = OrderedDict()
        forks.in_child(self._pending.clear)

    def on_sent(self, topic_id: str, futures: Sequence[SendFuture]) -> None:
        for future in futures:
            self._pending[next(self._numbers)] = topic_id, future
        self.collect(2 * len(futures))  # a future keeps its whole batch in memory

    def on_written(
        self, topic_id: str, partition: int, offset: int, count: int = 1, due: tuple[int, ...] = ()
    ) -> None:
        for index in range(count):
            self._store((topic_id, partition, offset + index), next(self._numbers), due)

    def start_round(self) -> int:
        """Return a number that is above those of all writes so far."""
        self.last_round = next(self._numbers)
        return self.last_round

    def collect(self, limit: int = RECORDS_MAX) -> None:
        """Store the offsets of finished sends. A failure is not read, since that would count as reporting it."""
        for number in list(islice(self._pending, limit)):
            with suppress(KeyError):  # another thread has collected it
                self._collect(number, *self._pending[number])

    def _collect(self, number: int, topic_id: str, future: SendFuture) -> None:
        batch = future.batch
        if not batch.settle():
            self._pending.move_to_end(number)
            return
        if batch.error is None:
            self._store((topic_id, batch.partition, batch.metadata(future.index).offset), number, ())
        del self._pending[number]

    def _store(self, place: tuple[str, int, int], number: int, due: tuple[int, ...]) -> None:
        # A scheduled job is reported again after its send, and a seeded test repeats topic IDs.
        written = number, due
        if self.places.setdefault(place, written) < written:
            self.places[place] = written
        if len(self.places) > RECORDS_MAX:
            with suppress(KeyError):
                self.places.popitem(last=False)


WRITES: Final = Writes()


def observe_writes() -> None:
    """Number the writes of the producers that this process creates from now on."""
    write_hooks.observer = WRITES


class Rank(NamedTuple):
    """A record's position in a drain."""

    round: int = 0
    due: tuple[int, ...] = ()
    """Empty unless the job was scheduled, so that waiting jobs come first."""
    number: int = 0
    timestamp: int = -1
    place: tuple[str, int, int] = ("", 0, 0)


class DrainOrder:
    """Ranks the records of one drain. Those that are written during a round belong to the next one."""

    def __init__(self, cluster: Cluster) -> None:
        self._topics = internals.backend_of(cluster).topic
        self._rounds: list[int] = []
        self._latest: dict[tuple[str, int], Rank] = {}

    def start_round(self) -> None:
        self._rounds.append(WRITES.start_round())

    def has_started(self, rank: Rank) -> bool:
        return rank.round < len(self._rounds)

    def ranks(self, records: Sequence[Record]) -> list[Rank]:
        """Rank records that are in the order of their offsets."""
        WRITES.collect()
        topic_ids = {topic: self._topics(topic).topic_id for topic in {record.topic for record in records}}
        return [self._rank(topic_ids[record.topic], record) for record in records]

    def _rank(self, topic_id: str, record: Record) -> Rank:
        place = record.topic, record.partition, record.offset
        if (written := WRITES.places.get((topic_id, record.partition, record.offset))) is not None:
            number, due = written
            rank = Rank(bisect(self._rounds, number), due, number, record.timestamp, place)
        else:  # another client's record follows its predecessor, and otherwise its timestamp decides
            previous = max(self._latest.get(place[:2], Rank()), Rank(len(self._rounds) - 1))
            rank = previous._replace(timestamp=max(previous.timestamp, record.timestamp), place=place)
        self._latest[place[:2]] = rank
        return rank
