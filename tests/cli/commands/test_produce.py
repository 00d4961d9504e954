"""`streamlog produce`, and round trips of bytes through `produce` and `consume`."""

import os
import signal
import subprocess
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from tests.support.sample_data import LOG_NAMES, sample_files

Start = Callable[..., "subprocess.Popen[bytes]"]


def values(cli: Any, topic: str = "logs") -> list[Any]:
    return [record["value"] for record in cli("consume", topic, "--json").json_lines]


@pytest.mark.parametrize("group", [(), ("--group", "g")], ids=["alone", "group"])
@pytest.mark.parametrize("compression", ["none", "zstd"])
def test_bytes_round_trip_unchanged(
    cli: Any, tmp_path: Path, nasty: list[bytes], group: tuple[str, ...], compression: str
) -> None:
    data = b"".join(nasty)
    (tmp_path / "nasty.log").write_bytes(data)
    produced = cli(
        "produce", "logs", str(tmp_path / "nasty.log"), "--create", "--compression", compression, "--json"
    )
    assert produced.code == 0
    assert (produced.json["records"], produced.json["bytes"]) == (len(nasty), len(data))
    assert cli("consume", "logs", *group).out == data


def test_every_line_is_one_record(cli: Any) -> None:
    cli("produce", "logs", "--create", stdin=b"a\r\n\nb")
    records = cli("consume", "logs", "--json").json_lines
    assert [record["value"] for record in records] == ["a\r", "", "b"]
    assert [record["headers"] for record in records] == [[], [], [["streamlog.line-end", ""]]]


@pytest.mark.parametrize("data", [b"", b"\n", b"x", b"x\n", b"\n\n\nx", b"\r", b"\x00\n"])
def test_small_inputs(cli: Any, data: bytes) -> None:
    assert cli("produce", "logs", "--create", stdin=data).code == 0
    assert cli("consume", "logs").out == data


def test_line_longer_than_a_chunk_is_one_record(cli: Any) -> None:
    line = b"y" * 700_000
    cli("produce", "logs", "--create", stdin=line + b"\nshort\n")
    assert cli("consume", "logs").out == line + b"\nshort\n"
    assert len(values(cli)) == 2


@pytest.mark.parametrize("name", LOG_NAMES)
def test_a_real_log_through_a_group(cli: Any, name: str) -> None:
    [file] = sample_files(name)
    assert cli("produce", "logs", str(file), "--create").code == 0
    out = cli("consume", "logs", "--group", "archive").out
    assert sha256(out).hexdigest() == sha256(file.read_bytes()).hexdigest()
    assert cli("consume", "logs", "--group", "archive").out == b""


@pytest.mark.integration
def test_bytes_round_trip_through_subprocesses(run_process: Any, tmp_path: Path, nasty: list[bytes]) -> None:
    data = b"".join(nasty * 20)
    assert run_process("produce", "logs", "--create", stdin=data).code == 0
    assert run_process("consume", "logs", "--group", "archive").out == data


def test_the_real_logs_through_one_topic(cli: Any, tmp_path: Path) -> None:
    """Produce all files to one topic with four partitions, then restore each file with a group."""
    logs = sample_files(*LOG_NAMES)
    files = [str(file) for file in logs]
    assert cli("produce", "logs", *files, "--create", "--partitions", "4", "--key-file").code == 0
    assert cli("consume", "logs", "--group", "g", "--output-dir", str(tmp_path / "out")).code == 0
    for file in logs:
        came_out = tmp_path / "out" / str(file).lstrip("/")
        assert sha256(came_out.read_bytes()).hexdigest() == sha256(file.read_bytes()).hexdigest()


def test_several_nasty_files_through_one_topic(cli: Any, tmp_path: Path, nasty: list[bytes]) -> None:
    names = ["a.log", "b.log", "c.log", "sub dir/ä.log"]
    for number, name in enumerate(names):
        path = tmp_path / "in" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"".join(nasty[number:] * (number + 1)))
    given = [str(tmp_path / "in" / name) for name in names]
    assert cli("produce", "logs", *given, "--create", "--partitions", "3", "--key-file").code == 0
    out = cli("consume", "logs", "--group", "g", "--output-dir", str(tmp_path / "out"), "--json")
    # The unterminated last line of one repetition joins the first line of the next.
    assert out.json["records"] == sum(len(nasty[n:]) * (n + 1) - n for n in range(4))
    for name in given:
        assert (tmp_path / "out" / name.lstrip("/")).read_bytes() == Path(name).read_bytes()


