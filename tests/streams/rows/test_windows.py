"""Window assignment matches a record-at-a-time model, with and without the C extension."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.streams.rows import windows as module
from streamlog.streams.rows.windows import hopping, share_out, tumbling

WINDOWS = st.sampled_from(
    [
        tumbling(size_ms=10),
        tumbling(size_ms=10, grace_ms=25),
        hopping(size_ms=10, advance_ms=3),
        hopping(size_ms=10, advance_ms=5, grace_ms=7),
        hopping(size_ms=10, advance_ms=1),
    ]
)
STEPS = st.lists(st.integers(-30, 30), min_size=1, max_size=40)


def times_of(steps, start_ms, gap_ms):
    """Return out-of-order timestamps, with a gap of `gap_ms` in the middle."""
    times, now = [], start_ms
    for index, step in enumerate(steps):
        now = max(0, now + step + (gap_ms if index == len(steps) // 2 else 0))
        times.append(now)
    return times


def one_by_one(times, now_ms, windows):
    """Return each window's rows, the stream time and the late rows, by the rules of Kafka Streams."""
    shares, late = {}, []
    for row, time in enumerate(times):
        now_ms = max(now_ms, time)
        taken = [
            start for start in windows.starts(time) if start + windows.size_ms + windows.grace_ms > now_ms
        ]
        for start in taken:
            shares.setdefault(start, []).append(row)
        if not taken:
            late.append(row)
    return shares, now_ms, late


@given(STEPS, st.sampled_from([0, 5, 1_000_003]), st.sampled_from([0, 10**11]), st.integers(-1, 40), WINDOWS)
def test_rows_are_assigned_to_the_windows_that_contain_them(steps, start_ms, gap_ms, ahead_ms, windows):
    times = times_of(steps, start_ms, gap_ms)
    now_ms = -1 if ahead_ms < 0 else times[0] + ahead_ms
    rows, names = list(range(len(times))), [f"row {row}" for row in range(len(times))]
    expected, expected_now_ms, expected_late = one_by_one(times, now_ms, windows)
    found = [share_out(times, [rows, names], now_ms, windows)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "_share_out", None)
        found.append(share_out(times, [rows, names], now_ms, windows))
    for shares, found_now_ms, late in found:
        assert (found_now_ms, late) == (expected_now_ms, expected_late)
        assert [(start, newest, *columns) for start, newest, columns in shares] == [
            (start, max(times[row] for row in some), some, [names[row] for row in some])
            for start, some in sorted(expected.items())
        ]
