"""Copying a position to another connector name."""

from streamlog import Record, connectors
from streamlog.connectors.running.positions import (
    keep_paused,
    move_position,
    paused_connectors,
    stored_positions,
)


def numbers(position):
    for number in range(position["number"] if position else 0, 3):
        yield [Record(value=b"%d" % number)], {"number": number + 1}


def test_connector_resumes_from_a_copied_position(cluster) -> None:
    written: list[bytes] = []

    def write(records: list[Record]) -> None:
        written.extend(record.value for record in records)

    def run(name: str) -> int:
        with connectors.Worker(cluster) as worker:
            worker.source(f"{name}-in", numbers, to="numbers")
            worker.sink(f"{name}-out", write, "numbers")
            worker.run(stop_at_end=True)
            return sum(status.records for status in worker.status())

    assert run("old") == 6
    for end in ("in", "out"):
        move_position(cluster, f"old-{end}", f"new-{end}")
    assert stored_positions(cluster) == {("new-in", "numbers"): {"number": 3}}
    assert "connect-old-out" not in cluster.groups
    assert run("new") == 0 and written == [b"0", b"1", b"2"]
    keep_paused(cluster, "old-in", True)
    move_position(cluster, "old-in", "other")
    assert paused_connectors(cluster) == {"other"}