def test_stdin_and_files_are_read_in_argument_order(cli: Any, tmp_path: Path) -> None:
    (tmp_path / "one").write_bytes(b"one")
    (tmp_path / "two").write_bytes(b"two\n")
    cli("produce", "logs", str(tmp_path / "one"), "-", str(tmp_path / "two"), "--create", stdin=b"stdin\n")
    assert cli("consume", "logs").out == b"one\nstdin\ntwo\n"


def test_unterminated_last_lines_of_several_files_stay_separate(cli: Any, tmp_path: Path) -> None:
    names = [str(tmp_path / name) for name in "abc"]
    for name in names:
        Path(name).write_bytes(b"one\ntwo")
    cli("produce", "logs", *names, "--create", "--partitions", "2", "--key-file")
    assert sorted(cli("consume", "logs").out.splitlines(True)) == [b"one\n"] * 3 + [b"two\n"] * 3


def test_follow_terminates_an_unterminated_last_line(cli: Any) -> None:
    cli("produce", "logs", "--create", stdin=b"one\ntwo")
    assert cli("consume", "logs").out == b"one\ntwo"
    assert cli("consume", "logs", "--follow", "--max", "2").out == b"one\ntwo\n"


def test_keys_from_a_regular_expression(cli: Any) -> None:
    lines = b"INFO auth: in\nINFO cart: add\n  continued\nWARN auth: out\n"
    done = cli("produce", "logs", "--create", "--partitions", "3", "--key-regex", r"^\w+ (\w+):", stdin=lines)
    assert "1 line did not match --key-regex" in done.err
    records = cli("consume", "logs", "--json").json_lines
    assert sorted((r["key"] or "", r["value"]) for r in records) == [
        ("", "  continued"),
        ("auth", "INFO auth: in"),
        ("auth", "WARN auth: out"),
        ("cart", "INFO cart: add"),
    ]
    auth = [(r["partition"], r["offset"]) for r in records if r["key"] == "auth"]
    assert auth[0][0] == auth[1][0] and auth[0][1] < auth[1][1]


def test_a_regular_expression_without_a_group_uses_its_match(cli: Any) -> None:
    cli("produce", "logs", "--create", "--key-regex", r"\d+", stdin=b"order 12 and 13\n")
    assert cli("consume", "logs", "--json").json["key"] == "12"


def test_one_key_for_all_and_a_partition(cli: Any) -> None:
    cli("topics", "create", "logs", "--partitions", "3")
    assert cli("produce", "logs", "--key", "ä", "--partition", "2", stdin=b"a\nb\n").code == 0
    records = cli("consume", "logs", "--json").json_lines
    assert [(r["partition"], r["key"], r["value"]) for r in records] == [(2, "ä", "a"), (2, "ä", "b")]


def test_key_value_lines(cli: Any) -> None:
    cli("produce", "logs", "--create", "--format", "key-value", stdin=b"k1\tv1\nk2\t\n\tv\twith tab\n")
    assert cli("consume", "logs", "--format", "key-value").out == b"k1\tv1\nk2\t\n\tv\twith tab\n"
    cli("produce", "other", "--create", "--format", "key-value", "--separator", "=>", stdin=b"a=>b=>c\n")
    assert cli("consume", "other", "--format", "key-value", "--separator", "|").out == b"a|b=>c\n"


def test_json_round_trip(cli: Any) -> None:
    lines = (
        b'{"key":"k","value":"v","timestamp":1700000000000,"headers":[["a","1"],["a",null],["b",{"base64":"/w=="}]]}\n'
        b'{"key":null,"value":null}\n'
        b'{"value":{"nested":[1,2]}}\n'
        b'{"value":{"base64":"/wA="},"headers":{"h":"x"}}\n'
        b'{"value":7,"topic":"elsewhere","partition":9,"offset":4}\n'
    )
    assert cli("produce", "logs", "--create", "--format", "json", stdin=lines).code == 0
    first = cli("consume", "logs", "--json")
    assert [(r["key"], r["value"]) for r in first.json_lines] == [
        ("k", "v"),
        (None, None),
        (None, '{"nested":[1,2]}'),
        (None, {"base64": "/wA="}),
        (None, "7"),
    ]
    assert first.json_lines[0]["timestamp"] == 1700000000000
    assert first.json_lines[0]["headers"] == [["a", "1"], ["a", None], ["b", {"base64": "/w=="}]]
    cli("produce", "copy", "--create", "--format", "json", stdin=first.out)
    again = cli("consume", "copy", "--json").json_lines
    assert [{**r, "topic": "logs"} for r in again] == first.json_lines


