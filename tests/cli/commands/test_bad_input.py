"""A file is imported correctly or the command fails, and the run after a repair copies exactly what is missing."""

import gzip
import json
import os
from pathlib import Path

import pytest

ROWS = [{"item": "tea", "units": 4}, {"item": "rosé", "units": 2}, {"item": "rye", "units": 9}]
CSV = "item,units\ntea,4\nrosé,2\nrye,9\n"
LINES = "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in ROWS)
ARRAY = json.dumps(ROWS, indent=1, ensure_ascii=False) + "\n"
CLEAN = {"a.csv": CSV, "a.jsonl": LINES, "a.json": ARRAY}


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in").mkdir()


def save(name, content):
    """Write a finished file as an editor does, with a new inode."""
    Path("draft").write_bytes(content.encode() if isinstance(content, str) else content)
    os.utime("draft", (1e9 + len(content),) * 2)
    os.replace("draft", f"in/{name}")


@pytest.fixture(params=["connect", "produce"])
def load(request, cli):
    def load(name, *options):
        words = ["connect", f"./in/{name}", "t"]
        if request.param == "produce":
            words = ["produce", "t", f"in/{name}", "--create"]
        return cli(*words, "--format", "csv" if ".csv" in name else "json", *options)

    return load


def connect(cli, name, *options):
    return cli("connect", "./in", "t", "--format", "csv" if ".csv" in name else "json", *options)


def rows(cli, statement="SELECT item AS item, units AS units FROM t"):
    return json.loads(cli("sql", statement, "--format", "json").text)


READABLE = {
    "totals": ("a.csv", CSV + "Total,15\n"),
    "totals_first": ("a.csv", CSV.replace("units\n", "units\nTotal,15\n")),
    "totals_compressed": ("a.csv.gz", gzip.compress(CSV.encode() + b"Total,15")),
    "fence": ("a.csv", f"```csv\n{CSV}```\n"),
    "comment_above": ("a.csv", f"# exported today\n{CSV}"),
    "trailing_commas": ("a.csv", CSV.replace("\n", ",\n")),
    "title_and_empty_rows": ("a.csv", "Stock\n\n" + CSV.replace("\n", "\n,\n")),
    "semicolons_and_case": ("a.csv", CSV.replace(",", ";").replace("item;units", "Item;UNITS")),
    "tabs": ("a.csv", CSV.replace(",", "\t")),
    "bars": ("a.csv", CSV.replace(",", "|")),
    **{f"empty_lines_{name}": (name, content.replace("\n", "\n\n")) for name, content in CLEAN.items()},
    **{f"case_{name}": (name, content.replace("units", "Units")) for name, content in CLEAN.items()},
    **{f"cr_{name}": (name, content.replace("\n", "\r")) for name, content in CLEAN.items()},
    **{f"marked_{name}": (name, "\ufeff" + content.rstrip()) for name, content in CLEAN.items()},
}
UNREADABLE = {
    "totals_without_sum": ("a.csv", CSV + "Total,16\n", "line 5"),
    "units": ("a.csv", CSV.replace("units\n", "units\n,pieces\n"), "line 2"),
    "comment": ("a.csv", CSV + "# the end\n", "line 5"),
    "long_row": ("a.csv", CSV.replace("rye,9", "rye,9,1"), "line 4"),
    "quotes": ("a.csv", CSV.replace("rye", '"rye'), "line 4"),
    "cut_off_row": ("a.csv", CSV[:-3], "in/a.csv"),
    "cut_off_line": ("a.jsonl", LINES[:-5], "line 3"),
    "cut_off_array": ("a.json", ARRAY[:-5], "ends inside a document"),
    "comma_in_lines": ("a.jsonl", LINES.replace("2}", "2},"), "line 2"),
    "comma_in_array": ("a.json", ARRAY.replace("}\n]", "},]"), "line 13"),
    "comma_in_object": ("a.jsonl", LINES.replace("2}", "2,}"), "line 2"),
    "comment_in_lines": ("a.jsonl", "// stock\n" + LINES, "line 1"),
    "comment_in_array": ("a.json", ARRAY.replace("[\n", "[\n// stock\n"), "a.json"),
    **{f"fence_{name}": (name, f"```json\n{CLEAN[name]}```\n", "line 1") for name in ("a.json", "a.jsonl")},
    **{f"cp1252_{name}": (name, text.encode("cp1252"), "--encoding cp1252") for name, text in CLEAN.items()},
    **{f"utf16_{name}": (name, text.encode("utf-16"), "--encoding utf-16") for name, text in CLEAN.items()},
    "compressed": ("a.csv", gzip.compress(CSV.encode()), "ends in .gz"),
}


