"""`streamlog demo`: its output, its final check, and that the check can fail."""

import os
import signal
import subprocess
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.cli.demo.child_process import GROUP, Delivery, read_journal
from streamlog.cli.demo.log_demo import verify
from streamlog.cli.demo.log_lines import Line, LogFile, generate_log, read_input
from tests.support.sample_data import sample_files

# -- End to end ----------------------------------------------------------------------------------------------


@pytest.mark.integration
def test_human_readable_output(run_process: Any, tmp_path: Path) -> None:
    done = run_process("demo", "--fast", "--lines", "3000", "--dir", str(tmp_path / "kept"))
    assert done.code == 0, done
    lines = done.text.splitlines()
    assert lines[0].startswith("Input: 3,000 lines, ") and "8 components" in lines[0]
    killed = next(line for line in lines if line.startswith("KILLED"))
    pids = [line.split()[1] for line in lines if line.startswith("Process ")]
    assert len(pids) == 2 and pids[0] != pids[1] and pids[0] in killed
    for number in (1, 2, 3):
        assert f"reader-{number} joins the group." in lines
    assert (
        "reader-2 commits and leaves the group." in lines
        and "reader-3 commits and leaves the group." in lines
    )
    counts = {
        line[:26].strip(): line[26:].split()[0] for line in lines if "  " in line and line[:1].isalpha()
    }
    assert (counts["input lines"], counts["stored in the log"], counts["delivered to the group"]) == (
        "3,000",
    ) * 3
    assert counts["consumer group lag"] == "0"
    assert any(line.startswith("PASSED in ") for line in lines)
    described = run_process("groups", "describe", GROUP, "--json", "--dir", str(tmp_path / "kept"))
    assert described.json[0]["lag"] == 0
    assert sum(p["end"] for p in described.json[0]["partitions"]) == 3000
    assert run_process("verify", "--dir", str(tmp_path / "kept")).code == 0


@pytest.mark.integration
def test_json_output(run_process: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "tmp").mkdir()
    monkeypatch.setitem(os.environ, "TMPDIR", str(tmp_path / "tmp"))
    environment = {
        **os.environ,
        "PYTHONPATH": str(Path(streamlog.__file__).parents[1]),
        "TMPDIR": str(tmp_path / "tmp"),
    }
    done = demo_json(tmp_path, ["--lines", "2000", "--seed", "11"], environment)
    assert done["holds"] is True and done["contradictions"] == []
    assert done["lines"] == done["stored"] == done["delivered"] == 2000
    assert done["in_order"] == done["components"] == 8 and done["lag"] == 0
    assert done["sources"][0]["sha256_read"] == done["sources"][0]["sha256_delivered"]
    assert done["sources"][0]["sha256_read"] == sha256(generate_log(2000, 11)).hexdigest()
    # The process was killed midway, and everything acknowledged or committed before that survived.
    killed, resumed = done["killed_at"], done["resumed_at"]
    assert 1000 <= killed["delivered"] < 2000
    assert resumed["stored"] >= killed["written"] and resumed["committed"] >= killed["committed"]
    assert done["redelivered"] >= 0
    assert list((tmp_path / "tmp").iterdir()) == [], "nothing is left behind"


def demo_json(tmp_path: Path, options: list[str], environment: dict[str, str]) -> Any:
    import json
    import sys

    ran = subprocess.run(
        [sys.executable, "-m", "streamlog", "demo", "--fast", "--json", *options],
        cwd=tmp_path,
        env=environment,
        stdout=subprocess.PIPE,
        timeout=60,
        check=True,
    )
    return json.loads(ran.stdout)


@pytest.mark.integration
def test_demo_accepts_user_files(run_process: Any, tmp_path: Path, nasty: list[bytes]) -> None:
    (tmp_path / "one.log").write_bytes(b"".join(nasty * 30))
    (tmp_path / "two.log").write_bytes(b"INFO web: a\nINFO db: b\n" * 200)
    files = [str(tmp_path / name) for name in ("one.log", "two.log")]
    done = run_process(
        "demo", *files, "--fast", "--json", "--key-regex", r"(\w+):", "--dir", str(tmp_path / "kept")
    )
    assert done.code == 0, done
    assert [(s["name"], s["sha256_delivered"]) for s in done.json["sources"]] == [
        (file, sha256(Path(file).read_bytes()).hexdigest()) for file in files
    ]


@pytest.mark.integration
@pytest.mark.long
def test_demo_at_normal_speed(run_process: Any, tmp_path: Path) -> None:
    done = run_process("demo", "--json", "--dir", str(tmp_path / "kept"))
    assert done.json["holds"]
    assert done.json["redelivered"] > 0, "the kill left some lines uncommitted"


@pytest.mark.integration
def test_interrupt_exits_and_releases_the_directory(
    process: Callable[..., subprocess.Popen[bytes]], tmp_path: Path
) -> None:
    started = process("demo", "--dir", str(tmp_path / "kept"))
    assert started.stdout is not None
    while b"reader-1 joins" not in (line := started.stdout.readline()):
        assert line, started.communicate()
    started.send_signal(signal.SIGINT)
    _, err = started.communicate(timeout=30)
    assert (started.returncode, err) == (130, b"streamlog: interrupted\n")
    streamlog.open(tmp_path / "kept").close()  # the lock was released


@pytest.mark.parametrize(
    ("options", "code", "word"),
    [
        (["--lines", "10"], 2, "at least 200"),
        (["/nowhere.log"], 1, "cannot read /nowhere.log"),
        (["--key-regex", "("], 2, "not a valid regular expression"),
    ],
)
def test_errors(cli: Any, options: list[str], code: int, word: str) -> None:
    cli("demo", "--fast", *options, bare=True).failed(code, word)


