"""`streamlog sql`."""

import csv
import io
import signal
from pathlib import Path
from typing import Any

import pytest


@pytest.fixture
def logs(cli: Any) -> Any:
    lines = b"2026-01-05 10:00:01 %s %s\n"
    entries = [(b"INFO", b"up"), (b"ERROR", b"=1+1"), (b"INFO", b'\x1b]0;red, "or not"')]
    assert cli("produce", "logs", "--create", stdin=b"".join(lines % one for one in entries)).code == 0
    return cli


def test_result_is_printed_as_a_table(logs: Any) -> None:
    done = logs("sql", "SELECT level, COUNT(*) FROM logs GROUP BY level")
    assert done.text == "level  count\nINFO       2\nERROR      1\n"
    assert "\x1b" not in logs("sql", "SELECT message FROM logs").text


def test_json_output_and_query_parameters(logs: Any) -> None:
    assert logs(
        "sql", "SELECT level, COUNT(*) n FROM logs WHERE level = ? GROUP BY level", "INFO", "--json"
    ).json == [{"level": "INFO", "n": 2}]
    assert logs("sql", "SELECT rowoffset FROM logs WHERE rowoffset > ?", "1", "--format", "json").json == [
        {"rowoffset": 2}
    ]


@pytest.mark.parametrize("key", ["42", "007", "nan", "inf", "5.5", "true"])
def test_parameter_keeps_the_string_as_typed(cli: Any, key: str) -> None:
    cli("produce", "named", "--create", "--key", key, stdin=b"mine\n")
    cli("produce", "named", "--key", "other", stdin=b"theirs\n")
    for test in ("key = ?", "key IN (?, 'x')", "NOT (key <> ?)"):
        assert cli("sql", f"SELECT value FROM named WHERE {test}", key, "--json").json == [{"value": "mine"}]


def test_statements_are_read_from_stdin(logs: Any) -> None:
    assert logs("sql", "--json", stdin=b"-- how many\nSELECT COUNT(*) AS n FROM logs;\n").json == [{"n": 3}]


def test_statements_are_read_from_a_file(logs: Any, tmp_path: Path) -> None:
    file = tmp_path / "how-many.sql"
    file.write_text("SELECT level FROM logs;\nSELECT COUNT(*) AS n FROM logs;\n")
    assert logs("sql", str(file), "--json").json == [{"n": 3}]
    logs("sql", "missing.sql").failed(1, "missing.sql")


def test_csv_output_escapes_spreadsheet_formulas(logs: Any) -> None:
    done = logs("sql", "SELECT message, -rowoffset AS back FROM logs", "--format", "csv")
    rows = list(csv.reader(io.StringIO(done.text)))
    assert rows == [["message", "back"], ["up", "0"], ["'=1+1", "-1"], ['\x1b]0;red, "or not"', "-2"]]
    result = logs(
        "sql", "SELECT 'a;=1+1' AS \"=2+2\", TIMESTAMP '2026-01-05 10:00:01.5', NULL, TRUE", "--format", "csv"
    )
    assert result.text == '\'=2+2,column_2,column_3,column_4\n"a;=1+1",2026-01-05 10:00:01.5,,true\n'


def test_csv_output_keeps_negative_amounts(logs: Any) -> None:
    result = logs("sql", "SELECT '-2,50' AS amount, '-2,50+1' AS formula", "--format", "csv")
    assert list(csv.reader(io.StringIO(result.text)))[1:] == [["-2,50", "'-2,50+1"]]


def test_oversized_and_deeply_nested_statements_are_rejected(logs: Any, tmp_path: Path) -> None:
    (tmp_path / "large.sql").write_text("SELECT 1;" + " " * 1_000_000)
    logs("sql", str(tmp_path / "large.sql")).failed(1, "the limit is 500,000")
    nested = logs("sql", stdin=b"SELECT " + b"(" * 1_000 + b"1" + b")" * 1_000)
    assert nested.code == 1 and "nested too deep" in nested.err


def test_errors_show_the_position(logs: Any) -> None:
    done = logs("sql", "SELECT levl FROM logs")
    assert done.code == 1 and "did you mean level?" in done.err
    assert done.err.splitlines()[1:] == ["  SELECT levl FROM logs", "         ^^^^"]


