"""`streamlog connect`."""

import gzip
import json
import os
import re
import signal
import sqlite3
import threading
from pathlib import Path
from typing import Any

import pytest

from tests.connectors.http_server import serving
from tests.support import waiting

pytest.importorskip("sqlalchemy")


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs" / "a.log").write_bytes(b"one\ntwo\nthr")
    return tmp_path


def test_log_files_are_copied_into_a_database(cli: Any, folder: Path) -> None:
    first = cli("connect", "logs/*.log", "lines")
    assert first.text == "copied 2 records from logs/*.log to lines\n"
    assert "logs/a.log may still grow" in first.err
    assert (
        cli("connect", "lines", "sqlite:///logs.db").text
        == "copied 2 records from lines to sqlite:///logs.db\n"
    )
    with (folder / "logs" / "a.log").open("a", newline="") as file:
        file.write("ee\n")
    both = cli("connect", "logs/*.log", "lines", "sqlite:///logs.db", "--json").json
    assert [(one["from"], one["to"], one["records"], one["state"]) for one in both] == [
        ("logs/*.log", "lines", 1, "FINISHED"),
        ("lines", "sqlite:///logs.db", 1, "FINISHED"),
    ]
    rows = sqlite3.connect("logs.db").execute("SELECT file, value FROM lines")
    assert rows.fetchall() == [("logs/a.log", "one"), ("logs/a.log", "two"), ("logs/a.log", "three")]


def test_connectors_resume_under_their_legacy_short_names(cli: Any, folder: Path) -> None:
    """A connector that has already run under the short form of its name keeps its position."""
    path = re.sub(r"[/\\:]+", "-", str(folder)).strip("-")
    steps = {
        f"{path}-logs-.log-to-lines": {"from": "logs/*.log", "to": "lines"},
        "lines-to-sqlite-logs.db": {"from": "lines", "to": "sqlite:///logs.db"},
        f"lines-to-{path}-o-u.csv": {"from": "lines", "to": "./o-u.csv"},
    }
    for name, step in steps.items():
        Path("step.json").write_text(json.dumps({name: step}))
        assert cli("connect", "run", "step.json", "--json").json[0]["records"] == 2
    for step in steps.values():
        assert cli("connect", step["from"], step["to"], "--json").json[0]["records"] == 0
    (folder / "o").mkdir()
    other = cli("connect", "lines", "./o/u.csv", "--json").json[0]
    assert other["records"] == 2, "it would have had the same name, and has not run"


def test_endpoints_that_shared_a_short_name_get_separate_positions(cli: Any, folder: Path) -> None:
    """Endpoints that differ only in punctuation have the same short name."""
    (folder / "a").mkdir()
    databases = ["a-b.db", "a/b.db"]

    def add(name: str, *numbers: int) -> None:
        with sqlite3.connect(name) as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS rows (id INTEGER PRIMARY KEY)")
            connection.executemany("INSERT INTO rows VALUES (?)", [(number,) for number in numbers])

    for name in databases:
        add(name, 1, 2)
    Path("step.json").write_text(
        json.dumps({"sqlite-a-b.db-to-rows": {"from": "sqlite:///a-b.db", "to": "rows"}})
    )
    assert cli("connect", "run", "step.json", "--json").json[0]["records"] == 2
    for name in databases:
        add(name, 3)
    for name, count in zip(databases, (1, 3), strict=True):  # only the first takes over the position
        found = [cli("connect", f"sqlite:///{name}", "rows", "--append", "--json").json for _ in range(2)]
        assert [status["records"] for [status] in found] == [count, 0]


def test_json_is_copied_to_parquet(cli: Any, folder: Path) -> None:
    parquet = pytest.importorskip("pyarrow.parquet")
    Path("rows.json").write_text('[{"n": 1},\n {"n": 2}]')
    assert cli("connect", "./rows.json", "rows", "lake/", "--format", "json").code == 0
    [path] = Path("lake").glob("*.parquet")
    assert parquet.read_table(path)["n"].to_pylist() == [1, 2]