def test_nonempty_directory_and_short_input_are_rejected(cli: Any, store: str, tmp_path: Path) -> None:
    cli("topics", "create", "mine")
    cli("demo", "--fast").failed(1, "not empty", "new directory")
    (tmp_path / "short.log").write_bytes(b"one\n")
    cli("demo", str(tmp_path / "short.log"), "--fast", bare=True).failed(1, "1 line", "200")
    (tmp_path / "empty.log").write_bytes(b"")
    cli("demo", str(tmp_path / "empty.log"), "--fast", bare=True).failed(1, "no lines")


# -- Input ---------------------------------------------------------------------------------------------------


def test_generated_log_is_deterministic() -> None:
    log = generate_log(5000, 7)
    assert log.count(b"\n") == 5000 and log.endswith(b"\n")
    assert log == generate_log(5000, 7) != generate_log(5000, 8)
    assert sha256(generate_log(1000, 7)).hexdigest() == GENERATED_SHA256
    assert generate_log(100, 7) == b"\n".join(log.split(b"\n")[:100]) + b"\n"
    text = log.decode()
    assert (
        all(level in text for level in ("DEBUG", "INFO", "WARN", "ERROR"))
        and "Traceback" in text
        and "ü" in text
    )


GENERATED_SHA256 = "9ac01963f14cbc5d8af1ddd82848097306882f4c9be327bdf228ae2c84f6b343"


def test_every_component_is_found(tmp_path: Path) -> None:
    path = tmp_path / "shop.log"
    path.write_bytes(generate_log(5000, 7))
    lines, _ = read_input([str(path)], None)
    assert {line.key for line in lines} == {
        *(b"auth", b"gateway", b"inventory", b"mailer", b"orders", b"payments", b"scheduler", b"search")
    }
    traces = [n for n, line in enumerate(lines[:-1]) if line.value.startswith(b"Traceback")]
    assert traces and all(lines[n].key == lines[n + 1].key == b"payments" for n in traces)


@pytest.mark.parametrize(
    ("file", "some"),
    [
        ("Apache_2k.log", {b"error", b"notice"}),
        ("HDFS_2k.log", {b"dfs.DataNode$PacketResponder", b"dfs.FSNamesystem"}),
        ("OpenSSH_2k.log", {b"sshd"}),
        ("Spark_2k.log", {b"executor.Executor", b"storage.BlockManager"}),
        ("Zookeeper_2k.log", {b"FastLeaderElection", b"QuorumCnxManager"}),
    ],
)
def test_components_of_real_logs(file: str, some: set[bytes]) -> None:
    [path] = sample_files(file)
    lines, _ = read_input([str(path)], None)
    keys = {line.key for line in lines}
    assert some <= keys and len(keys) < 200


def test_truncated_journal_is_read_up_to_the_last_complete_entry(tmp_path: Path) -> None:
    import msgspec

    entry = msgspec.json.encode([Delivery(2, b"k", b"v\n")]) + b"\n"
    path = tmp_path / "journal"
    for tail in (b"", entry[:-1], entry[:5]):
        path.write_bytes(entry + entry + tail)
        assert read_journal(str(path)) == [Delivery(2, b"k", b"v\n")] * 2


# -- The final check -----------------------------------------------------------------------------------------

LINES = [Line(b"k%d" % (number % 3), b"line %d" % number) for number in range(30)]
TEXTS = [b"".join(line.value + b"\n" for line in LINES[:20]), b"\n".join(line.value for line in LINES[20:])]
SOURCES = [
    LogFile("a.log", 20, True, sha256(TEXTS[0]).hexdigest()),
    LogFile("b.log", 10, False, sha256(TEXTS[1]).hexdigest()),
]


def delivered(numbers: Any) -> list[Delivery]:
    return [Delivery(number, *LINES[number]) for number in numbers]


def test_verification_passes() -> None:
    shuffled = sorted(
        range(12, 30), key=lambda number: (number % 3, number)
    )  # order is guaranteed only per component
    result = verify(LINES, SOURCES, delivered(range(30)), [delivered(range(18)), delivered(shuffled)], 0)
    assert result["holds"], result
    assert (result["lines"], result["stored"], result["delivered"], result["redelivered"]) == (30, 30, 30, 6)
    assert (result["in_order"], result["components"]) == (3, 3)


@pytest.mark.parametrize(
    ("change", "word"),
    [
        (lambda log, runs: log.pop(), "missing from the log: 1 line, such as line 29"),
        (lambda log, runs: log.append(log[4]), "duplicated in the log: 1 line, such as line 4"),
        (
            lambda log, runs: log.append(Delivery(5, b"k2", b"other")),
            "in the log but not in the input: 1 line",
        ),
        (lambda log, runs: runs[1].pop(), "not delivered, or altered: 1 line, such as line 29"),
        (lambda log, runs: runs[0].append(runs[0][3]), "a line was delivered twice to the same process"),
        (lambda log, runs: runs[0].insert(0, runs[0].pop(9)), "lines of k0 were delivered out of order"),
        (lambda log, runs: runs[0].__setitem__(2, Delivery(2, b"k2", b"tampered")), "a.log do not match"),
    ],
)
def test_verification_can_fail(change: Callable[..., Any], word: str) -> None:
    log, runs = delivered(range(30)), [delivered(range(18)), delivered(range(15, 30))]
    change(log, runs)
    result = verify(LINES, SOURCES, log, runs, 0)
    assert not result["holds"] and any(word in text for text in result["contradictions"]), result
    assert not verify(LINES, SOURCES, delivered(range(30)), [delivered(range(30))], 1)["holds"], (
        "lag fails the check"
    )
