"""Real-world input files become the intended records, and a failed run reports exactly what it wrote."""

import bz2
import gzip
import lzma
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest
import zstandard

from streamlog.cli.commands.produce_run import Production
from tests.cli.conftest import ENVIRONMENT, ROOT

LOG = b"Jan 1 sshd: one\nJan 1 sshd: two\n"


def records(cli: Any, *parts: str) -> list[Any]:
    """Return the given fields of each record as a list, or as a single value if only one is given."""
    found = [[record[part] for part in parts] for record in cli("consume", "logs", "--json").json_lines]
    return [one[0] for one in found] if len(parts) == 1 else found


# -- Reading input -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "done"),
    [
        (gzip.compress(LOG), "gzip decompressed"),
        (zstandard.compress(LOG), "zstd decompressed"),
        (bz2.compress(LOG), "bzip2 decompressed"),
        (lzma.compress(LOG), "xz decompressed"),
        (b"\xef\xbb\xbf" + LOG, "byte order mark dropped"),
    ],
)
def test_input_is_decompressed_and_decoded(cli: Any, tmp_path: Path, data: bytes, done: str) -> None:
    """There is one note per run. --raw and --key-file disable this."""
    ending = {"gzip": ".gz", "zstd": ".zst", "bzip2": ".bz2", "xz": ".xz"}.get(done.split()[0], "")
    path = tmp_path / f"app.log{ending}"
    path.write_bytes(data)
    produced = cli("produce", "logs", str(path), str(path), "--create")
    assert produced.err == f"streamlog: {path}: {done} (use --raw to read files unchanged)\n"
    assert cli("produce", "logs", stdin=data).code == bool(
        ending
    )  # a pipe has no name to state its compression
    assert cli("consume", "logs").out == LOG * (2 if ending else 3)
    for number, option in enumerate(("--raw", "--key-file")):
        topic = f"raw-{number}"
        assert cli("produce", topic, option, str(path), "--create").err == ""
        out = tmp_path / topic
        cli("consume", topic, "--output-dir", str(out))
        assert next(file for file in out.rglob("*") if file.is_file()).read_bytes() == data


def test_truncated_compressed_file_yields_its_complete_lines(cli: Any, tmp_path: Path) -> None:
    lines = b"".join(b"line %d\n" % (number * number) for number in range(50_000))
    path = tmp_path / "app.log.gz"
    path.write_bytes(gzip.compress(lines)[:-50_000])
    done = cli("produce", "logs", str(path), "--create")
    assert done.code == 1 and f"{path} is truncated: its gzip data ends unexpectedly. Wrote " in done.err
    values = cli("consume", "logs").out
    assert len(values) > 100_000 and lines.startswith(values), "whole lines only"


def test_compressed_tar_archive_is_rejected(cli: Any, tmp_path: Path) -> None:
    (tmp_path / "app.log").write_bytes(LOG)
    with tarfile.open(tmp_path / "logs.tar.xz", "w:xz") as archive:
        archive.add(tmp_path / "app.log")
    done = cli("produce", "logs", str(tmp_path / "logs.tar.xz"), "--create")
    assert done.code == 1 and "a tar archive" in done.err and "Nothing was written" in done.err


@pytest.mark.parametrize("format", ["value", "key-value", "json", "csv"])
@pytest.mark.parametrize(
    ("data", "kind"),
    [
        (b"PK\x03\x04\x14\0\n1\n", "a workbook"),
        (b"%PDF-1.7\n1\n", "a PDF"),
        (b"\x89PNG\r\n\x1a\n", "an image"),
        (tarfile.TarInfo("app.log").tobuf() + LOG, "a tar archive"),
    ],
    ids=["zip", "pdf", "png", "tar"],
)
def test_input_that_is_not_text_is_rejected(cli: Any, data: bytes, kind: str, format: str) -> None:
    done = cli("produce", "logs", "--create", "--format", format, stdin=data)
    done.failed(1, f"stdin is not text but {kind}", "Nothing was written")


@pytest.mark.parametrize("option", ["--raw", "--whole-file"])
def test_input_that_is_not_text_is_stored_on_request(cli: Any, option: str) -> None:
    assert cli("produce", "logs", "--create", option, stdin=b"PK\x03\x04\0\n").err == ""
    assert cli("consume", "logs").out == b"PK\x03\x04\0\n"


def test_utf_16_without_a_byte_order_mark_needs_its_encoding(cli: Any) -> None:
    data = LOG.decode().encode("utf-16-le")
    cli("produce", "logs", "--create", stdin=data).failed(1, "--encoding utf-16-le")
    cli("produce", "logs", "--create", "--encoding", "utf-16-le", stdin=data)
    assert cli("consume", "logs").out == LOG


