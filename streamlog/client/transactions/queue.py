"""The queue in which threads or asyncio tasks wait to begin a producer's next transaction.

    join --wait_ms, until it is None--> first: begin, send, commit or abort --leave--> the next entry is woken

The queue never blocks. A thread waits for its entry's latch, and a task parks on it.

Invariants:
 1. Only the first entry may have a transaction, from before it begins until its commit or abort has returned.
 2. Entries become first in the order in which they joined.
 3. Any thread may make an entry leave, because a transaction need not end in the thread that began it.
"""

from contextvars import ContextVar
from typing import Final, Literal
lazy from collections.abc import Sequence

from streamlog.errors import ClosedError, IllegalStateError, ProducerBusyError
lazy from streamlog.client.running_function import WRITE_ADVICE, check_outside_function, running_function
lazy from streamlog.client.transactions.sent_keys import SentKeys
lazy from streamlog.config import ProducerConfig
lazy from streamlog.runtime import Waiter
lazy from streamlog.runtime.clock import Clock

_TRANSACT_CALLS: Final = frozenset({"write()", "update()", "schedule()", "INSERT"})
"""The calls for which `transact` has a counterpart."""


class Entry:
    """One transaction's position in the queue."""

    __slots__ = ("caller", "consumer_id", "deadline_ms", "is_aborted", "queue", "waiter")

    def __init__(self, queue: TransactionQueue, caller: object, consumer: object, waiter: Waiter) -> None:
        """Create an entry for `caller`, which identifies a thread or a task."""
        self.queue = queue
        self.caller = caller
        self.consumer_id = id(consumer)  # contexts outlive the transaction, and must not keep a consumer open
        self.waiter = waiter
        self.deadline_ms: int | None = None
        self.is_aborted = False
        """Whether an asyncio transaction ended without being committed."""


_context_entries: Final[ContextVar[tuple[Entry, ...]]] = ContextVar("streamlog_transactions", default=())
"""The entries that joined in this context, or in the one that it was copied from. At most one per queue."""


class TransactionQueue:
    """The transactions of one producer that are open or waiting to begin."""

    def __init__(self, config: ProducerConfig, clock: Clock, sent_keys: SentKeys) -> None:
        self.sent_keys = sent_keys
        self.allowed_writes: Literal["none", "rows", "all"] = "none"
        """The writes without a producer that a transaction's caller may make. Only `process` allows any."""
        self._transactional_id = config.transactional_id
        self._max_block_ms = config.max_block_ms
        self._clock = clock
        self._entries: list[Entry] = []
        self._is_closed = False

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, entry: Entry) -> bool:
        return entry in self._entries

    def join(self, entry: Entry) -> None:
        """Add an entry at the end, and make it the current context's entry."""
        _context_entries.set((*self._entries_of_other_queues(), entry))
        self._entries.append(entry)

    def enter_alone(self, consumer: object, waiter: Waiter) -> Entry:
        """Put the context into a block that has the rules of a transaction, but is none. Only one thread may use this."""
        entry = Entry(self, None, consumer, waiter)
        self.join(entry)
        return entry

    def wait_ms(self, entry: Entry) -> int | None:
        """Return how long the entry may still wait for its latch, or None if its transaction may begin.

        Raises ClosedError, or ProducerBusyError once it has waited for `max_block_ms`.
        """
        self.check_open()
        if self._entries[0] is entry:
            return None
        now_ms = self._clock.monotonic_ms()
        if entry.deadline_ms is None:
            entry.deadline_ms = now_ms + self._max_block_ms
        if now_ms < entry.deadline_ms:
            return entry.deadline_ms - now_ms
        raise ProducerBusyError(
            f"the transaction did not begin within max_block_ms={self._max_block_ms}, because another thread "
            f"or task has an open transaction of the producer with transactional_id={self._transactional_id!r}; "
            "keep transactions short, never wait inside one for code that begins another, or use several "
            "producers with different IDs. If an interrupt prevented it from ending, close the producer and "
            "create a new one",
            transactional_id=self._transactional_id,
            timeout_ms=self._max_block_ms,
        )

    def leave(self, entry: Entry) -> None:
        """Remove an entry and wake the first of the others. Idempotent."""
        try:
            self._entries.remove(entry)
        except ValueError:
            pass
        for first in self._entries[:1]:
            first.waiter.set()

    def close(self) -> None:
        """Make all entries that are waiting, and all later ones, fail with ClosedError."""
        self._is_closed = True
        for entry in self._entries.copy():
            entry.waiter.set()

    def check_open(self) -> None:
        if self._is_closed:
            raise ClosedError("this producer is closed; create a new one with cluster.producer(...)")

    def has_caller(self, caller: object) -> bool:
        """Return whether a thread or task has an entry."""
        return any(entry.caller == caller for entry in self._entries.copy())

    def is_consumer_in_use(self, entry: Entry) -> bool:
        """Return whether the open transaction has the same consumer as an entry that is not first."""
        return any(
            first is not entry and first.consumer_id == entry.consumer_id for first in self._entries[:1]
        )

    def context_entry(self) -> Entry | None:
        """Return the current context's entry. A task inherits that of the block in which it was created."""
        for entry in _context_entries.get():
            if entry.queue is self:
                return entry
        return None

    def clear_context(self) -> None:
        """Remove the current context's entry, so that tasks created from now on do not inherit it."""
        _context_entries.set(self._entries_of_other_queues())

    def _entries_of_other_queues(self) -> tuple[Entry, ...]:
        others = [entry for entry in _context_entries.get() if entry.queue is not self]
        return tuple([entry for entry in others if entry in entry.queue or entry.is_aborted])


def context_transactions() -> Sequence[TransactionQueue]:
    """Return the queue of each producer in whose open transaction the caller is."""
    entries = _context_entries.get()
    if not entries:
        return ()
    return [entry.queue for entry in entries if entry in entry.queue and not entry.queue._is_closed]


def check_outside_transaction(call: str, topic: str | None, *, is_row: bool = False) -> None:
    """Raise IllegalStateError if the caller has an open transaction, which `call`, such as `"append()"`, is not in.

    `is_row` marks the `write` of a table's row. An asyncio method must call this in its task's context.
    """
    if not (running_function.get() or _context_entries.get()):
        return
    check_outside_function(call, WRITE_ADVICE)
    for queue in context_transactions():
        if queue.allowed_writes == "none":
            advice = "use producer.send with that producer"
            if call in _TRANSACT_CALLS:
                advice += ", or replace the block with cluster.transact() in a directory with one broker"
            advice += f". For an independent record, use a plain producer, or call {call} outside the block"
        elif queue.allowed_writes == "rows" and not is_row:
            advice = "return the record from the process() handler. For an independent record, use a plain "
            advice += "producer, or pass exactly_once=False"
        else:
            continue
        raise IllegalStateError(
            f"{call if topic is None else f'{call} on {topic!r}'} cannot be part of the open transaction of "
            f"{queue._transactional_id!r}, so an abort would not undo it; {advice}",
            topic=topic,
            is_mistake=True,
        )


def nesting_error() -> IllegalStateError:
    """Return the error for a thread or task that would wait for its own transaction."""
    return IllegalStateError(
        "this producer already has an open transaction, which this thread or task began; commit or abort it "
        "first or, if an interrupt prevented it from ending, close the producer and create a new one"
    )
