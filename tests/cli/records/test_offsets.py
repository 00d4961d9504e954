"""Parsing of start positions given on the command line."""

from __future__ import annotations

from argparse import ArgumentTypeError

import pytest

from streamlog.cli.records.offsets import Start, parse_start


@pytest.mark.parametrize(
    ("text", "start"),
    [
        ("earliest", Start("earliest")),
        ("latest", Start("latest")),
        ("0", Start("offset", 0)),
        ("42", Start("offset", 42)),
        ("-10", Start("last", 10)),
        ("@1700000000000", Start("timestamp", 1700000000000)),
        ("2023-11-14T22:13:20Z", Start("timestamp", 1700000000000)),
        ("2023-11-14 22:13:20.500+00:00", Start("timestamp", 1700000000500)),
        ("2023-11-15T00:13:20+02:00", Start("timestamp", 1700000000000)),
    ],
)
def test_valid_start_positions_are_parsed(text: str, start: Start) -> None:
    assert parse_start(text) == start


def test_a_time_without_a_zone_is_local() -> None:
    from datetime import datetime

    assert parse_start("2024-05-01").number == int(datetime(2024, 5, 1).timestamp() * 1000)


@pytest.mark.parametrize(
    "text", ["", "first", "1.5", "@", "@-1", "--1", "2024-02-30", "1900-01-01Z", "12:00"]
)
def test_invalid_start_positions_are_rejected(text: str) -> None:
    with pytest.raises(ArgumentTypeError, match="expected earliest"):
        parse_start(text)


def test_aliases_and_typos_get_suggestions() -> None:
    with pytest.raises(ArgumentTypeError, match="did you mean 'earliest'"):
        parse_start("beginning")
    with pytest.raises(ArgumentTypeError, match=r"expected earliest.*; did you mean 'latest'"):
        parse_start("lastest")


def test_start_converts_to_a_group_reset_target() -> None:
    assert Start("timestamp", 5).reset == "timestamp:5"
    assert Start("offset", 5).reset == 5
    assert Start("latest").reset == "latest"