@pytest.mark.parametrize(
    ("lines", "options", "keys"),
    [
        ("Zoë,5\nZo,1\nÖzil,4\n", ["--key-regex", r"^(\w+)"], ["Zoë", "Zo", "Özil"]),
        ("preis 5€\n", ["--key-regex", "[€$]"], ["€"]),
        ("a=1\nb\n", ["--key-regex", "(a)|b"], ["a", None]),
        ("5,Zoe\u0308\r\n", ["--key-regex", r"(\w+)$"], ["Zoë"]),
    ],
)
def test_key_regex_matches_unicode_text(
    cli: Any, lines: str, options: list[str], keys: list[str | None]
) -> None:
    cli("produce", "logs", "--create", *options, stdin=lines.encode())
    assert records(cli, "key", "value") == [
        [key, line] for key, line in zip(keys, lines.removesuffix("\n").split("\n"), strict=True)
    ]


def test_non_utf8_bytes_are_preserved_in_keys(cli: Any) -> None:
    cli("produce", "logs", "--create", "--key-regex", r"^(\S+)", stdin=b"caf\xe9 1\n")
    assert cli("consume", "logs", "--format", "key-value").out == b"caf\xe9\tcaf\xe9 1\n"


@pytest.mark.parametrize(
    ("data", "values"),
    [
        (b'{"sensor":"roof","value":21.5,"unit":"C"}\n', ['{"sensor":"roof","value":21.5,"unit":"C"}']),
        (b'{"value":"x"}\n\n', ["x"]),
        (b'[{"value":"x"},\n{"value":"y"}]\n', ["x", "y"]),
        (b'{\n  "value": "x",\n  "key": null\n}\n{\n  "a": 1\n}\n', ["x", '{"a":1}']),
        (b'{"value":"x"}\r\n{"a":1}\r\n"text"\r\n', ["x", '{"a":1}', '"text"']),
    ],
    ids=["fields of its own", "blank last line", "array", "indented", "Windows"],
)
def test_common_json_layouts_are_accepted(cli: Any, data: bytes, values: list[str]) -> None:
    assert cli("produce", "logs", "--create", "--format", "json", stdin=data).code == 0
    assert records(cli, "value") == values


def test_error_in_an_array_names_the_element(cli: Any) -> None:
    data = b'\n[{"value":"x"},\n{"value":"y","headers":1}]'
    done = cli("produce", "logs", "--create", "--format", "json", stdin=data)
    done.failed(1, "line 2 (element 2) of stdin", '"headers"', "Wrote 1 record before this point")


def test_ambiguous_input_produces_a_note(cli: Any) -> None:
    """The data is never changed based on a guess."""
    json = ("--create", "--format", "json")
    done = cli(
        "produce", "logs", *json, stdin=b'{"key":"k","value":"v","unit":"C"}\n{"value":7,"unit":"key"}\n'
    )
    assert 'streamlog: 1 document with "key" and "value" also had other fields' in done.err
    assert records(cli, "key") == [None, None]
    assert "Windows line endings" in cli("produce", "windows", "--create", stdin=b"a\r\nb\r\n").err
    assert cli("consume", "windows").out == b"a\r\nb\r\n"
    assert "classic Mac OS" in cli("produce", "mac", "--create", stdin=b"a\rb\r").err
    for options in (["--raw"], ["--key-file"], json[1:]):
        assert cli("produce", "other", "--create", *options, stdin=b"7\r\n8\r\n").err == ""


def test_blank_lines_are_skipped_in_key_value_format(cli: Any) -> None:
    lines = b"k\tv\n\n  \n\t\nk\tw\r\n\n"
    assert cli("produce", "logs", "--create", "--format", "key-value", stdin=lines).code == 0
    assert records(cli, "key", "value") == [["k", "v"], ["", ""], ["k", "w\r"]]
    cli("produce", "logs", "--format", "key-value", stdin=b"\n\nk\n").failed(
        1, "line 3 of stdin", "no separator"
    )


def test_headers_and_nulls(cli: Any) -> None:
    options = ("--header", "source=web 1", "--header", "a==", "--null", "NULL")
    cli("produce", "logs", "--create", "--format", "key-value", *options, stdin=b"k\tv\nk\tNULL\r\nNULL\tv\n")
    cli("produce", "logs", "--format", "json", *options, stdin=b'{"value":"NULL","headers":{"own":"1"}}')
    assert records(cli, "key", "value") == [["k", "v"], ["k", None], [None, "v"], [None, None]]
    given = [["source", "web 1"], ["a", "="]]
    assert records(cli, "headers") == [given, given, given, [["own", "1"], *given]]


def test_a_tombstone_needs_a_key_in_a_compacted_topic(cli: Any) -> None:
    cli("topics", "create", "logs", "--config", "cleanup.policy=compact")
    cli("produce", "logs", "--format", "key-value", "--null", "", stdin=b"k\t\n\tv\n").failed(
        1, "line 2 of stdin", "needs a key"
    )
    assert records(cli, "key", "value") == [["k", None]]


