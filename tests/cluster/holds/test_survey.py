"""Commands, the console and the mirror name the readers that hold a table."""

import json
import re

import pytest

import streamlog
from streamlog.cli import main
from streamlog.client.declarations.holds import describe_holds
from tests.cluster.holds.tables import lookup, queue
from tests.support.backend_kinds import cluster_of_kind
from tests.support.sharing import open_guest


@pytest.mark.parametrize("read", [lookup, queue])
def test_owner_guest_and_reader_find_the_same_holds(prices, read):
    read(prices)
    prices.change()
    prices.wait()
    expected = describe_holds(prices.cluster, ["prices", "orders"])
    assert list(expected) == ["prices"]
    prices.reopen(shared=True)
    with open_guest(prices.path) as guest:
        assert describe_holds(guest, guest.topics) == expected
    prices.cluster.close()
    with streamlog.open(prices.path, mode="r") as reader:
        assert describe_holds(reader, reader.topics) == expected


def test_commands_name_the_reader(prices, capsys):
    def run(*arguments):
        assert main(["topics", *arguments, "prices", "--dir", str(prices.path)]) == 0
        return capsys.readouterr()

    lookup(prices)
    prices.change()
    prices.cluster.close()
    text = "held by application reader (unread tombstones and versions): behind"
    assert text in run("describe").out
    assert text in run("compact").err
    assert json.loads(run("describe", "--json").out)[0]["held_by"][0]["group"] == "reader"


def test_console_names_the_reader(prices):
    pytest.importorskip("flask")
    from tests.ui.consoles import client_of

    lookup(prices)
    with client_of(prices.cluster) as client:
        assert "application reader (unread tombstones and versions): up to date" in client.page(
            "/topics/prices/readers"
        )
        assert "Compaction waits" not in client.page("/topics/orders/readers")


def test_mirror_names_the_options_that_replace_a_hold(prices, tmp_path):
    lookup(prices)
    with cluster_of_kind("kafka", tmp_path / "target") as target:
        [note] = streamlog.mirror(prices.cluster, target, dry_run=True).left_behind
        options = re.findall(r"[a-z.]+\.ms", note)
        assert options == ["delete.retention.ms", "min.compaction.lag.ms"]
        prices.table.alter_config(dict.fromkeys(options, "7d"))
        assert not streamlog.mirror(prices.cluster, target, dry_run=True).left_behind
    prices.cluster.consumer_group("reader").delete()
    prices.change()
    prices.wait("6d")
    assert prices.kept == {"tombstones", "versions"}