@pytest.mark.parametrize("case", READABLE)
def test_variant_gives_the_clean_rows(cli, load, case):
    name, content = READABLE[case]
    save(name, content)
    assert load(name).code == 0
    assert rows(cli) == ROWS


@pytest.mark.parametrize("case", UNREADABLE)
def test_variant_fails_and_is_named(load, case):
    name, content, message = UNREADABLE[case]
    save(name, content)
    result = load(name)
    assert result.code == 1 and name in result.err and message in result.err


@pytest.mark.parametrize("case", UNREADABLE)
def test_other_files_are_copied_and_a_repair_adds_only_what_is_missing(cli, case):
    name, content, _ = UNREADABLE[case]
    save(name, content)
    save("other" + name[1:], "item,units\njam,1\n" if ".csv" in name else '{"item": "jam", "units": 1}\n')
    assert [connect(cli, name).code for _ in range(2)] == [1, 1]
    assert rows(cli, "SELECT units FROM t WHERE item = 'jam'") == [{"units": 1}]
    save(name, CLEAN[name])
    assert connect(cli, name).code == 0
    assert rows(cli, "SELECT item, units FROM t WHERE item <> 'jam'") == ROWS


@pytest.mark.parametrize("encoding", ["cp1252", "gb18030", "utf-16", "utf-16-be"])
@pytest.mark.parametrize("name", CLEAN)
def test_stated_encoding_is_read(cli, load, name, encoding):
    save(name, CLEAN[name].encode(encoding))
    assert load(name, "--encoding", encoding).code == 0
    assert rows(cli) == ROWS


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_log_with_an_encoding_resumes_at_its_position(cli, encoding):
    for content in ("é" * 300 + "\r\n", "é" * 300 + "\r\nà\r\n"):
        save("a.log", content.encode(encoding))
        assert cli("connect", "./in", "t", "--encoding", encoding).code == 0
    assert cli("consume", "t").text == "é" * 300 + "\nà\n"


@pytest.mark.parametrize("case", ["comment", "long_row", "quotes", "comma_in_lines"])
def test_rejected_row_becomes_a_dead_letter(cli, case):
    name, content, line = UNREADABLE[case]
    save(name, content)
    assert connect(cli, name, "--dead-letters", "bad").code == 0
    assert len(rows(cli)) == (3 if case == "comment" else 2)
    [letter] = map(json.loads, cli("consume", "bad", "--format", "json").text.splitlines())
    assert letter["value"] in content.splitlines() and f"in/{name}, {line}" in str(letter["headers"])


@pytest.mark.parametrize("case", ["totals_without_sum", "cut_off_line", "cut_off_array", "comma_in_array"])
def test_dead_letters_do_not_excuse_a_broken_file(cli, case):
    name, content, _ = UNREADABLE[case]
    save(name, content)
    assert connect(cli, name, "--dead-letters", "bad").code == 1


@pytest.mark.parametrize("position", ["first", "last"])
def test_totals_of_a_file_with_several_batches(cli, load, position):
    body = f"{'x' * 500},2\n" * 2500
    total = "Total,5000\n"
    save("a.csv", "item,units\n" + (total + body if position == "first" else body + total))
    assert load("a.csv").code == 0
    assert rows(cli, "SELECT SUM(units) AS n FROM t") == [{"n": 5000}]


