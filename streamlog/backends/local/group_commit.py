"""Group commit for threads that share a producer and each wait for their own record.

    result() --> join the next round --its leader waits for the previous round--> one request, one sync

Without rounds, each thread would close its batch after one record, and send it as a request of its own. While
a commit is in progress, the batches stay open instead, and collect the records of all waiting threads.
The next leader also lets the threads of the previous round wake up, so that their next records can join it.

Rounds only delay sending. Every wait is short, and a caller whose batch is still unsent afterwards sends it
itself. A round that an interrupt has left behind therefore costs one such wait, and loses nothing.
"""

from collections.abc import Callable
from typing import Final

lazy from streamlog.client.producing.producer_batch import ProducerBatch
lazy from streamlog.runtime import Runtime, Waiter

WAIT_MS_MAX: Final = 50


class _Round:
    """A group of waiting threads' batches that are written with one request.

    The thread that creates the round (the leader) writes them. The threads that join it (the followers) only wait.
    """

    __slots__ = ("batches", "dissolved", "members", "written")

    def __init__(self, batch: ProducerBatch, written: Waiter, dissolved: Waiter) -> None:
        self.batches = [batch]
        self.members = 1
        self.written = written
        self.dissolved = dissolved
        """An event that is set when the leader and all followers have left this round.

        The next round can then start.
        """

    def follow(self, batch: ProducerBatch) -> None:
        """Add the calling thread's batch to this round, and wait for the round's leader to write it.

        The wait lasts at most `WAIT_MS_MAX`.
        """
        self.members += 1
        try:
            self.batches.append(batch)
            if self.written.wait(WAIT_MS_MAX):
                self.written.set()  # each follower wakes the next, so that they do not contend for the GIL
        finally:
            self.leave()

    def leave(self) -> None:
        self.members -= 1
        if not self.members:
            self.batches = []
            self.dissolved.set()


class GroupCommit:
    """Combines the batches of several threads so that they share one disk sync.

    This applies to threads that share a producer and wait at the same time.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._new_waiter = runtime.waiter
        self._next: _Round | None = None
        self._latest: _Round | None = None

    def write(self, batch: ProducerBatch, write: Callable[[list[ProducerBatch]], None]) -> None:
        """Write a batch together with those of other waiting threads.

        One of the threads calls `write` with all the batches. The wait for another thread is limited, so the batch
        may still be unsent on return. The caller then sends it.
        """
        joined = self._next
        if joined is not None:
            joined.follow(batch)
            if self._next is joined:  # its leader was interrupted, or is slow
                self._next = None
            return
        own = _Round(batch, self._new_waiter(), self._new_waiter())
        previous = self._latest
        try:
            self._latest = own
            if previous is not None and previous.members:
                self._next = own
                previous.dissolved.wait(WAIT_MS_MAX)
                if self._next is own:
                    self._next = None
            write(own.batches)
        finally:
            own.written.set()
            own.leave()
