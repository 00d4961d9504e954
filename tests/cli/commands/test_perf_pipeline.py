"""Tests for `streamlog perf pipeline` and `streamlog perf compare`."""

import json
import sys
from pathlib import Path

import pytest

PROGRAM = """
from streamlog import Streams

def order(number):
    return {"n": number}

def handle(record):
    record.value["n"]

app = Streams(":memory:", "shop")
app.stream("orders", value="json").map(lambda order: order["n"]).to("out")
app.run()
"""
QUICK = ("perf", "pipeline", "--backlog", "10", "--warmup", "2", "--repeats", "2")


@pytest.fixture(autouse=True)
def program(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("timed.py").write_text(PROGRAM)
    Path("orders.csv").write_text("n,item\n1,tea\n2,cake\n")


def test_saved_results_are_compared(cli):
    result = cli(*QUICK, "timed.py", "--from-file", "orders.csv", "--save", "a.json", "--html", "a.html")
    assert result.code == 0, result
    for text in (result.text, Path("a.html").read_text(encoding="utf-8")):
        assert "map(lambda at timed.py:11)" in text
    saved = json.loads(Path("a.json").read_text())
    for name, rate in (("a.json", 120), ("b.json", 100)):
        trials = [{**trial, "achieved_rate": rate} for trial in saved["trials"]]
        Path(name).write_text(json.dumps({**saved, "trials": trials}), encoding="utf-8-sig")
    slower = cli("perf", "compare", "a.json", "b.json")
    assert slower.code == 1 and "+20.0%" in slower.text
    assert cli("perf", "compare", "a.json", "b.json", "--tolerance", "0.3").code == 0
    cli("perf", "compare", "orders.csv", "a.json").failed(1, "not a saved pipeline benchmark")
    Path("b.json").write_text(json.dumps(saved), encoding="utf-16")
    cli("perf", "compare", "a.json", "b.json").failed(1, "save it as UTF-8")


@pytest.mark.parametrize("source", [("--from-function", "timed.py:order"), ("--from-topic", "orders")])
def test_handler_gets_its_options(cli, source):
    cli("produce", "orders", "orders.csv", "--format", "csv", "--create", "--partitions", "2")
    result = cli(*QUICK, "timed.py:handle", *source, "--option", "value_deserializer=json", "--json")
    assert [trial["steps"][0]["records_in"] for trial in result.json["trials"]] == [12, 12]


def test_mistakes_are_explained(cli):
    def run(*words):
        return cli(*QUICK, "--from-file", "orders.csv", *words)

    run("timed.py:nothing").failed(1, "does not define 'nothing'")
    run("timed.py:handle").failed(1, "the handler failed: TypeError")
    run("timed.py", "--save", "missing/a.json").failed(2, "existing directory")
    run("--exec", "./missing", "--topic", "in").failed(1, "cannot start './missing'")


def test_acks_applies_to_a_handlers_output(cli):
    handler = ("timed.py:handle", "--option", "value_deserializer=json", "--option", "exactly_once=false")
    result = cli(
        *QUICK, *handler, "--from-file", "orders.csv", "--output", "out", "--brokers", "3", "--acks", "1"
    )
    assert "3 replicas, acks=1" in result.text
    assert "acks=1 applies to the input and the output" in result.text