def test_tables_are_created_and_followed(cli: Any) -> None:
    result = cli(
        "sql", "CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/'), ('/cart'), ('/')"
    )
    assert (result.code, result.text, result.err) == (0, "", "wrote 3 records\n")
    cli("sql", "CREATE TABLE pages AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
    assert cli("sql", "SELECT * FROM pages ORDER BY n", "--format", "csv").text == "page,n\n/cart,1\n/,2\n"
    assert cli("sql", "SELECT page FROM clicks EMIT CHANGES LIMIT 2", "--json").json_lines == [
        {"page": "/"},
        {"page": "/cart"},
    ]


def test_push_query_output_has_a_header(cli: Any) -> None:
    cli(
        "sql", "CREATE STREAM clicks (page STRING, ms INT); INSERT INTO clicks VALUES ('/', 12), ('/cart', 5)"
    )
    follow = "SELECT page, ms FROM clicks EMIT CHANGES LIMIT 2"
    assert cli("sql", follow).text == "page  ms\n/     12\n/cart  5\n"
    assert cli("sql", follow, "--format", "csv").text == "page,ms\n/,12\n/cart,5\n"


@pytest.mark.integration
def test_push_query_counts_a_growing_log(process: Any, cli: Any) -> None:
    """As in the SQL guide, one process produces log lines while another counts them."""
    cli("produce", "logs", "--create", stdin=b"2026-01-05 10:00:01 INFO up\n")
    producing = process("produce", "logs")
    counting = process("sql", "SELECT level, COUNT(*) FROM logs GROUP BY level EMIT CHANGES")

    def write(level: str) -> None:
        producing.stdin.write(f"2026-01-05 10:00:01 {level} text\n".encode())
        producing.stdin.flush()

    seen = [counting.stdout.readline().split() for _ in range(2)]
    for level in ("ERROR", "INFO"):
        write(level)
        seen.append(counting.stdout.readline().split())
    assert seen == [[b"level", b"count"], [b"INFO", b"1"], [b"ERROR", b"1"], [b"INFO", b"2"]]
    counting.send_signal(signal.SIGINT)
    _, err = counting.communicate(timeout=30)
    assert counting.returncode == 130 and b"Traceback" not in err


@pytest.mark.parametrize("flags", [["--quiet"], ["--json"], ["--format", "csv"]])
@pytest.mark.parametrize("emit", ["", "EMIT CHANGES LIMIT 3"])
def test_warnings_go_to_stderr_in_every_format(logs: Any, flags: list[str], emit: str) -> None:
    assert logs("sql", "CREATE STREAM ksql WITH (kafka_topic='logs', value_format='JSON')").code == 0
    done = logs("sql", f"SELECT PARSE_DATE(message, 'yyyy') AS n FROM ksql {emit}", *flags)
    assert done.code == 0 and "NULL" not in done.text
    (line,) = done.err.splitlines()
    assert line.startswith("warning: 3 values became NULL") and "offset 0 of logs" in line


def test_variables_work_in_scripts_and_at_the_prompt(logs: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    statements = ["DEFINE source = 'logs';", "SELECT COUNT(*) AS n FROM ${source};"]
    assert logs("sql", " ".join(statements), "--json").json == [{"n": 3}]
    prompt = "streamlog.cli.commands.sql_prompt"
    monkeypatch.setattr(f"{prompt}.use_readline", lambda names: None)
    monkeypatch.setattr(f"{prompt}.run_prompt", lambda sql, *_: list(map(sql, statements)))
    monkeypatch.setattr("streamlog.cli.commands.sql._is_interactive", lambda: True)
    assert logs("sql").text == "n\n3\n"


def test_script_prints_every_result(logs: Any) -> None:
    script = "SELECT ? AS a; CREATE STREAM IF NOT EXISTS s (n INT); SELECT ? AS b"
    assert logs("sql", script, "1", "2").text == "a\n1\n\nb\n2\n"
    done = logs("sql", script, "1", "2", "--json")
    assert done.json == [{"b": 2}] and "statement 1 is not printed" in done.err
    done = logs("sql", "SELECT SQRT(-1) AS a; SELECT * FROM missing")
    assert done.code and done.text.startswith("a\n") and done.err.count("became NULL") == 1