@pytest.mark.parametrize(
    ("line", "word"),
    [
        (b"not json", "invalid JSON"),
        (b'{"key":"k"}', '"value"'),
        (b'{"value":"v","timestamp":"now"}', '"timestamp"'),
        (b'{"value":"v","timestamp":1714564800}', '"timestamp" 1714564800 appears to be in seconds'),
        (b'{"value":{"base64":"*"}}', "base64"),
        (b'{"value":"v","headers":[1]}', '"headers"'),
    ],
)
def test_invalid_json_line_is_reported(cli: Any, line: bytes, word: str) -> None:
    done = cli(
        "produce",
        "logs",
        "--create",
        "--format",
        "json",
        stdin=b'{"value":"good"}\n' + line + b'\n{"value":"x"}\n',
    )
    done.failed(1, "line 2 of stdin", word, "Wrote 1 record before this point and none after it")
    assert values(cli) == ["good"]


def test_line_without_a_separator_is_reported(cli: Any) -> None:
    done = cli("produce", "logs", "--create", "--format", "key-value", stdin=b"a\tb\nc\td\nbroken\ne\tf\n")
    done.failed(1, "line 3 of stdin", "no separator", "--separator")
    assert values(cli) == ["b", "d"]


@pytest.mark.parametrize(
    ("options", "lines", "words"),
    [
        ([], b"a 1\nb 2\n", ["line 1 of stdin", "--key-regex, --key, --key-file", "Nothing was written"]),
        (
            ["--key-regex", r"^(\w) "],
            b"a 1\nb 2\nno key\na 3\n",
            ["line 3 of", "--key-regex does not match it"],
        ),
        (["--format", "json"], b'{"key":"a","value":"1"}\n{"value":"2"}\n', ["line 2 of", "missing or null"]),
    ],
)
def test_line_without_a_key_for_a_compacted_topic_is_reported(
    cli: Any, options: list[str], lines: bytes, words: list[str]
) -> None:
    cli("topics", "create", "logs", "--config", "cleanup.policy=delete,compact")
    cli("produce", "logs", *options, stdin=lines).failed(1, "compacted", *words)
    written = int(words[0].split()[1]) - 1
    assert len(cli("consume", "logs").out.splitlines()) == written, "what stands before it"


def test_oversized_line_is_reported(cli: Any, store: str) -> None:
    """The message names the option that would allow the line, even if the topic has its own limit."""
    lines = b"good\n" + b"x" * 1_100_000 + b"\nafter\n"
    option = ("--config", "max.message.bytes=2097152")
    done = cli("produce", "logs", "--create", stdin=lines)
    done.failed(1, "line 2 of stdin", f"`streamlog topics alter logs {' '.join(option)} --dir {store}`")
    assert values(cli) == ["good"]
    cli("topics", "alter", "logs", *option)
    assert cli("produce", "logs", stdin=lines).code == 0
    assert [len(value) for value in values(cli)] == [4, 4, 1_100_000, 5]
    cli("produce", "new", "--create", stdin=lines[5:]).failed(
        1, "line 1", f"--create {' '.join(option)} to raise the limit"
    )
    assert cli("produce", "new", "--create", *option, stdin=lines[5:]).code == 0
    cli("topics", "create", "small", "--config", "max.message.bytes=1000")
    cli("produce", "small", stdin=b"a\nb\n" + b"x" * 1200 + b"\nafter\n").failed(1, "line 3 of", "bytes=2048")
    assert values(cli, "small") == ["a", "b"]
    assert cli("produce", "small", "--compression", "zstd", stdin=b"x" * 1200).code == 0


def test_missing_input_file_creates_nothing(cli: Any, store: str) -> None:
    cli("produce", "logs", "/nowhere/app.log", "--create").failed(
        1, "cannot read /nowhere/app.log", "not found" if os.name == "nt" else "No such file"
    )
    assert not Path(store).exists()
    cli("produce", "logs", "/", "--create").failed(1, "cannot read /")


def test_missing_directory_or_topic_is_reported(cli: Any, store: str) -> None:
    cli("produce", "logs", stdin=b"a\n").failed(1, f"directory {store} does not exist", "topics create")
    cli("topics", "create", "logs")
    cli("produce", "lugs", stdin=b"a\n").failed(1, "topic 'lugs' does not exist", "did you mean 'logs'?")


