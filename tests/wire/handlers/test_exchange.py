"""Client requests that are processed in a turn run by an application thread."""

import os
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from tests.broker import interrupting
from tests.support.waiting import until
from tests.wire.wire_client import WireClient, batch, fetch_fields, produce_fields


@pytest.mark.parametrize("kind", interrupting.KINDS)
def test_interrupt_while_responding_reaches_the_caller_and_does_not_affect_clients(
    cluster: streamlog.Cluster, kind: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    broker: Any = brokers_of(cluster).brokers[0]
    monkeypatch.setattr(interrupting, "HERE", interrupting.HERE + "wire" + os.sep)  # interrupt only there
    with (
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as writer,
        WireClient(listener.bootstrap_servers) as reader,
    ):
        monkeypatch.setattr(listener, "schedule_turns", lambda broker: None)  # only this thread runs turns

        def ask(offset: int) -> None:
            reader.send("Fetch", 12, **fetch_fields("orders", offset, max_wait_ms=600_000))
            until(lambda: [at for _, at in listener.waiting_fetches()] == [{("orders", 0): offset}])
            writer.send("Produce", 9, **produce_fields("orders", batch(b"one")))
            until(lambda: broker.inbox)

        ask(0)
        places = interrupting.count_places(broker.advance)
        assert writer.receive() and reader.receive()
        for offset in range(1, places + 1):
            ask(offset)
            place = interrupting.interrupted_at(offset, broker.advance, kind, must_raise=True)
            written = writer.receive()["responses"][0]["partition_responses"][0]
            assert (written["error_code"], written["base_offset"]) == (0, offset), place
            assert reader.receive()["responses"][0]["partitions"][0]["records"], place
