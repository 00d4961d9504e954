"""Brokers joining their peers."""

from pathlib import Path

import pytest

from tests.broker.interrupting import Interrupt
from tests.broker.threadless import ThreadlessRuntime, opened_still


def test_joining_broker_starts_its_lease_despite_an_interrupt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the controller would permanently consider it dead after the session timeout."""
    runtime = ThreadlessRuntime()
    cluster = opened_still(tmp_path, runtime)
    peers, strikes = cluster.peers, [Interrupt()]
    forget = peers.clear_fetcher_cache

    def struck() -> None:
        if strikes:
            raise strikes.pop()
        forget()

    monkeypatch.setattr(peers, "clear_fetcher_cache", struck)
    with pytest.raises(Interrupt):
        peers.open()
    assert runtime.spawned.count("streamlog-lease-0") == 1
    cluster.close()
