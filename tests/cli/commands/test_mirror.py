"""`streamlog mirror`."""

import signal
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import TopicPartition


@pytest.fixture
def source(store: str) -> str:
    with streamlog.open(store) as cluster:
        cluster.create_topic("logs", partitions=2, config={"message.timestamp.type": "LogAppendTime"})
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send_many("orders", [(b"k", b"a"), (b"k", b"b")])
        cluster.consumer_group("g", ["orders"]).reset_offsets({TopicPartition("orders", 0): 1})
    return store


def test_mirror_between_directories(cli: Any, source: str, tmp_path: Path) -> None:
    copy = str(tmp_path / "copy")
    planned = cli("mirror", source, copy, "--dry-run", bare=True)
    assert planned.text.splitlines()[-1].split() == ["orders", "1", "yes", "2", "1"]
    assert "logs is copied without message.timestamp.type" in planned.err
    assert not Path(copy).exists()
    cli("mirror", source, copy, "--topics", "none", bare=True).failed(2, "no match in the source")
    assert not Path(copy).exists()
    done = cli("mirror", source, copy, "--topics", "ord*", "--json", bare=True).json
    assert (done["records"], [topic["name"] for topic in done["topics"]]) == (2, ["orders"])
    assert done["groups"] == {"g": [{"topic": "orders", "partition": 0, "offset": 1}]}
    assert cli("consume", "orders", "--group", "g", "--dir", copy).out == b"b\n"
    again = cli("mirror", source, copy, bare=True)
    assert again.text == f"copied 0 records from 2 topics to {copy}\n"
    cli("topics", "alter", "orders", "--partitions", "3", "--dir", source)
    planned = cli("mirror", source, copy, "--dry-run", bare=True)
    assert "orders grows by 2 partitions in the target" in planned.err


def test_mirror_follows_to_kafka_until_a_signal(source: str, process: Any, tmp_path: Path) -> None:
    pytest.importorskip("confluent_kafka")
    options = tmp_path / "options"
    options.write_text("# of the connection\n\nclient.id=mirror\n")
    with streamlog.open(":memory:") as target, target.listen() as listener:
        url = f"kafka://{listener.bootstrap_servers}"
        here = ("--dir", "./streamlog-data")  # pass the default, or `process` would add another directory
        target.create_topic("orders")
        started = process(
            "mirror", source, url, "--follow", "--no-groups", "--target-config", str(options), *here
        )
        with target.consumer(isolation_level="read_committed") as consumer:
            consumer.assign(("orders", 0))
            records = [record.value for _, record in zip(range(2), consumer, strict=False)]
        started.send_signal(signal.SIGINT)
        out, err = started.communicate(timeout=60)
        assert started.returncode == 130 and records == [b"a", b"b"], err
        assert b"copied 2 records from 2 topics" in out and target.groups == []


def test_errors(cli: Any, source: str, tmp_path: Path) -> None:
    copy, options = str(tmp_path / "copy"), tmp_path / "options"
    options.write_text("sasl.username alice\n")
    cli("mirror", source, bare=True).failed(2, "TARGET")
    cli("mirror", source, copy).failed(2, "does not accept --dir")
    cli("mirror", str(tmp_path / "no"), copy, bare=True).failed(
        1, "does not exist; create it with", "choose another with SOURCE"
    )
    cli("mirror", source, ":memory:", bare=True).failed(1, "specify a directory")
    cli("mirror", source, copy, "--dry-run", "--follow", bare=True).failed(2, "--dry-run")
    cli("mirror", source, copy, "--groups", "g", "--no-groups", bare=True).failed(2, "--no-groups")
    cli("mirror", source, copy, "--target-config", str(options), bare=True).failed(2, "is a directory")
    cli("mirror", source, "kafka://x:1", "--target-config", str(options), bare=True).failed(
        2, "line 1", "NAME=VALUE"
    )
    assert not Path(copy).exists()
    cli("mirror", source, copy, "--topics", "order", bare=True).failed(2, "available topics: logs, orders")
    cli("topics", "create", "orders", "--partitions", "3", "--dir", copy)
    cli("mirror", source, copy, bare=True).failed(1, "1 partitions in the source and 3 in the target")
    with streamlog.open(copy):
        pass


def test_source_restored_from_a_backup_is_rejected(cli: Any, source: str, tmp_path: Path) -> None:
    copy, backup = str(tmp_path / "copy"), str(tmp_path / "backup")
    cli("backup", backup, "--dir", source)
    for directory, values in ((source, (b"c", b"d")), (backup, (b"x", b"y", b"z"))):
        with streamlog.open(directory) as cluster, cluster.producer() as producer:
            producer.send_many("orders", [(b"k", value) for value in values])
    cli("mirror", source, copy, bare=True)
    for more in (["--dry-run"], []):
        cli("mirror", backup, copy, *more, bare=True).failed(
            1, "restored from a backup", "delete these topics from the target: orders"
        )


def test_sink_resumes_after_its_file_and_its_topic_have_moved(cli: Any, source: str, tmp_path: Path) -> None:
    old, new, copy = tmp_path / "old", tmp_path / "new", str(tmp_path / "copy")
    old.mkdir()
    cli("connect", "orders", str(old / "out.txt"), "--dir", source)
    assert "moves with the topics:\n  sink " in cli("mirror", source, copy, bare=True).err
    old.rename(new)
    assert cli("connect", "orders", str(new / "out.txt"), "--dir", copy).text.startswith("copied 0 records")


def test_plan_shows_the_replication_factor_that_the_option_sets(cli, source, tmp_path):
    copy = str(tmp_path / "copy")
    streamlog.open(copy, brokers=3, sync="off").close()
    command = "mirror", source, copy, "--topics", "orders", "--replication-factor", "2"
    assert cli(*command, "--dry-run", bare=True).text.split()[-1] == "2"
    assert cli(*command, "--json", bare=True).json["topics"][0]["replication_factor"] == 2
