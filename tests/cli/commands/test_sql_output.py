"""SQL result tables on narrow terminals."""

import pytest

from streamlog.cli.commands.sql_output import narrow

COLUMNS = ["time", "level", "message"]
ROWS = [
    ["2026-01-05 10:00:01", "INFO", "PacketResponder 1 for block blk_38865049064139660 terminating"],
    ["2026-01-05 10:00:02", None, "up"],
]


def test_long_values_are_wrapped() -> None:
    assert narrow(COLUMNS, ROWS, 60) == [
        "time                 level  message",
        "2026-01-05 10:00:01  INFO   PacketResponder 1 for block",
        "                            blk_38865049064139660",
        "                            terminating",
        "2026-01-05 10:00:02  -      up",
    ]


def test_row_is_printed_as_a_block_when_too_narrow() -> None:
    assert narrow(COLUMNS, ROWS[1:], 30) == ["time     2026-01-05 10:00:02", "level    -", "message  up"]


@pytest.mark.parametrize("width", range(24, 90))
def test_no_line_is_longer_than_the_terminal(width: int) -> None:
    lines = narrow(COLUMNS, ROWS, width)
    assert max(map(len, lines)) <= width
    assert "38865049064139660" in "".join(lines).replace(" ", ""), "nothing is left out"