def test_a_whole_file_is_one_record(cli: Any, tmp_path: Path, nasty: list[bytes]) -> None:
    files = {
        "page.html": b"<p>\n</p>\n",
        "logo.gz": gzip.compress(b"x"),
        "empty": b"",
        "nasty": b"".join(nasty),
    }
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    names = [str(tmp_path / name) for name in files]
    done = cli("produce", "logs", *names, "--create", "--whole-file", "--key-file", "--json")
    assert (done.json["records"], done.json["bytes"]) == (4, sum(map(len, files.values())))
    cli("consume", "logs", "--output-dir", str(tmp_path / "out"))
    for name, data in files.items():
        assert (tmp_path / "out" / str(tmp_path / name).lstrip("/")).read_bytes() == data
    (tmp_path / "large").write_bytes(bytes(1_100_000))
    cli("produce", "logs", str(tmp_path / "large"), "--whole-file").failed(
        1, f"streamlog: {tmp_path / 'large'}: the record is 1,100,", "Nothing was written"
    )


@pytest.mark.parametrize("form", ["--dir=~/store", "--dir ~/store"])
def test_tilde_expands_to_the_home_directory(
    cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("USERPROFILE", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app.log").write_bytes(LOG)
    dir_option = form.split()
    assert cli("produce", "logs", "~/app.log", "--create", *dir_option, bare=True).code == 0
    assert cli("consume", "logs", "--output-dir=~/out", *dir_option, bare=True).code == 0
    assert cli("backup", "~/copy", *dir_option, bare=True).code == 0
    assert (tmp_path / "out" / "no-key").read_bytes() == LOG
    assert sorted(path.name for path in tmp_path.iterdir()) == ["app.log", "copy", "out", "store"]


# -- Writing records -----------------------------------------------------------------------------------------


def test_record_older_than_retention_triggers_a_warning_before_writing(
    cli: Any, store: str, caplog: Any
) -> None:
    old, new = b'{"value":"old","timestamp":"2024-05-01T12:00:00Z"}\n', b'{"value":"new"}\n'
    cli("topics", "create", "logs", "--config", "retention.ms=604800000")
    done = cli("produce", "logs", "--format", "json", stdin=new + old + old)
    assert done.code == 0 and done.err.count("\n") == 1
    for word in ("line 2 of stdin", "retention.ms=604800000", f"retention.ms=-1 --dir {store}` to keep all"):
        assert word in done.err
    assert "2 records" in done.err and done.err.endswith("[expired-on-arrival]\n") and not caplog.messages
    refused = cli("produce", "logs", "--format", "json", stdin=old.replace(b"old", b"x" * 1_100_000))
    warning, error = refused.err.splitlines()
    assert "retention.ms" in warning and "max.message.bytes" in error
    for option in ("retention.ms=-1", "cleanup.policy=compact", "message.timestamp.type=LogAppendTime"):
        topic = option.partition(".")[0]
        config = ("--create", "--config", option, "--key", "k", "--format", "json")
        assert cli("produce", f"{topic}-{len(option)}", *config, stdin=old).err == ""


FILL = """
import resource, signal, sys
from streamlog.cli import main
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
resource.setrlimit(resource.RLIMIT_FSIZE, (2 << 20, resource.RLIM_INFINITY))
sys.exit(main(sys.argv[1:]))
"""


@pytest.mark.integration
@pytest.mark.parametrize("options", [[], ["--header", "a=1"], ["--key-regex", r"(\d)$"]])
@pytest.mark.posix("resource limits")
def test_nothing_is_written_after_a_line_that_hit_a_full_disk(
    cli: Any, store: str, tmp_path: Path, options: list[str]
) -> None:
    """Short lines that follow long ones could otherwise still fit."""
    path = tmp_path / "numbered.log"
    path.write_text(
        "".join(f"{number:0{9 if number % 5000 > 2500 else 200}}\n" for number in range(1, 50_001))
    )
    command = ["produce", "logs", str(path), "--create", "--partitions", "3", "--dir", store, *options]
    done = subprocess.run(
        [sys.executable, "-c", FILL, *command], env=ENVIRONMENT, cwd=ROOT, capture_output=True, text=True
    )
    stored = sorted(int(value) for value in cli("consume", "logs").out.split())
    last = len(stored)
    assert last > 1000 and stored == list(range(1, last + 1))
    assert done.returncode == 1 and f"line {last + 1} of {path}: no space left" in done.stderr
    assert f"The last stored record is line {last} of {path}" in done.stderr


def test_records_written_to_other_brokers_after_a_failure_are_counted(
    cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One broker's disk is full, while the other has stored its lines from the same group of records."""

    def run(self: Production, *arguments: Any) -> None:
        self._cluster._backend.local.brokers[1].disk_is_full = True
        producing(self, *arguments)

    producing = Production.run
    monkeypatch.setattr(Production, "run", run)
    brokers = ("--brokers", "2", "--partitions", "2", "--key-regex", r"\d")
    lines = b"".join(b"%d\n" % (number % 10) for number in range(1000))
    done = cli("produce", "logs", "--create", *brokers, stdin=lines)
    stored = cli("consume", "logs").out.splitlines()
    assert done.code == 1 and 0 < len(stored) < 1000
    first = next(number for number, line in enumerate(lines.splitlines()) if line not in stored)
    assert f"line {first + 1} of stdin" in done.err
    assert f"{len(stored) - first} records (to other partitions) after it" in done.err