def test_csv_is_parsed_into_columns(cli: Any, folder: Path) -> None:
    Path("orders.csv").write_bytes("Menge;Ort\r\n2;Köln\r\n3;Köln\r\n".encode("utf-16"))
    assert cli("connect", "./orders.csv", "orders", "--format", "csv", "--encoding", "utf-16").code == 0
    found = cli("sql", "SELECT Ort, SUM(CAST(Menge AS INT)) AS n FROM orders GROUP BY Ort", "--json")
    assert found.json == [{"Ort": "Köln", "n": 5}]


def test_run_executes_a_config_file(cli: Any, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    steps = {
        "logs": {"from": "logs", "to": "topic:run", "complete": True},
        "csv": {"from": "topic:run", "to": "./${env:REPORT}.csv"},
    }
    Path("steps.json").write_text(json.dumps(steps))
    cli("connect", "run", "steps.json").failed(2, "${env:REPORT} cannot be resolved")
    monkeypatch.setenv("REPORT", "out")
    assert cli("connect", "run", "steps.json", "--quiet").code == 0
    assert Path("out.csv").read_text().split() == ["value", "one", "two", "thr"]
    monkeypatch.setenv("REPORT", "no/such/folder")
    monkeypatch.setattr("streamlog.cli.commands.connect.RETRY_TIMEOUT_MS", 100)
    failed = cli("connect", "run", "steps.json", "--debug")
    assert failed.code == 1 and "${env:REPORT}" in failed.err and "no/such" not in failed.err.splitlines()[-1]
    Path("steps.toml").write_text("[again]\nfrom = 'topic:run'\nto = './again.jsonl'\nmax_poll_records = 1\n")
    cli("connect", "run", "steps.toml")
    assert Path("again.jsonl").read_text() == '"one"\n"two"\n"thr"\n'
    Path("steps.json").write_text('{"logs": {"from": "logs", "to": "t", "first_lines": "x"}}')
    cli("connect", "run", "steps.json").failed(2, "no option 'first_lines'; did you mean 'first_line'?")
    Path("steps.json").write_text('{"logs": {"from": "logs"}}')
    cli("connect", "run", "steps.json").failed(2, 'logs needs from = "..." and to = "..."')


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_stops_connectors_cleanly(process: Any, folder: Path, number: int) -> None:
    (folder / "logs" / "a.log").write_bytes(b"one\ntwo\n")  # an unfinished line would be copied after a while
    running = process("connect", "logs/a.log", "lines", "./out.jsonl", "--follow", cwd=folder)
    out = folder / "out.jsonl"
    waiting.until(lambda: out.exists() and out.read_text() == '"one"\n"two"\n', seconds=30)
    running.send_signal(number)
    printed, errors = running.communicate(timeout=60)
    assert running.returncode == 128 + number
    assert printed.splitlines()[1] == b"copied 2 records from lines to ./out.jsonl"
    assert b"Traceback" not in errors


def test_second_signal_exits_without_waiting(cli: Any, process: Any, folder: Path) -> None:
    pytest.importorskip("urllib3")
    cli("connect", "logs/a.log", "lines")
    may_respond = threading.Event()
    with serving(lambda request: may_respond.wait() and (200, {}, b"")) as server:
        try:
            running = process("connect", "lines", f"webhook+{server.url}/", "--follow", cwd=folder)
            waiting.until(lambda: server.requests, seconds=30)  # otherwise the first signal would stop it
            for note in (b"waiting for new data", b"press Ctrl-C again"):
                assert any(note in line for line in running.stderr)
                running.send_signal(signal.SIGINT)
            assert running.wait(120) == 130
        finally:
            may_respond.set()
    assert b"did not stop in time" not in running.stderr.read()


def test_failed_connector_can_be_restarted_while_another_keeps_running(
    cli: Any, process: Any, folder: Path
) -> None:
    """The failure is reported immediately, and a restart succeeds once the cause is fixed."""
    (folder / "out.csv").write_text("other\n")
    running = process("connect", "logs/a.log", "lines", "./out.csv", "--follow", cwd=folder)
    stderr = b""
    while b"has failed" not in stderr:
        stderr = running.stderr.readline()
        assert stderr
    name = stderr.split(b"connect restart ")[1].split(b"`")[0].decode()
    assert b"has no column" in stderr
    (folder / "out.csv").write_text("file,value\n")
    assert cli("connect", "restart", name).text == f"{name}: RUNNING\n"
    waiting.until(lambda: b"two" in (folder / "out.csv").read_bytes(), seconds=30)
    running.send_signal(signal.SIGINT)
    assert running.wait(60) == 130


def test_invalid_arguments_are_reported(cli: Any, store: str) -> None:
    cli("connect", "lines").failed(2, "missing destination after 'lines'")
    cli("connect", "statsu").failed(2, "did you mean `streamlog connect status`?")
    cli("connect", "a", "b").failed(2, "both topics", "./NAME")
    cli("connect", "./a", "./b").failed(1, "no such file: ./a")
    cli("connect", "logs/a.log", "./b").failed(2, "both external")
    cli("connect", "logs/a.log", "lines", "--first-line", "(").failed(2, "not a valid regular expression")
    assert not os.path.exists(store)
    cli("connect", "lines", "./b").failed(1, "does not exist; create it with")
    cli("connect", "logs/a.log", "lines")
    cli("connect", "line", "./b").failed(1, "no such topic: line; available topics:", "lines")
    cli("connect", "lines", "redis://ann:geheim@127.0.0.1/x").failed(2, "ann:***@127.0.0.1")


def test_http_endpoints(cli: Any) -> None:
    pytest.importorskip("urllib3")
    cli("connect", "logs/a.log", "lines")
    with serving(lambda request: (200, {}, b'{"errors":false}')) as server:
        url = server.url.replace("//", "//ann:geheim@")
        assert cli("connect", "lines", f"{url}/logs").text.endswith(
            f"{server.url[:7]}***@{server.url[7:]}/logs\n"
        )
        assert server.requests[0].body.count(b'"_index":"logs"') == 2
        result = cli("connect", "lines", f"webhook+{server.url}/T0/geheim", "--json")
        assert server.bodies[1:] == [b'"one"', b'"two"']
        assert result.json[0]["records"] == 2 and "geheim" not in result.text + result.err
        server.answer = lambda request: (200, {}, b'["x"]')
        assert cli("connect", f"{server.url}/items", "items").text.startswith("copied 1 record from")


def test_skipped_input_sets_the_exit_code_and_the_status(cli: Any, folder: Path) -> None:
    (folder / "more").mkdir()
    (folder / "more" / "a.log.gz").write_bytes(gzip.compress(b"old\n")[:-9])
    (folder / "more" / "b.log").write_bytes(b"1\n2\n")
    result = cli("connect", "more/", "t")
    assert (result.code, result.text) == (1, "copied 2 records from more/ to t\n")
    status = cli("connect", "status").text
    item = "skipped more/a.log.gz: it is truncated"
    assert item in result.err and item in status and "1 file could not be read" in result.err
    result = cli("connect", "more/", "t", "--quiet")
    assert result.code == 1 and "a.log.gz" in result.err and "b.log" not in result.err
    (folder / "more" / "a.log.gz").unlink()
    assert cli("connect", "more/", "t").code == 0
    assert ": skipped " not in cli("connect", "status").text


def test_pattern_names_the_columns(cli: Any, folder: Path) -> None:
    Path("app.log").write_text("ann took 9 ms\nbob took 120 ms\n")
    assert cli("connect", "./app.log", "t", "--pattern", r"(?P<name>\w+) took (?P<ms>\d+)").code == 0
    assert cli("sql", "SELECT MAX(ms) AS ms FROM t", "--json").json == [{"ms": 120}]


def test_last_record_of_a_live_log_is_noted_without_a_warning(cli: Any) -> None:
    Path("logs/a.log").write_bytes(b"1 one\n2 two\n  more\n")
    os.utime("logs/a.log", (4e9, 4e9))
    command = "connect", "logs/a.log", "lines", "--first-line", r"^\d"
    live = cli(*command)
    assert live.text.startswith("copied 1 record ")
    assert "the last record of logs/a.log may still grow" in live.err
    finished = cli(*command, "--complete")
    assert finished.text.startswith("copied 1 record ") and not finished.err


def test_runs_with_id_repeat_no_item(cli: Any) -> None:
    pytest.importorskip("urllib3")
    items = [{"id": 1, "at": 5}, {"id": 2, "at": 5}]
    with serving(lambda request: (200, {}, json.dumps({"data": items}).encode())) as server:
        command = "connect", f"{server.url}/items", "items", "--items", "data", "--id", "id,at"
        assert cli(*command).text.startswith("copied 2 records")
        assert cli(*command).text.startswith("copied 0 records")
        items[0]["at"] = 6
        assert cli(*command).text.startswith("copied 1 record ")
    cli("connect", "logs/a.log", "lines", "--id", "id").failed(2, "--id needs an HTTP source")


def test_the_manuals_http_configuration(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("urllib3")
    page = (Path(__file__).parents[3] / "docs" / "sources-and-sinks.md").read_text(encoding="utf-8")
    [settings] = re.findall(r"```toml\n(\[releases\].*?)```", page, re.DOTALL)
    monkeypatch.setenv("API_TOKEN", "abc")
    with serving(lambda request: (200, {}, b'{"data": {"releases": [{"id": 1}]}}')) as server:
        Path("api.toml").write_text(settings.replace("https://api.example.org", server.url))
        assert cli("connect", "run", "api.toml").text.startswith("copied 1 record ")
    assert server.requests[0].headers["authorization"] == "Bearer abc"


@pytest.mark.parametrize("is_configured", [False, True])
def test_lines_are_dated_and_labeled(cli: Any, is_configured: bool) -> None:
    Path("logs/a.log").write_text("2020-01-05T10:00:00Z INFO up\n")
    Path("a.toml").write_text(
        '[a]\nfrom = "logs/a.log"\nto = "lines"\nline_time = true\nrecord_headers = { service = "a=b" }\n'
    )
    flags = "logs/a.log", "lines", "--line-time", "--header", "service=a=b"
    result = cli("connect", *(("run", "a.toml") if is_configured else flags))
    assert result.code == 0
    [record] = cli("consume", "lines", "--format", "json").text.splitlines()
    assert "1578218400000" in record and re.search(r'"service",? ?:? ?"a=b"', record)


def test_line_options_need_files(cli: Any) -> None:
    cli("connect", "logs/a.log", "lines", "--header", "file=x").failed(2, "'file' is reserved")
    cli("connect", "lines", "./out.txt", "--header", "a=b").failed(2, "--header needs input files")
    cli("connect", "lines", "./out.txt", "--line-time").failed(2, "--line-time needs input files")


def test_emptied_inbox_is_no_error(cli: Any, folder: Path) -> None:
    cli("connect", "logs/*.csv", "sales").failed(1, "no such file")
    (folder / "logs" / "1.csv").write_text("amount\n10\n")
    cli("connect", "logs/*.csv", "sales", "--format", "csv")
    (folder / "logs" / "1.csv").unlink()
    again = cli("connect", "logs/*.csv", "sales", "--format", "csv")
    assert (again.code, again.text) == (0, "copied 0 records from logs/*.csv to sales\n")
    cli("connect", "lgos/*.csv", "sales", "--format", "csv").failed(1, "no such file")
    assert cli("connect", "logs/*.tsv", "other", "--format", "csv").code == 1


def test_second_download_of_a_file_is_not_imported_again(cli: Any, folder: Path) -> None:
    (folder / "logs" / "sales.csv").write_text("id,amount\n1,10\n2,20\n")
    cli("connect", "logs/*.csv", "sales", "--format", "csv")
    (folder / "logs" / "sales (1).csv").write_text("id,amount\n1,10\n2,20\n")
    again = cli("connect", "logs/*.csv", "sales", "--format", "csv")
    assert again.code == 1 and "copied 0" in again.text and "all rows of logs/sales.csv" in again.err


def test_wider_pattern_recognizes_a_compressed_file(cli: Any, folder: Path) -> None:
    path = folder / "logs" / "sales.csv"
    path.write_text("id,amount\n1,10\n2,20\n")
    cli("connect", "logs/*.csv", "sales", "--format", "csv")
    path.with_suffix(".csv.gz").write_bytes(gzip.compress(path.read_bytes()))
    path.unlink()
    again = cli("connect", "logs/*.csv*", "sales", "--format", "csv")
    assert (again.code, again.text) == (0, "copied 0 records from logs/*.csv* to sales\n")
