"""The checks of a keyed import do not depend on the number of earlier records, and do not read them all."""

from __future__ import annotations

import os
import re
from datetime import date, timedelta
from itertools import count
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.client.reading.log_follower import LogFollower
from streamlog.connectors.files import imported_keys, repeated_keys
from streamlog.connectors.running.replaced_rows import has_row_keys
from tests.connectors import importing
from tests.support import waiting

MODIFICATION_TIMES = count(1_700_000_000, 60)


@pytest.fixture(autouse=True)
def inbox(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(imported_keys, "STEP_OFFSETS", 7)
    Path("in").mkdir()
    cluster.create_topic("t", partitions=3, retention_ms=-1)


def deliver(name, keys):
    """Write a file of rows, given its name or the number of its day."""
    name = f"prices-{date(2025, 1, 1) + timedelta(name)}" if isinstance(name, int) else name
    modified = next(MODIFICATION_TIMES)
    Path("draft").write_text("sku,price\n" + "".join(f"s{key},{modified}\n" for key in keys))
    os.utime("draft", (modified, modified))
    os.replace("draft", f"in/{name}.csv")  # a running source must not see it with another content or time


def run(cluster, **options):
    importing.copy(cluster, connectors.files("in", format="csv", key="sku", **options))


@pytest.mark.parametrize("keys_max", [3, 1_000_000])
@pytest.mark.parametrize("runs", ["one_run", "daily_runs", "archived"])
@pytest.mark.parametrize(
    ("late_keys", "overwritten"),
    [([39], "01-08"), ([*range(100, 110), 15], "01-04"), ([0, 100], None), ([100], None)],
    ids=["newest_row", "older_row", "row_of_an_earlier_day", "new_row"],
)
def test_a_late_file_is_reported_whatever_the_limit(
    cluster, monkeypatch, caplog, keys_max, runs, late_keys, overwritten
):
    monkeypatch.setattr(repeated_keys, "KEYS_MAX", keys_max)
    for day in (0, 1, 3, 4, 5, 6, 7):
        deliver(day, range(5 * day, 5 * day + 5))
        if runs != "one_run":
            run(cluster, append=True)
        if runs == "archived":
            os.remove(*Path("in").iterdir())
    run(cluster, append=True)
    assert not caplog.messages
    deliver(2, late_keys)
    run(cluster, append=True)
    reported = re.findall(r"01-03.csv arrived late .* newer ones from in/prices-2025-(\S+).csv", caplog.text)
    assert reported == ([overwritten] if overwritten else [])
    assert len(caplog.messages) == len(reported)


@pytest.mark.parametrize("keys_max", [3, 1_000_000])
def test_a_late_file_is_reported_by_a_source_that_keeps_running(cluster, monkeypatch, caplog, keys_max):
    monkeypatch.setattr(repeated_keys, "KEYS_MAX", keys_max)
    for day in (0, 2):
        deliver(day, range(10 * day, 10 * day + 10))
    with connectors.Worker(cluster) as worker:
        worker.source("s", connectors.files("in", format="csv", key="sku", append=True), to="t")
        waiting.until(lambda: worker.copied == 20)
        deliver(1, [29])
        waiting.until(lambda: worker.copied == 21)
    assert "arrived late" in caplog.text


@pytest.mark.parametrize("searches_max", [0, 4])
def test_a_correction_of_an_old_file_counts_its_current_rows(cluster, monkeypatch, caplog, searches_max):
    monkeypatch.setattr(repeated_keys, "SEARCHES_MAX", searches_max)
    for name, keys in [
        ("north", range(20)),
        ("south", range(20, 40)),
        ("fix", [0, 1]),
        ("west", range(40, 60)),
    ]:
        deliver(name, keys)
        run(cluster, append=True)
    deliver("second_fix", [2, 3, 4, 99])
    run(cluster)
    [message] = caplog.messages
    assert "second_fix.csv repeats keys of an earlier file, and lacks 15 rows of it" in message


def test_keys_that_repeat_within_any_earlier_file_identify_no_rows(cluster, caplog):
    for day, customers in enumerate([[1, 1, 2], [3, 4], [3, 5]]):
        deliver(day, customers)
        run(cluster)
    assert not has_row_keys(cluster, "t") and not caplog.messages


@pytest.fixture
def counts(monkeypatch):
    """A list whose last item counts the records that the checks read."""

    def counted(self, *arguments):
        for part in read_spans(self, *arguments):
            counts[-1] += len(part)
            yield part

    counts = []
    read_spans = LogFollower.read_spans
    monkeypatch.setattr(LogFollower, "read_spans", counted)
    return counts


@pytest.mark.parametrize("is_dated", [True, False], ids=["dated", "same_name"])
def test_the_next_file_of_a_series_reads_only_the_newest_records(cluster, counts, caplog, is_dated):
    for day in range(24):
        deliver(day if is_dated else "prices", range(30 + (day > 3) + (day > 22)))
        counts.append(0)
        run(cluster)
    assert 0 < counts[23] <= 1.5 * counts[4]  # each of these two has a new key
    assert not caplog.messages


@pytest.mark.parametrize("keys_max", [3, 1_000_000])
@pytest.mark.parametrize("shared_key", [None, 1_000])
def test_a_backfill_does_not_read_the_topic_for_each_file(
    cluster, monkeypatch, counts, caplog, keys_max, shared_key
):
    monkeypatch.setattr(repeated_keys, "KEYS_MAX", keys_max)
    counts.append(0)
    deliver(100, range(1_000, 1_300))
    run(cluster, append=True)
    for day in range(30):
        deliver(day, [day, shared_key] if shared_key and day == 20 else [day])
    run(cluster, append=True)
    assert counts[0] < 10 * 300
    assert re.findall(r"(\d\d-\d\d).csv arrived late", caplog.text) == (["01-21"] if shared_key else [])


def test_a_backfill_does_not_read_keys_that_the_source_remembers(cluster, counts, caplog):
    counts.append(0)
    deliver(100, range(1_000, 1_300))
    with connectors.Worker(cluster) as worker:
        worker.source("s", connectors.files("in", format="csv", key="sku", append=True), to="t")
        waiting.until(lambda: worker.copied == 300)
        for day in range(3):
            deliver(day, [day])
            waiting.until(lambda day=day: worker.copied == 301 + day)
    assert counts == [0] and not caplog.messages
