"""`streamlog demo ui` runs a shop that has something for every view, and stops cleanly."""

import json
import signal
import time
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from tests.support.waiting import SECONDS_MAX

fetch = build_opener(ProxyHandler({})).open


@pytest.mark.storm
def test_shop_runs_and_stops_with_a_broker_down(process: Any) -> None:
    started = process("demo", "ui")
    url = started.stdout.readline().decode().split()[-1]

    def get(path: str) -> Any:
        with fetch(url.replace("/?", f"{path}.json?")) as response:
            return json.load(response)

    def has_everything() -> bool:
        kinds = {node["kind"] for node in get("/flow")["nodes"]}
        return len(kinds) == 7 and len(get("/letters")["groups"]) == 2

    deadline = time.monotonic() + 4 * SECONDS_MAX
    while not has_everything():
        assert time.monotonic() < deadline
        time.sleep(0.25)  # requests take CPU time from the shop
    form = f"form_token={get('/sql')['form_token']}&fault=crash&broker=1".encode()
    with fetch(Request(url.replace("/?", "/brokers/fault?"), form, {"X-Console": "form"})) as response:
        assert json.load(response)["location"].startswith("/brokers?done=")
    started.send_signal(signal.SIGINT)
    _, errors = started.communicate()
    assert started.returncode == 0 and b"Traceback" not in errors
