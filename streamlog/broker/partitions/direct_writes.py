"""The fast path for writing a single batch: a complete turn implemented in the C extension.

    a single batch --fast path--> encode, commit, publish, update metrics
                   --otherwise--> an ordinary request and turn

The batch comes from an in-process producer, or from a guest (`cluster.sharing.direct_produce`).

The code is in `_native/writing.c`, `sending.c` and `journal.c`. No Python code runs during this turn, so it
cannot be interrupted and does not need to be repeatable like other turns. The attributes that it depends on
are listed in `_native/commit_attributes.h`.

A turn is one round in which a broker processes its queued requests in one LMDB transaction
(`broker.turns.turn`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog._native import speedups
from streamlog.broker.requests.api import Produced
from streamlog.runtime import ThreadedRuntime, ThreadWaiter
from streamlog.runtime.clock import SystemClock

if TYPE_CHECKING:
    from streamlog.broker.broker import Broker


def batch_writer(broker: Broker) -> object | None:
    """Return the object through which the C extension writes batches to this broker.

    Return None if the extension is unavailable, if a custom clock or runtime is in use, or if LMDB syncs the
    store's commits itself. While several threads write with `sync="full"`, the extension leaves their batches
    to ordinary turns, which share one sync among all waiting requests.
    """
    if (
        speedups is None
        or (broker.environment.sync_mode != "off" and broker.journal is None)
        or type(broker.runtime) is not ThreadedRuntime
        or type(broker.clock) is not SystemClock
    ):
        return None
    writer: object = speedups.writer(broker, Produced, ThreadWaiter)
    return writer
