"""Copy PostgreSQL tables through a topic into another database, and kill this process on the way.

    python postgres_relay.py DIRECTORY SOURCE_URL TARGET_URL VICTIM RECORDS DELAY_MS TABLE...

The kill comes DELAY_MS after the connector VICTIM (`source`, `sink` or `none`) has seen RECORDS records. The
process exits normally if it has copied everything before that.
"""

import os
import signal
import sys
from collections.abc import Callable
from itertools import count
from threading import Timer

import streamlog
from streamlog import connectors
from streamlog.connectors.databases import postgres_snapshot, postgres_source

BATCH_ROWS = 40


def main(directory: str, source: str, target: str, victim: str, records: str, delay_ms: str, *names: str):
    # With small batches, the snapshot and many transactions are interrupted in the middle.
    postgres_snapshot.ROWS_MAX = postgres_source.ROWS_MAX = BATCH_ROWS
    postgres_source.TRANSACTION_ROWS_MAX = BATCH_ROWS // 2

    def killer(name: str) -> Callable[[object], bool]:
        seen = count(1)

        def predicate(_: object) -> bool:
            if name == victim and next(seen) == int(records):
                Timer(int(delay_ms) / 1000, os.kill, [os.getpid(), signal.SIGKILL]).start()
            return True

        return predicate

    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        worker.source("source", connectors.postgres(source, names), to="shop", predicate=killer("source"))
        worker.sink("sink", connectors.sql(target), "shop", predicate=killer("sink"), max_poll_records=25)
        print("started", flush=True)
        worker.run(stop_at_end=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
