"""A helper that keeps a broker busy by blocking another thread inside its turn."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from streamlog import Cluster
from streamlog.storage.env_transactions import WriteTransaction


@contextmanager
def busy_broker(cluster: Cluster) -> Iterator[threading.Event]:
    """Block all callers that need a turn. Set the yielded event to release the broker early."""
    cluster.create_topic("busy", exist_ok=True)
    begun, release = threading.Event(), threading.Event()
    commit = WriteTransaction.commit

    def held(transaction: WriteTransaction) -> None:
        begun.set()
        release.wait(60)
        commit(transaction)

    with cluster.producer() as producer:
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(WriteTransaction, "commit", held)
            holder = threading.Thread(target=lambda: producer.send("busy", b"").result())
            holder.start()
            begun.wait()
        try:
            yield release
        finally:
            release.set()
            holder.join()
