"""Commands on a `kafka://` URL, here that of a listener."""

import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import streamlog
from tests.cli.url_scenarios import SCENARIOS

pytest.importorskip("confluent_kafka", reason="requires the 'kafka' extra")

PROGRAM = """
import streamlog
app = streamlog.Streams(streamlog.connect({location!r}), "shop")
app.stream("lines", value="str").group_by(str.lower).count("words")
"""


@pytest.fixture
def url() -> Iterator[str]:
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        yield f"kafka://{listener.bootstrap_servers}"


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_commands_work_on_a_url(cli, url, scenario, tmp_path) -> None:
    scenario(partial(cli, "--dir", url), "orders", tmp_path)


def test_topics_are_listed_and_described_while_a_partition_has_no_leader(cli) -> None:
    with streamlog.open(":memory:", brokers=2) as cluster, cluster.listen() as listener:
        topic = cluster.create_topic("orders", partitions=2, replication_factor=1)
        topic.write(b"x", partition=0)
        cluster.brokers[topic[1].leader].stop()
        run = partial(cli, "--dir", f"kafka://{listener.endpoints[topic[0].leader].address}", "topics")
        assert [(one["topic"], one["records"]) for one in run("list", "--json").json] == [("orders", None)]
        partitions = run("describe", "--json").json[0]["partitions"]
        assert [(one["high_watermark"], one["records"]) for one in partitions] == [(1, 1), (None, None)]
        assert (run("list").code, run("describe").code) == (0, 0)


def test_streams_commands_work_on_a_url(cli, url, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    run, program = partial(cli, "--dir", url), tmp_path / "on-kafka.py"
    program.write_text(PROGRAM.format(location=url))
    run("produce", "lines", "--create", stdin=b"a\nA\n")
    assert run("streams", "run", str(program), "--stop-at-end").code == 0
    assert [(one["application"], one["stores"]) for one in run("streams", "--json").json] == [
        ("shop", ["words"])
    ]
    assert run("streams", "reset", str(program)).code == 0
    assert run("streams", "list", "--json").json == []
    program.write_text(PROGRAM.format(location=":memory:"))
    run("streams", "describe", str(program)).failed(2, "--dir cannot change that")


def test_connection_options_are_read_from_a_file(cli, tmp_path: Path) -> None:
    config = tmp_path / "client.properties"
    lines = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=alice\nsasl.password={}\n"
    with streamlog.open(":memory:") as cluster, cluster.listen(users={"alice": "secret"}) as listener:
        options = ("--kafka-config", str(config), "--dir", f"kafka://{listener.bootstrap_servers}")
        config.write_text(lines.format("secret"))
        assert cli("produce", "t", "--create", *options, stdin=b"1\n").code == 0
        assert cli("consume", "t", *options).out == b"1\n"
        assert cli("streams", *options, "list").code == 0
        config.write_text(lines.format("wrong"))
        cli("topics", "list", *options).failed(1, "uthentication")
    cli("topics", "list", "--kafka-config", str(config)).failed(2, "applies only to Kafka clusters")
    cli("topics", "list", "--dir", "http://127.0.0.1:0").failed(2, "a directory or kafka://HOST:PORT")