def test_late_byte_of_another_encoding_stops_the_file_before_its_first_row(cli):
    save("a.csv", ("item,units\n" + f"{'x' * 500},2\n" * 2500 + "rosé,1\n").encode("cp1252"))
    assert "copied 0 records" in connect(cli, "a.csv").text
    assert "copied 2,501 records" in connect(cli, "a.csv", "--encoding", "cp1252").text


@pytest.mark.parametrize(
    ("cell", "option", "value"),
    [("01/02/2024", "--date-order=dmy", "2024-02-01"), ("1.234", "--decimal=,", 1234)],
)
def test_ambiguous_cell_needs_its_option(cli, load, cell, option, value):
    save("a.csv", f"item;x\ntea;{cell}\n")
    result = load("a.csv")
    assert result.code == 1 and option.partition("=")[0] in result.err
    assert load("a.csv", option).code == 0
    assert rows(cli, "SELECT x FROM t") == [{"x": value}]


@pytest.mark.parametrize("day", ["2024-03-31", "2024/3/31", "31.03.2024", "3/31/24", "31 Mar 2024"])
def test_date_spelling_gives_the_date(cli, load, day):
    save("a.csv", f"item,day\ntea,{day}\n")
    assert load("a.csv").code == 0
    assert rows(cli, "SELECT day FROM t WHERE day > DATE '2024-03-30'") == [{"day": "2024-03-31"}]


@pytest.mark.parametrize(("name", "format"), [("a.csv", "csv"), ("a.json", "json"), ("a.jsonl", None)])
def test_file_that_is_copied_as_lines_gets_a_note_if_it_lacks_its_columns(cli, name, format):
    save(name, CLEAN[name])
    result = cli("connect", f"./in/{name}", "t")
    assert result.code == 0 and (f"--format {format}" in result.err if format else not result.err)


def test_later_file_of_the_same_run_settles_the_date_order(cli):
    save("1.csv", "item,x\ntea,01/02/2024\n")
    save("2.csv", "item,x\ntea,13/02/2024\n")
    result = connect(cli, "a.csv")
    assert (result.code, result.err) == (0, "")
    assert rows(cli, "SELECT MIN(x) AS x FROM t") == [{"x": "2024-02-01"}]


@pytest.mark.parametrize(
    ("parts", "lines"), [(["a\nb", "\nc"], "a\nb\nc\n"), (["a\nb", "c\n", "d", "e\n"], "a\nb\nbc\nde\n")]
)
def test_idle_last_line_is_copied_until_one_continues(cli, parts, lines):
    for number, part in enumerate(parts):
        with open("in/a.log", "a") as log:
            log.write(part)
        os.utime("in/a.log", (1e9 + number,) * 2)
        assert cli("connect", "./in", "t").code == 0
    assert cli("consume", "t").text == lines


@pytest.mark.parametrize(
    ("first", "second", "lines"),
    [
        ([], [], "a\nb\n"),
        (["--no-strip-cr"], [], "a\r\nb\r\n"),
        (["--no-strip-cr"], ["--strip-cr"], "a\r\nb\n"),
    ],
)
def test_carriage_returns_are_removed_unless_the_file_was_begun_with_them(cli, first, second, lines):
    for line, options in ((b"a\r\n", first), (b"b\r\n", second)):
        with open("in/a.log", "ab") as log:
            log.write(line)
        assert cli("connect", "./in", "t", *options).code == 0
    assert cli("consume", "t").text == lines


def test_lines_that_end_in_carriage_returns_are_not_one_record(cli):
    save("a.jsonl", LINES.replace("\n", "\r"))
    result = cli("connect", "./in", "t", "--format", "text")
    assert result.code == 1 and "tr '\\r' '\\n'" in result.err


def test_changed_format_needs_a_new_topic_or_append(cli):
    save("a.jsonl", LINES)
    assert cli("connect", "./in", "t", "--format", "text").code == 0
    save("b.jsonl", '{"item": "jam", "units": 1}\n')
    result = connect(cli, "a.jsonl")
    assert result.code == 1 and "--append" in result.err and len(rows(cli)) == 3
    assert connect(cli, "a.jsonl", "--append").code == connect(cli, "a.jsonl").code == 0
    assert len(rows(cli)) == 4
