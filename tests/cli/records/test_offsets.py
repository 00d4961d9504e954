"""Times on the command line."""

import time

import pytest

from streamlog.cli.records.offsets import Start, parse_start
from streamlog.ui.formatting import parse_time

TEN_UTC = 1_767_607_200_000


@pytest.fixture
def new_york(monkeypatch):
    if not hasattr(time, "tzset"):
        pytest.skip("POSIX only: tzset")
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "EST5")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    "text",
    ["2026-01-05 10:00:00 UTC", "2026-01-05t10:00:00z", "20260105T100000Z", "2026-01-05T12:00:00+0200"],
)
def test_command_line_and_console_accept_the_same_spellings(new_york, text):
    assert (parse_start(text), parse_time(text)) == (Start("timestamp", TEN_UTC), TEN_UTC)


def test_commands_show_the_instant_of_a_time_without_a_zone(new_york, cli):
    text, note = "2026-01-05 10:00", "local time: 2026-01-05 15:00:00 UTC"
    line = b'{"value":"v","timestamp":"%b"}' % text.encode()
    assert note in cli("produce", "t", "--create", "--format", "json", stdin=line).err
    assert note in cli("consume", "t", "--from", text).err
    assert note in cli("consume", "t", "--group", "g", "--to", text).err
    assert note in cli("groups", "reset-offsets", "g", "--to", text).err
    assert note in cli("topics", "delete-records", "t", "--before", text).err
