"""The console's page of job queues."""

from __future__ import annotations

import streamlog
from tests.busy_queue import COUNTS, busy_queue
from tests.ui.consoles import MARKUP, client_of


def test_queues_and_their_dead_letter_topics_appear() -> None:
    with streamlog.open(":memory:", sync="off") as cluster, busy_queue(cluster, MARKUP):
        cluster.share_group("printers", "emails", dead_letters="unprinted")
        with client_of(cluster) as console:
            assert COUNTS.items() <= console.json("/queues")["queues"][0].items()
            assert "<img" not in console.page("/queues", "/letters?topic=emails.dead")
            assert console.json("/letters")["topics"] == {"emails.dead": 2, "unprinted": 0}
            [found] = console.json("/jump?q=printers")["results"]
            assert [queue["waiting"] for queue in console.json(found["url"])["queues"]] == [12]