@pytest.mark.parametrize(
    ("options", "word"),
    [
        (["--key-regex", "("], "not a valid regular expression"),
        (["--key", "a", "--key-file"], "not allowed with"),
        (["--format", "json", "--key-file"], "reads keys from the input"),
        (["--format", "key-value", "--key", "a"], "reads keys from the input"),
        (["--format", "xml"], "invalid choice"),
        (["--format", "json", "--whole-file"], "reads the input line by line"),
        (["--header", "a"], "expected NAME=VALUE"),
        (["--separator", ""], "--separator"),
        (["--partitions", "2"], "--partitions requires --create"),
        (["--config", "retention.ms=1"], "--config requires --create"),
        (["--partition", "-1"], "at least 0"),
        (["--partition", "x"], "not an integer"),
    ],
)
def test_usage_errors(cli: Any, options: list[str], word: str) -> None:
    cli("topics", "create", "logs")
    cli("produce", "logs", *options, stdin=b"a\n").failed(2, word)
    assert values(cli) == []


def test_mismatched_partitions_and_config_are_reported(cli: Any) -> None:
    cli("topics", "create", "logs", "--partitions", "2")
    cli("produce", "logs", "--partition", "2", stdin=b"a\n").failed(1, "has no partition 2")
    cli("produce", "logs", "--create", "--partitions", "3", stdin=b"a\n").failed(1, "partitions=2, not 3")
    cli("produce", "logs", "--create", "-c", "retention.ms=5", stdin=b"a\n").failed(
        1, "retention.ms", "not 5"
    )
    assert cli("produce", "logs", "--create", "--partitions", "2", stdin=b"a\n").code == 0


@pytest.mark.integration
def test_piped_lines_are_written_as_they_arrive(process: Start, cli: Any) -> None:
    """A concurrent reader sees lines while the pipe is still open, and Ctrl-C stops the producer cleanly."""
    cli("topics", "create", "logs")
    producing = process("produce", "logs")
    assert producing.stdin is not None
    producing.stdin.write(b"first\nsecond\nunfinished")
    producing.stdin.flush()
    seen = cli("consume", "logs", "--follow", "--max", "2", "--timeout", "30")
    assert seen.out == b"first\nsecond\n"
    producing.send_signal(signal.SIGINT)
    out, err = producing.communicate(timeout=30)
    assert producing.returncode == 130, err
    assert b"2 records" in out and b"Traceback" not in err
    assert values(cli) == ["first", "second"]


@pytest.mark.integration
@pytest.mark.posix("SIGTERM")
def test_sigterm_exits_cleanly(process: Start, cli: Any) -> None:
    cli("topics", "create", "logs")
    producing = process("produce", "logs", "--json")
    assert producing.stdin is not None
    producing.stdin.write(b"first\n")
    producing.stdin.flush()
    assert cli("consume", "logs", "--follow", "--max", "1", "--timeout", "30").out == b"first\n"
    producing.terminate()
    _, err = producing.communicate(timeout=30)
    assert (producing.returncode, err) == (143, b"")


def test_options_are_accepted_between_topic_and_file(cli: Any, tmp_path: Path) -> None:
    log = tmp_path / "app.log"
    log.write_bytes(b"one\n")
    assert cli("produce", "logs", "--create", str(log)).code == 0
    assert cli("produce", "--key", "k", "logs", "--partition", "0", str(log), str(log)).code == 0
    assert values(cli) == ["one", "one", "one"]
    cli("produce", "--quiet").failed(2, "required: TOPIC.")


def test_invalid_first_line_reports_that_nothing_was_written(cli: Any) -> None:
    cli("produce", "logs", "--create", "--format", "json", stdin=b"no json\n").failed(
        1, "Nothing was written"
    )


def test_patterns_that_the_shell_left_are_expanded(cli, tmp_path):
    for name in ("b.log", "a.log", "[a].txt", "a.txt"):
        (tmp_path / name).write_bytes(f"{name}\n".encode())
    cli("produce", "logs", str(tmp_path / "*.log"), str(tmp_path / "[a].txt"), "--create")
    assert values(cli) == ["a.log", "b.log", "[a].txt"]
    cli("produce", "logs", str(tmp_path / "*.out")).failed(1, "*.out")
