"""Names and values from other programs reach the terminal as text."""

import io
import json
import logging
import sys
import warnings

import pytest

import streamlog
from streamlog.cli.running import _readable_log_records, _readable_warnings, run
from streamlog.runtime import WARNING, Logger

NAME = "x\x1b[2J\x9b\u202e\nforged [bold]y"


class Screen(io.TextIOWrapper):
    def __init__(self):
        super().__init__(io.BytesIO(), encoding="utf-8", write_through=True)

    def isatty(self):
        return True


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    path = tmp_path_factory.mktemp("names")
    with streamlog.open(path, sync="off") as cluster:
        cluster.create_topic("events", partitions=2)
        with cluster.producer(transactional_id=NAME) as producer, producer.transaction():
            producer.send("events", json.dumps({NAME: NAME}).encode(), key=NAME.encode())
        with cluster.consumer_group(NAME, ["events"]).consumer() as consumer:
            assert consumer.poll(60)
            consumer.commit()
    return str(path)


def shown(monkeypatch, directory, words, width=250):
    screen = Screen()
    with monkeypatch.context() as patch:
        patch.setenv("COLUMNS", str(width))
        patch.setenv("TERM", "dumb")
        patch.setattr(sys, "stdout", screen)
        patch.setattr(sys, "stderr", screen)
        run(["--dir", directory, *words])
    return screen.buffer.getvalue().decode()


@pytest.mark.parametrize(
    "words",
    [
        ["groups", "list"],
        ["groups", "describe", NAME],
        ["groups", "describe", NAME + "z"],
        ["transactions", "list"],
        ["transactions", "describe", NAME],
        ["dump", "events", "--show", "records"],
        ["sql", "SELECT * FROM events"],
        ["sql", "DESCRIBE events"],
    ],
    ids=lambda words: words[0],
)
def test_tables_headings_and_errors_escape_names(monkeypatch, directory, words):
    text = shown(monkeypatch, directory, words)
    assert "x\\x1b[2J" in text or "x\\u001b[2J" in text
    assert not any(mark in text for mark in ("\x1b[2J", "\x9b", "\u202e", "\nforged"))


def test_brackets_stay_in_the_headings_of_wide_and_narrow_tables(monkeypatch, directory):
    for width in (250, 30):
        assert "w [kg]" in shown(
            monkeypatch, directory, ["sql", 'SELECT 1 AS "w [kg]", * FROM events'], width
        )


def test_json_and_csv_are_escaped_on_a_terminal_and_json_stays_valid(monkeypatch, directory):
    text = shown(monkeypatch, directory, ["sql", "SELECT * FROM events", "--format", "json"])
    assert "\x9b" not in text
    assert json.loads(text)[0][NAME] == NAME
    assert "\x1b" not in shown(monkeypatch, directory, ["sql", "SELECT * FROM events", "--format", "csv"])


def test_log_lines_and_warnings_are_escaped(caplog):
    with caplog.at_level(logging.WARNING):
        Logger().log(WARNING, "group %s failed: %s", NAME, ValueError(NAME))
    assert caplog.messages[0].isprintable()
    with _readable_warnings():
        assert "\x1b" not in warnings.formatwarning(NAME, UserWarning, "file", 1)


def test_tracebacks_in_log_records_are_escaped(capsys, monkeypatch):
    monkeypatch.setattr(logging.getLogger("without-handlers"), "propagate", False)
    with _readable_log_records():
        Logger("without-handlers").log(WARNING, "failed", exc_info=ValueError(NAME))
    assert r"ValueError: x\x1b[2J" in capsys.readouterr().err


def test_explain_keeps_a_carriage_return_within_its_line():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (`a\rb` INT) WITH (kafka_topic='s', partitions=2, value_format='JSON')")
        plan = cluster.sql("EXPLAIN SELECT `a\rb`, COUNT(*) FROM s WHERE `a\rb` > 1 GROUP BY `a\rb`")
        assert any("a\rb" in row[0] for row in plan)
