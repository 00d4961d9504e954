"""`streamlog demo cluster`: its output, its final check, and that the check can fail."""

import signal
import subprocess
import threading
from collections.abc import Callable
from typing import Any

import pytest

import streamlog
from streamlog.cli.arguments import with_joined_names
from streamlog.cli.demo import cluster_demo
from streamlog.cli.demo.cluster_demo import verify
from streamlog.cli.demo.log_demo import out_of_order

# -- End to end ----------------------------------------------------------------------------------------------


@pytest.mark.integration
def test_json_output(run_process: Any, store: str) -> None:
    done = run_process("demo", "cluster", "--fast", "--json", "--dir", store)
    assert done.code == 0, done
    facts = done.json
    assert facts["holds"] is True and facts["contradictions"] == [] and facts["lag"] == 0
    assert facts["acked"] == facts["found"] == facts["delivered"] > 500
    assert facts["stored"] == facts["acked"] + facts["written_again"], (
        "the log holds exactly the acknowledged records and their duplicates"
    )
    assert (facts["in_order"], facts["keys"], facts["alike"], facts["replicas"]) == (24, 24, 18, 18)
    first_words = [event["text"].split()[0] for event in facts["events"]]
    assert first_words.count("CRASH.") == first_words.count("CUT.") == first_words.count("PAUSE.") == 1
    assert sum("longest_gap_ms" in event for event in facts["events"]) == 4
    [topic] = run_process("topics", "describe", "orders", "--json", "--dir", store).json
    assert topic["partitions"][0]["replicas"] == [3, 1, 2] and topic["under_replicated_partitions"] == []
    assert sum(p["leader_epoch"] for p in topic["partitions"]) >= 6, "leaders did change"
    assert sum(p["log_end_offset"] for p in topic["partitions"]) == facts["stored"]
    assert run_process("verify", "--dir", store).code == 0
    run_process("demo", "cluster", "--dir", store).failed(1, "not empty")


@pytest.mark.integration
def test_interrupt_exits_and_releases_the_directory(
    process: Callable[..., subprocess.Popen[bytes]], store: str
) -> None:
    started = process("demo", "cluster", "--fast", "--dir", store)
    assert started.stdout is not None
    lines = []
    while not (lines and lines[-1].startswith(b"CUT")):
        lines.append(started.stdout.readline())
        assert lines[-1], started.communicate()
    started.send_signal(signal.SIGINT)  # during the network partition, while producers wait for replication
    _, err = started.communicate(timeout=60)
    assert (started.returncode, err) == (130, b"streamlog: interrupted\n")
    text = b"".join(lines).decode()
    assert text.startswith(
        "3 brokers run in this process. Topic 'orders' has 6 partitions, replication factor 3"
    )
    assert "CRASH. Broker 0, the leader of 2 partitions" in text and "Preferred leaders are elected" in text
    assert "in sync: 3/3 3/3 3/3 3/3 3/3 3/3" in text and "without an acknowledgement" in text
    with streamlog.open(store) as cluster:  # the lock was released
        assert len(cluster.brokers) == 3


@pytest.mark.integration
@pytest.mark.long
def test_demo_at_normal_speed(run_process: Any, store: str) -> None:
    done = run_process("demo", "cluster", "--dir", store, timeout=90)
    assert done.code == 0 and "PASSED in " in done.text


def test_timeout_is_reported_and_threads_stop(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_demo, "WAIT_MS", -1)
    before = set(threading.enumerate())
    cli("demo", "cluster", "--fast", bare=True).failed(4, "timed out after")
    assert set(threading.enumerate()) <= before, "its threads have ended"


def test_producer_error_ends_the_demo(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_demo.Demo, "_produce", lambda self, number: 1 / 0)
    cli("demo", "cluster", "--fast", bare=True).failed(1, "division by zero")


@pytest.mark.parametrize(
    ("words", "joined"),
    [
        (["demo", "cluster", "--fast"], ["demo cluster", "--fast"]),
        (["--json", "--dir", "demo", "demo", "cluster"], ["--json", "--dir", "demo", "demo cluster"]),
        (["-d", "x", "demo", "cluster"], ["-d", "x", "demo cluster"]),
        (["--dir=x", "demo", "cluster"], ["--dir=x", "demo cluster"]),
        (["produce", "demo", "cluster"], ["produce", "demo", "cluster"]),
        (["demo", "./cluster"], ["demo", "./cluster"]),
        (["demo", "--fast", "cluster"], ["demo", "--fast", "cluster"]),
        (["demo"], ["demo"]),
        (["--help"], ["--help"]),
        ([], []),
    ],
)
def test_demo_cluster_is_parsed_as_one_command(words: list[str], joined: list[str]) -> None:
    assert with_joined_names(words) == joined


def test_help(cli: Any) -> None:
    assert "acks=all" in cli("demo", "cluster", "--help", bare=True).text
    assert "demo cluster" in cli("--help", bare=True).text


# -- The final check -----------------------------------------------------------------------------------------

ACKED = [((n % 2, n // 2), (b"k%d" % (n % 2), n)) for n in range(20)]


def sums() -> dict[int, dict[int, str]]:
    return {0: {0: "a", 1: "a", 2: "a"}, 1: {0: "b", 1: "b", 2: "b"}}


def test_verification_passes() -> None:
    again = [((partition, offset + 10), record) for (partition, offset), record in ACKED[:4]]
    result = verify(ACKED, ACKED + again, ACKED + again, 0, sums())
    assert result["holds"], result
    assert (result["acked"], result["found"], result["stored"], result["delivered"]) == (20, 20, 24, 20)
    assert (result["written_again"], result["keys"], result["in_order"]) == (4, 2, 2)
    assert (result["replicas"], result["alike"]) == (6, 6)


@pytest.mark.parametrize(
    ("change", "word"),
    [
        (
            lambda log, got, sums: log.pop(),
            "not found at the acknowledged offset: 1 record, such as record 19 of k1",
        ),
        (
            lambda log, got, sums: log.__setitem__(5, (log[5][0], (b"k1", 6))),
            "such as record 5 of k1 at orders-1@2",
        ),
        (lambda log, got, sums: got.pop(), "never delivered to 'billing': 1 acknowledged record"),
        (lambda log, got, sums: got.insert(0, got.pop(8)), "records of k0 are out of order"),
        (lambda log, got, sums: log.insert(0, log.pop(8)), "records of k0 are out of order"),
        (lambda log, got, sums: sums[1].__setitem__(2, "c"), "the replicas of orders-1 differ"),
        (lambda log, got, sums: sums[0].pop(2), "orders-0 has 2 replicas"),
    ],
)
def test_verification_can_fail(change: Callable[..., Any], word: str) -> None:
    log, got, checksums = [*ACKED], [*ACKED], sums()
    change(log, got, checksums)
    result = verify(ACKED, log, got, 0, checksums)
    assert not result["holds"] and any(word in text for text in result["contradictions"]), result
    assert not verify(ACKED, ACKED, ACKED, 1, sums())["holds"], "lag fails the check"


@pytest.mark.parametrize(
    ("numbers_of_a_key", "holds"),
    [([1, 2, 3], True), ([1, 2, 1, 2, 3], True), ([2, 1], False), ([1, 3, 3, 2], False), ([], True)],
)
def test_order_check_allows_redelivery_but_not_reordering(numbers_of_a_key: list[int], holds: bool) -> None:
    assert (out_of_order([(b"k", n) for n in numbers_of_a_key]) == set()) is holds
