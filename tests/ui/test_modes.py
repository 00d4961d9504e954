"""Every view on every kind of cluster, and the promise that browsing changes nothing."""

import subprocess
import sys
from pathlib import Path

import pytest

import streamlog
from tests.support.waiting import until
from tests.ui.consoles import MODES, VIEWS, client_of, opened


def stored(path: Path) -> object:
    with streamlog.open(path, mode="r") as cluster:
        ends = {name: [one.high_watermark for one in cluster.topic(name)] for name in cluster.topics}
        return ends, {name: cluster.consumer_group(name).offsets() for name in cluster.groups}


@pytest.mark.parametrize("mode", MODES)
def test_every_view_works_and_changes_nothing(shop: Path, mode: str) -> None:
    before = stored(shop)
    with opened(mode, shop) as (cluster, location), client_of(cluster, location) as client:
        for url, text in VIEWS.items():
            client.page(url, text)
            assert client.json(url)
        until(lambda: {probe.problem for probe in client.site.sampler.probes} == {None}, seconds=60)
        seen = []

        def has_lag() -> bool:  # a sample omits a group that does not respond within a short timeout
            seen.append(client.json("/topics?q=orders&sort=records")["topics"][0])
            return "billing" in seen[-1]["lag"]

        until(has_lag)
        orders = seen[-1]
        assert (orders["name"], orders["records"], orders["lag"]["billing"]) == ("orders", 30, 0)
        assert (orders["size_bytes"] is None) == (mode == "kafka")
        knows_brokers = mode in ("owner", "shared")
        assert (client.json("/brokers")["events_unknown_because"] is None) == knows_brokers
        assert bool(client.json("/metrics")["metrics"]) == knows_brokers
        produce_time = client.json("/")["produce_time"]
        assert produce_time["p99_ms"] is None and produce_time["unknown_because"]
    assert stored(shop) == before


def test_every_view_of_an_empty_cluster_works(cluster: streamlog.Cluster) -> None:
    with client_of(cluster) as client:
        for url in VIEWS:
            if url.count("/") == 1 and "?" not in url:
                assert "<nav" in client.page(url) and client.json(url)
    assert cluster.topics == [] and cluster.groups == []


def test_idle_directory_is_owned_only_during_a_change(shop: Path) -> None:
    with (
        opened("idle", shop) as (cluster, location),
        client_of(cluster, location, allow_changes=True) as client,
    ):
        client.post("/topics/payments/produce", value="hello")
        client.post("/connectors/control", name="archive", verb="pause")
        assert cluster.owner is None
        program = "import streamlog, sys; streamlog.open(sys.argv[1]).create_topic('later')"
        subprocess.run([sys.executable, "-c", program, location], check=True)
        client.sample()
        assert [one["name"] for one in client.json("/topics?q=later")["topics"]] == ["later"]
        assert client.json("/topics/payments/messages")["records"][0]["value"] == "hello"
        assert client.json("/connectors")["connectors"][0]["state"] == "PAUSED"


@pytest.mark.parametrize("is_shared", [False, True])
def test_change_next_to_another_process(shop: Path, is_shared: bool) -> None:
    program = f"import streamlog, sys; c = streamlog.open(sys.argv[1], shared={is_shared}); print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program, shop], stdin=-1, stdout=-1) as owner:
        owner.stdout.readline()
        with (
            opened("idle", shop) as (cluster, location),
            client_of(cluster, location, allow_changes=True) as client,
        ):
            assert f"Open in process {owner.pid}" in client.page("/")
            response = client.post("/topics/create", 303 if is_shared else 503, name="new")
            assert ("new" in cluster.topics) == is_shared
            assert is_shared or str(owner.pid) in response.text
            client.sample()
            assert bool(client.json("/brokers")["events"]) == is_shared
        owner.communicate(b"\n")
