"""`streamlog streams`: running a program's applications in one process or in several workers."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import streamlog
from streamlog.cli.commands.streams_reports import combined_reports, saving_measurements
from streamlog.cli.terminal import Terminal
from tests.cli.conftest import ENVIRONMENT
from tests.support.waiting import until

PROGRAM = """
import streamlog

cluster = streamlog.open("data", sync="off")
cluster.create_topic("lines", partitions=3, exist_ok=True)
app = streamlog.Streams(cluster, "shop")
app.stream("lines", value="str").flat_map(str.split).group_by(lambda word: word).count("words").to("counts")
app.run()
print("unreachable: the import stops at run()")
"""


@pytest.fixture
def program(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("app.py").write_text(PROGRAM)
    yield "app.py"
    sys.modules.pop("app", None)


def send(cluster, numbers):
    with cluster.producer() as producer:
        producer.send_many("lines", [(None, b"all w%d" % (number % 7)) for number in numbers])


def counted(cluster):
    if "counts" not in cluster.topics:
        return {}
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign([("counts", number) for number in range(len(cluster.topic("counts")))])
        reader.seek_to_beginning()
        return {record.key.decode(): int(record.value) for record in reader}


def test_failed_application_is_listed_with_its_error_until_it_is_deleted(cli, program):
    Path(program).write_text(PROGRAM.replace("str.split", "lambda line: 1 / 0"))
    with streamlog.open("data") as cluster:
        cluster.create_topic("lines", partitions=3).write(b"text", key=b"a")
    assert cli("streams", "run", program, "--stop-at-end").code == 1
    (found,) = cli("streams", "--json", "--dir", "data").json
    assert found["state"] == "failed" and found["error"].startswith("record 0 of lines-")
    assert "ZeroDivisionError" in cli("streams", "list", "--dir", "data").text
    assert cli("streams", "delete", "shop", "--dir", "data").code == 0
    assert cli("streams", "--json", "--dir", "data").json == []


def test_program_can_be_run_listed_described_and_reset(cli, program):
    assert cli("streams", "describe", program, "--svg", "graph.svg").text.startswith(
        "application 'shop', exactly once\n"
    )
    assert Path("graph.svg").read_text().startswith("<svg")
    with streamlog.open("data") as cluster:
        send(cluster, range(70))
    assert cli("streams", "run", program, "--stop-at-end") == (0, b"", "")
    (found,) = cli("streams", "--json", "--dir", "data").json
    assert found == {"application": "shop", "state": "ended", "processes": 0, "lag": 0, "stores": ["words"]}
    assert b"shop" in cli("streams", "list", "--dir", "data").out
    with streamlog.open("data", mode="r") as cluster:
        assert counted(cluster)["all"] == 70
    assert cli("streams", "reset", program).code == 0
    assert cli("streams", "--json", "--dir", "data").json == []


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (None, "no such file: app.py"),
        ("x = 1", "has no Streams object at its top level"),
        (
            "import streamlog\nwith streamlog.open('data') as cluster:\n    app = streamlog.Streams(cluster, 'shop')",
            "is closed at the end of app.py",
        ),
        (
            "import streamlog\napp = streamlog.Streams('data', 'shop')\napp.stream('inn').to('out')",
            "reads topic 'inn'",
        ),
    ],
)
def test_unrunnable_program_is_reported(cli, program, text, words):
    os.remove(program)
    if text is not None:
        Path(program).write_text(text)
    cli("streams", "run", program, "--stop-at-end").failed(1, words)


@pytest.mark.storm
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_workers_share_the_work_and_are_restarted(program, signum):
    with streamlog.open("data") as cluster:
        cluster.create_topic("lines", partitions=3)
        send(cluster, range(700))
    command = [sys.executable, "-m", "streamlog", "streams", "run", program, "--workers", "2"]
    with (
        subprocess.Popen(command, env=ENVIRONMENT, stderr=subprocess.PIPE, text=True) as owner,
        ExitStack() as cleanup,
    ):
        cleanup.callback(owner.kill)  # Otherwise a failure would wait for it forever.
        with streamlog.open("data", mode="r") as cluster:
            until(lambda: counted(cluster).get("all") == 700, seconds=60)
            workers = Path(f"/proc/{owner.pid}/task/{owner.pid}/children")
            if workers.exists():  # Linux only
                until(lambda: len(workers.read_text().split()) == 2, seconds=60)
                killed = int(workers.read_text().split()[0])
                os.kill(killed, signal.SIGKILL)
                messages = [owner.stderr.readline(), owner.stderr.readline()]
                assert messages[1].endswith(f"(pid {killed}) was killed by signal 9; restarting it\n")
        owner.send_signal(signum)
        assert owner.wait(60) == 0
    with streamlog.open("data") as cluster:
        send(cluster, range(70))
    done = subprocess.run([*command, "--stop-at-end"], env=ENVIRONMENT, timeout=120, check=False)
    assert done.returncode == 0
    with streamlog.open("data", mode="r") as cluster:
        assert counted(cluster)["all"] == 770


def test_report_is_printed_as_text_or_json(cli, program):
    def run(records, *options):
        with streamlog.open("data") as cluster:
            cluster.create_topic("lines", partitions=3, exist_ok=True)
            send(cluster, range(records))
        return cli("streams", "run", program, "--stop-at-end", "--report", *options)

    text = run(70).text
    assert text.startswith("shop: 70 records in ") and "flat_map(split)" in text
    (report,) = run(7, "--json").json
    assert (report["records"], report["steps"][1]["records_out"], report["stores"][0]["entries"]) == (
        7,
        14,
        8,
    )


@pytest.mark.storm
def test_report_combines_the_workers(cli, program):
    with streamlog.open("data") as cluster:
        cluster.create_topic("lines", partitions=3)
        send(cluster, range(700))
    result = cli("streams", "run", program, "--stop-at-end", "--workers", "2", "--report", "--json")
    (report,) = result.json
    assert (report["records"], report["steps"][1]["records_out"]) == (700, 1400)
    assert "incomplete" not in result.err


def test_report_includes_failed_workers_and_warns_about_killed_ones(tmp_path, capsys):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("lines")
        app = streamlog.Streams(cluster, "shop")
        app.stream("lines").to("copy")
        for _ in range(2):
            send(cluster, range(5))
            with pytest.raises(KeyError), saving_measurements([app], str(tmp_path)):
                app.run(stop_at_end=True)
                raise KeyError
    (report,) = combined_reports(str(tmp_path), 3, Terminal())
    assert report.records == 10
    assert "incomplete: 1 of 3 worker processes" in capsys.readouterr().err


def test_plan_stops_a_deployment_until_the_change_is_accepted(cli, program):
    assert cli("streams", "describe", program).code == 0
    with streamlog.open("data") as cluster:
        send(cluster, range(7))
    assert cli("streams", "run", program, "--stop-at-end").code == 0
    assert cli("streams", "plan", program)[:2] == (0, b"application 'shop' can run\n")
    Path("edited.py").write_text(PROGRAM.replace(".flat_map(", ".filter(bool).flat_map("))
    refused = cli("streams", "plan", "edited.py")
    assert refused.code == 1 and "streamlog streams accept PROGRAM words" in refused.text
    assert cli("streams", "accept", "edited.py", "words").code == 0
    assert [plan["can_run"] for plan in cli("streams", "plan", "edited.py", "--json").json] == [True]
