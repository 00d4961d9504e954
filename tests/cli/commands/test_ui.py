"""`streamlog ui` and `streamlog serve --ui`."""

import json
import re
import signal
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import pytest

import streamlog

fetch = build_opener(ProxyHandler({})).open


def address(started: Any) -> str:
    return next(
        found[0] for line in started.stdout if (found := re.search(r"http\S+token=\w+", line.decode()))
    )


def get(url: str, path: str) -> Any:
    with fetch(url.replace("/?", f"{path}?")) as response:
        return json.load(response)


def test_console_leaves_the_directory_to_programs(process: Any, store: str) -> None:
    with streamlog.open(store) as cluster:
        cluster.create_topic("orders")
    started = process("ui", "--allow-changes")
    url = address(started)
    form = f"form_token={get(url, '/sql.json')['form_token']}&value=hello".encode()
    fetch(Request(url.replace("/?", "/topics/orders/produce?"), form, {"X-Console": "form"})).close()
    with streamlog.open(store) as cluster:
        assert [record.value for record in cluster.topic("orders")[0].read()] == [b"hello"]
        assert get(url, "/topics/orders/partitions.json")["partitions"][0]["high_watermark"] == 1
    started.send_signal(signal.SIGINT)
    assert (started.wait(), started.stderr.read()) == (0, b"")


@pytest.mark.parametrize("command", [["ui"], ["serve", "--port", "0", "--ui"]], ids=["ui", "serve"])
def test_faults_run_the_brokers_in_the_command(process: Any, store: str, command: list[str]) -> None:
    streamlog.open(store).close()
    started = process(*command, "--allow-faults")
    assert [broker["state"] for broker in get(address(started), "/brokers.json")["brokers"]] == ["running"]


def test_usage_errors(cli: Any, store: str) -> None:
    cli("ui").failed(1, "does not exist")
    cli("ui", "other").failed(2, "given twice")
    cli("serve", "--allow-changes").failed(2, "add --ui")
