"""Opening a directory for a command. Reads and failed commands leave nothing on disk."""

import argparse
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.cli.failures import CommandError
from streamlog.cli.opening import partitions_of, reading, require_directory, topic_of, writing


def arguments(path: Path) -> argparse.Namespace:
    return argparse.Namespace(dir=str(path))


def test_reading_creates_nothing(tmp_path: Path) -> None:
    for location in (tmp_path / "nowhere", tmp_path):
        with pytest.raises(CommandError), reading(arguments(location)):
            pass
        with pytest.raises(CommandError), writing(arguments(location)):
            pass
    assert list(tmp_path.iterdir()) == []


def test_reading_does_not_lock(tmp_path: Path) -> None:
    with writing(arguments(tmp_path / "store"), create=True) as cluster:
        cluster.create_topic("a", partitions=2)
    with reading(arguments(tmp_path / "store")) as reader:
        assert reader.topics == ["a"]
        assert reader.owner is None
        with pytest.raises(streamlog.errors.ReadOnlyError):
            reader.create_topic("b")


def test_topics_and_partitions(tmp_path: Path) -> None:
    with writing(arguments(tmp_path), create=True) as cluster:
        with pytest.raises(CommandError, match="no topics yet"):
            topic_of(cluster, "x", "dir")
        topic = cluster.create_topic("orders", partitions=3)
        assert topic_of(cluster, "orders", "dir") == topic
        with pytest.raises(CommandError, match="did you mean 'orders'"):
            topic_of(cluster, "ordres", "dir")
        assert partitions_of(topic, None) == partitions_of(topic, []) == [0, 1, 2]
        assert partitions_of(topic, [2, 0, 2]) == [0, 2]
        with pytest.raises(CommandError, match="no partition 3"):
            partitions_of(topic, [3])


def test_memory_path_is_rejected() -> None:
    with pytest.raises(CommandError, match="within one process"):
        require_directory(":memory:")


def test_kafka_url_is_rejected_as_a_directory(cli: Any) -> None:
    for command in (("serve",), ("quotas", "list"), ("verify",)):
        cli(*command, "--dir", "kafka://127.0.0.1:0").failed(2, "--dir must be a directory, not kafka://")


@pytest.mark.parametrize(
    ("command", "stdin"),
    [
        (("topics", "create", "no!name"), b""),
        (("topics", "create", "a", "--config", "retention.mss=1"), b""),
        (("topics", "create", "a", "--config", "retention.ms=soon"), b""),
        (("produce", "a", "--create", "--format", "json"), b"no json\n"),
        (("produce", "a", "--create", "--partition", "1"), b"one\n"),
        (("perf", "produce", "--record-size", "2000000", "--records", "1"), b""),
        (("serve", "--certificate", "/nowhere", "--port", "0"), b""),
    ],
)
def test_a_command_that_fails_leaves_no_directory(
    cli: Any, tmp_path: Path, command: Any, stdin: bytes
) -> None:
    """A leftover directory would be fixed at one broker and reject a retry with --brokers 3."""
    (tmp_path / "empty").mkdir()
    for location in ("new", "a/new", "empty"):
        done = cli(*command, "--dir", str(tmp_path / location), stdin=stdin)
        assert done.code in (1, 2), done
    assert [path.name for path in tmp_path.rglob("*")] == ["empty"]
    assert cli("topics", "create", "a", "--brokers", "3", "--dir", str(tmp_path / "empty")).code == 0


def test_failed_command_keeps_existing_data(cli: Any, store: str) -> None:
    bad = ("produce", "a", "--create", "--format", "json")
    cli("topics", "create", "b", "no!name").failed(1, "no!name")
    cli(*bad, stdin=b"no json\n").failed(1, "Nothing was written")
    assert cli("topics", "list", "--json").json[0]["topic"] == "b", "and no topic a"
    cli(*bad, stdin=b'{"value":"1"}\nno json\n').failed(1, "Wrote 1 record before this point")
    cli(*bad, stdin=b"no json\n").failed(1, "Nothing was written")
    cli("topics", "delete", "b")
    assert cli("consume", "a").out == b"1\n"
    cli("topics", "delete", "a")
    cli("topics", "create", "no!name").failed(1, "no!name")
    assert Path(store).exists(), "it was there before the command"
