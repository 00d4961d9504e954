"""`streamlog consume`: start and end positions, output and commits."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.cli.conftest import ENVIRONMENT

Start = Callable[..., "subprocess.Popen[bytes]"]


@pytest.fixture
def filled(cli: Any) -> Any:
    """A topic `logs` with one partition and the values 0 to 9, with timestamps one second apart."""
    lines = b"".join(
        b'{"key":"k%d","value":"%d","timestamp":%d}\n' % (n % 2, n, 1_700_000_000_000 + n * 1000)
        for n in range(10)
    )
    assert cli("produce", "logs", "--create", "--format", "json", stdin=lines).code == 0
    return cli


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], range(10)),
        (["--from", "earliest"], range(10)),
        (["--from", "latest"], []),
        (["--from", "7"], range(7, 10)),
        (["--from", "10"], []),
        (["--from", "-3"], range(7, 10)),
        (["--from", "-30"], range(10)),
        (["--from", "@1700000004000"], range(4, 10)),
        (["--from", "@1700000004001"], range(5, 10)),
        (["--from", "2023-11-14T22:13:25Z"], range(5, 10)),
        (["--from", "2023-11-14T23:13:25+01:00"], range(5, 10)),
        (["--from", "2099-01-01"], []),
        (["--max", "3"], range(3)),
        (["-n", "2", "--from", "5"], range(5, 7)),
        (["--partition", "0", "--max", "100"], range(10)),
        (["--to", "4"], range(4)),
        (["--to", "40"], range(10)),
        (["--to", "@1700000004000"], range(4)),
        (["--to", "@1700000003001"], range(4)),
        (["--to", "@1600000000000"], []),
        (["--to", "2023-11-14T22:13:25Z"], range(5)),
        (["--to", "2099-01-01"], range(10)),
        (["--from", "@1700000002000", "--to", "@1700000004000"], range(2, 4)),
        (["--from", "-2", "--to", "@1700000004000"], range(2, 4)),
        (["--from", "6", "--to", "4"], []),
    ],
)
def test_start_and_end_options_select_the_range(filled: Any, options: list[str], expected: Any) -> None:
    done = filled("consume", "logs", *options)
    assert (done.code, done.out) == (0, b"".join(b"%d\n" % n for n in expected))


@pytest.mark.parametrize(
    ("name", "first"),
    [
        ("value", b"0\n"),
        ("key", b"k0\n"),
        ("key-value", b"k0\t0\n"),
        ("raw", b"0"),
    ],
)
def test_formats(filled: Any, name: str, first: bytes) -> None:
    assert filled("consume", "logs", "--format", name, "--max", "1").out == first


def test_negative_from_skips_transaction_markers(cli: Any, store: str) -> None:
    """Every second offset is a transaction marker."""
    with streamlog.open(store) as cluster, cluster.producer(transactional_id="t") as producer:
        cluster.create_topic("logs")
        for value in (b"1", b"2", b"3", b"4"):
            with producer.transaction():
                producer.send("logs", value)
    assert cli("consume", "logs", "--from", "-1").out == b"4\n"
    assert cli("consume", "logs", "--from", "-3", "--isolation-level", "read_committed").out == b"2\n3\n4\n"
    assert cli("consume", "logs", "--from", "-5").out == b"1\n2\n3\n4\n"


def test_last_records_are_printed_while_the_topic_grows(filled: Any, store: str, monkeypatch: Any) -> None:
    beginning_offsets = streamlog.Consumer.beginning_offsets
    with streamlog.open(store) as owner:

        def write_first(consumer: Any, partitions: Any) -> Any:
            for _ in range(5):
                owner.topic("logs").write(b"later")
            return beginning_offsets(consumer, partitions)

        monkeypatch.setattr(streamlog.Consumer, "beginning_offsets", write_first)
        assert filled("consume", "logs", "--from", "-3").out == b"7\n8\n9\n"


def test_full_format_is_human_readable(filled: Any) -> None:
    line = filled("consume", "logs", "--format", "full", "--max", "1").text
    assert line.startswith("logs-0@0  2023-11-1") and line.endswith("  key=k0  0\n")


def test_json_shape(filled: Any) -> None:
    expected = {
        "topic": "logs",
        "partition": 0,
        "offset": 3,
        "timestamp": 1_700_000_003_000,
        "key": "k1",
        "value": "3",
        "headers": [],
    }
    for option in (["--json"], ["--format", "json"], ["--json", "--format", "json"]):
        assert filled("consume", "logs", "--from", "3", "--max", "1", *option).json == expected


def test_tombstones_are_null(cli: Any) -> None:
    cli("produce", "logs", "--create", "--format", "json", stdin=b'{"value":null}\n{"value":"x"}\n')
    assert cli("consume", "logs").out == b"null\nx\n"
    assert cli("consume", "logs", "--format", "key-value").out == b"null\tnull\nnull\tx\n"
    assert cli("consume", "logs", "--format", "raw").out == b"x"


@pytest.mark.parametrize("options", [["--format", "value"], ["--format", "key-value"], ["--format", "raw"]])
def test_null_option_sets_the_placeholder(cli: Any, options: list[str]) -> None:
    cli("produce", "logs", "--create", "--format", "json", stdin=b'{"value":null}\n{"value":"null"}\n')
    expected = {"value": b"-\nnull\n", "key-value": b"-\t-\n-\tnull\n", "raw": b"-null"}[options[1]]
    assert cli("consume", "logs", *options, "--null", "-").out == expected
    assert cli("consume", "logs", *options, "--null", "").out == expected.replace(b"-", b"")


@pytest.mark.parametrize("null", ["NULL", ""])
def test_tombstones_round_trip_through_text(cli: Any, null: str) -> None:
    lines = b'{"key":"a","value":"1"}\n{"key":"a","value":null}\n{"key":null,"value":"null"}\n'
    cli("produce", "logs", "--create", "--format", "json", stdin=lines)
    text = cli("consume", "logs", "--format", "key-value", "--null", null).out
    cli("produce", "copy", "--create", "--format", "key-value", "--null", null, stdin=text)
    copied = [(record["key"], record["value"]) for record in cli("consume", "copy", "--json").json_lines]
    assert copied == [("a", "1"), ("a", None), (None, "null")]


def test_template_format(filled: Any) -> None:
    result = filled(
        "consume", "logs", "--format", r"{topic} [{partition}] at {offset}: {key}={value};\t", "--max", "2"
    )
    assert result.out == b"logs [0] at 0: k0=0;\tlogs [0] at 1: k1=1;\t"


def test_a_group_reads_up_to_a_time(filled: Any, store: str) -> None:
    """Later records are neither written nor committed, so the next run starts with them."""
    with streamlog.open(store) as cluster, cluster.producer() as producer:
        cluster.topic("logs").add_partitions(2)
        for timestamp, value in ((1_700_000_003_000, b"early"), (1_700_000_006_000, b"late")):
            producer.send("logs", value, partition=1, timestamp=timestamp)
    day = ("consume", "logs", "--group", "g", "--to")
    assert sorted(filled(*day, "@1700000004000").out.split()) == [b"0", b"1", b"2", b"3", b"early"]
    assert filled(*day, "@1700000004000").out == b""
    assert filled(*day, "@1700000002000").out == b"", "nor does an earlier time take anything back"
    committed = [p["committed"] for p in filled("groups", "describe", "g", "--json").json[0]["partitions"]]
    assert committed == [4, 1]
    assert sorted(filled(*day, "2099-01-01").out.split()) == [b"4", b"5", b"6", b"7", b"8", b"9", b"late"]


def test_several_topics_and_partitions(cli: Any) -> None:
    cli("topics", "create", "a", "--partitions", "2")
    cli("topics", "create", "b", "--partitions", "2")
    for topic in "ab":
        for partition in "01":
            cli("produce", topic, "--partition", partition, stdin=f"{topic}{partition}\n".encode())
    assert sorted(cli("consume", "a", "b").out.split()) == [b"a0", b"a1", b"b0", b"b1"]
    assert sorted(cli("consume", "a", "b", "a", "--partition", "1").out.split()) == [b"a1", b"b1"]
    assert sorted(cli("consume", "a", "b", "--group", "g").out.split()) == [b"a0", b"a1", b"b0", b"b1"]


def test_group_resumes_where_it_stopped(filled: Any) -> None:
    assert filled("consume", "logs", "--group", "g", "--max", "4").out == b"0\n1\n2\n3\n"
    assert filled("consume", "logs", "--group", "g").out == b"4\n5\n6\n7\n8\n9\n"
    assert filled("consume", "logs", "--group", "g").out == b""
    assert filled("consume", "logs", "--group", "other", "--from", "latest").out == b""
    filled("produce", "logs", stdin=b"new\n")
    assert filled("consume", "logs", "--group", "g").out == b"new\n"
    assert filled("consume", "logs", "--group", "other", "--from", "latest").out == b"new\n"
    assert len(filled("consume", "logs", "--group", "third", "--from", "earliest").out.split()) == 11


def test_consuming_without_a_group_commits_nothing(filled: Any) -> None:
    filled("consume", "logs")
    assert filled("groups", "list", "--json").json == []


@pytest.mark.parametrize(
    ("options", "code", "words"),
    [
        (["--from", "beginning"], 2, ["did you mean 'earliest'?"]),
        (["--from", "end"], 2, ["did you mean 'latest'?"]),
        (["--from", "yesterday"], 2, ["expected earliest, latest"]),
        (["--from", "2024-13-01"], 2, ["expected earliest"]),
        (["--from", "11"], 1, ["offset 11 is past the end", "logs-0 has offsets 0 to 9"]),
        (["--group", "g", "--from", "3"], 2, ["reset-offsets g"]),
        (["--group", "g", "--partition", "0"], 2, ["--partition cannot be used with --group"]),
        (["--group", ""], 2, ["--group"]),
        (["--timeout", "1"], 2, ["--follow"]),
        (["--follow", "--timeout", "-1"], 2, ["seconds"]),
        (["--partition", "1"], 1, ["no partition 1", "numbered from 0 to 0"]),
        (["--max", "0"], 2, ["at least 1"]),
        (["--json", "--format", "value"], 2, ["cannot be used with --format value"]),
        (["--json", "--null", "-"], 2, ["always print null as null"]),
        (["--format", "full", "--null", "-"], 2, ["always print null as null"]),
        (["--to", "5", "--follow"], 2, ["--to cannot be used with --follow"]),
        (["--to", "latest"], 2, ["expected an OFFSET, @MS"]),
        (["--to", "e@17"], 2, ["did you mean '--to @17'?"]),
        (["--from", "s@17"], 2, ["did you mean '--from @17'?"]),
        (["--format", "{valeu}"], 2, ["unknown field {valeu}", "did you mean {value}?"]),
        (["--format", "vlaue"], 2, ["expected value, json", "did you mean 'value'?"]),
        (["-f", r"%k: %s\n"], 2, [r"did you mean --format '{key}: {value}\n'?"]),
        (["--from-beginning"], 2, ["did you mean '--from earliest'?"]),
        (["--unknown"], 2, ["--unknown", "--help"]),
    ],
)
def test_errors(filled: Any, options: list[str], code: int, words: list[str]) -> None:
    filled("consume", "logs", *options).failed(code, *words)


def test_no_such_topic(filled: Any) -> None:
    filled("consume", "lgs").failed(1, "topic 'lgs' does not exist", "did you mean 'logs'?")
    filled("consume", "lgs", "--group", "g").failed(1, "topic 'lgs' does not exist")
    filled("consume", "zzz").failed(1, "existing topics: logs")
    assert filled("groups", "list", "--json").json == []


def test_deleted_start_offset_is_reported(filled: Any, store: str) -> None:
    with streamlog.open(store) as cluster:
        cluster.topic("logs")[0].delete_records(4)
    done = filled("consume", "logs", "--from", "2")
    assert done.out == b"4\n5\n6\n7\n8\n9\n"
    assert "starts at offset 4" in done.err


def test_follow_ends_after_the_idle_timeout(filled: Any) -> None:
    assert filled("consume", "logs", "--follow", "--timeout", "0.2", "--from", "-1").out == b"9\n"


# -- One file per key ----------------------------------------------------------------------------------------


def test_output_directory(filled: Any, tmp_path: Path) -> None:
    out = tmp_path / "out"
    done = filled("consume", "logs", "--output-dir", str(out), "--json")
    assert done.json == {"records": 10, "files": [str(out / "k0"), str(out / "k1")]}
    assert (out / "k0").read_bytes() == b"0\n2\n4\n6\n8\n"
    filled("consume", "logs", "--output-dir", str(out)).failed(1, "exists", "choose another --output-dir")
    assert (out / "k0").read_bytes() == b"0\n2\n4\n6\n8\n"


def test_group_appends_to_its_output_files(filled: Any, tmp_path: Path) -> None:
    out = tmp_path / "out"
    for count in (3, 2, 5):
        assert (
            filled("consume", "logs", "--group", "g", "--max", str(count), "--output-dir", str(out)).code == 0
        )
    assert (out / "k0").read_bytes() == b"0\n2\n4\n6\n8\n"
    assert (out / "k1").read_bytes() == b"1\n3\n5\n7\n9\n"


def test_unusable_output_directory_fails_without_committing(filled: Any, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    filled("consume", "logs", "--output-dir", str(tmp_path / "file" / "x")).failed(1, "cannot write")
    filled("consume", "logs", "--group", "g", "--output-dir", str(tmp_path / "file" / "x")).failed(
        1, "cannot write"
    )
    assert filled("consume", "logs", "--group", "g", "--max", "1").out == b"0\n", (
        "what was not written is not committed"
    )


# -- Subprocesses --------------------------------------------------------------------------------------------


def first_lines(started: subprocess.Popen[bytes], count: int) -> list[bytes]:
    assert started.stdout is not None
    return [started.stdout.readline() for _ in range(count)]


@pytest.mark.integration
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_signal_commits_the_records_already_written(
    filled: Any, process: Start, number: int, code: int
) -> None:
    started = process("consume", "logs", "--group", "g", "--follow")
    assert first_lines(started, 10) == [b"%d\n" % n for n in range(10)]
    started.send_signal(number)
    out, err = started.communicate(timeout=30)
    assert (started.returncode, out) == (code, b"")
    assert b"Traceback" not in err
    assert filled("groups", "describe", "g", "--json").json[0]["partitions"][0]["committed"] == 10
    assert filled("consume", "logs", "--group", "g").out == b""


@pytest.mark.integration
def test_kill_loses_no_records(filled: Any, process: Start) -> None:
    started = process("consume", "logs", "--group", "g", "--follow")
    seen = first_lines(started, 10)
    started.kill()
    started.communicate(timeout=30)
    again = filled("consume", "logs", "--group", "g").out.splitlines(keepends=True)
    assert seen == [b"%d\n" % n for n in range(10)]
    assert again == seen[len(seen) - len(again) :], "what is delivered again is a tail, in order"


@pytest.mark.integration
@pytest.mark.parametrize("group", [(), ("--group", "g")], ids=["alone", "group"])
def test_broken_pipe_exits_quietly_without_committing(
    cli: Any, process: Start, group: tuple[str, ...]
) -> None:
    cli(
        "produce",
        "logs",
        "--create",
        stdin=b"".join(b"line %d %s\n" % (n, b"x" * 200) for n in range(20_000)),
    )
    started = process("consume", "logs", *group)
    assert first_lines(started, 1)[0].startswith(b"line 0 ")
    assert started.stdout is not None and started.stderr is not None
    started.stdout.close()
    assert started.stderr.read() == b""
    assert started.wait(60) == 141
    started.stderr.close()
    if group:
        again = cli("consume", "logs", *group, "--max", "1").out
        assert again.startswith(b"line 0 "), "what nobody took is not committed"


@pytest.mark.integration
@pytest.mark.parametrize("is_open", [True, False], ids=["a pipe without a reader", "closed"])
@pytest.mark.posix("a shell that closes descriptors")
def test_stdout_closed_from_the_start_commits_nothing(cli: Any, store: str, is_open: bool) -> None:
    """Output that would fit in a buffer was still never read, so it must not be committed."""
    cli("produce", "logs", "--create", stdin=b"one\ntwo\n")
    reader, writer = os.pipe()
    os.close(reader)
    command = f"{sys.executable} -m streamlog consume logs --group g --dir {store}"
    try:
        ran = subprocess.run(
            ["sh", "-c", command if is_open else f"{command} >&-"],
            env={**ENVIRONMENT, "PYTHONUNBUFFERED": ""}, stdout=writer, stderr=subprocess.PIPE, text=True, timeout=60,
        )  # fmt: skip
    finally:
        os.close(writer)
    assert ran.returncode == (141 if is_open else 1)
    assert ran.stderr == ("" if is_open else "streamlog: stdout is closed, so the records would be lost; "
                                             "use --output-dir to write them to files\n")  # fmt: skip
    assert cli("consume", "logs", "--group", "g").out == b"one\ntwo\n"


@pytest.mark.integration
@pytest.mark.posix("/dev/full")
def test_write_error_is_reported_and_nothing_is_committed(
    filled: Any, process: Start, tmp_path: Path
) -> None:
    if not os.path.exists("/dev/full"):
        pytest.skip("no /dev/full")
    with open("/dev/full", "wb") as full:
        started = process("consume", "logs", "--group", "g", stdout=full)
        _, err = started.communicate(timeout=30)
    assert started.returncode == 1
    assert err.decode() == "streamlog: cannot use stdout: No space left on device\n"
    into_files = ("consume", "logs", "--group", "g", "--output-dir")
    out_dir = tmp_path / "out"
    out_dir.mkdir()
    (out_dir / "k0").symlink_to("/dev/full")
    filled(*into_files, str(out_dir)).failed(1, f"cannot use {out_dir}/k0: No space left on device")
    assert filled("consume", "logs", "--group", "g", "--max", "1").out == b"0\n"


# -- While another process owns the directory ----------------------------------------------------------------


@pytest.mark.integration
def test_only_reading_works_while_another_process_owns_the_directory(run_process: Any, store: str) -> None:
    with streamlog.open(store) as cluster:
        cluster.create_topic("logs")
        with cluster.producer() as producer:
            producer.send("logs", b"hello")
        assert run_process("consume", "logs").out == b"hello\n"
        for command in (["consume", "logs", "--group", "g"], ["produce", "logs"]):
            done = run_process(*command)
            done.failed(3, f"process {os.getpid()}", "Stop that process", "read-only commands")
            assert done.out == b""


@pytest.mark.integration
def test_follow_sees_records_written_by_the_owning_process(process: Start, store: str) -> None:
    """Every record is seen, including those that were being committed when the reader polled."""
    with streamlog.open(store) as cluster:
        cluster.create_topic("logs")
        started = process("consume", "logs", "--follow", "--max", "60")
        with cluster.producer() as producer:
            for number in range(60):
                producer.send("logs", b"%d" % number).result(10)
                assert first_lines(started, 1) == [b"%d\n" % number]
        assert started.wait(60) == 0
        started.communicate()
