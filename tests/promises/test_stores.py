"""Stores in the forms of earlier releases are read as they are, and are upgraded in one step at the first start."""

import subprocess
import sys
from decimal import Decimal
from functools import cache
from pathlib import Path

import pytest

from streamlog.streams import Streams, col, count, session, sum_
from streamlog.streams.deployment import old_forms
from tests.promises.archives import START_MS, archives, extract, open_after, scratch_directory
from tests.promises.contents import contents
from tests.promises.stores import (
    OUTPUTS,
    STORES,
    WITHOUT_DISTINCT,
    Sale,
    counts,
    program,
    run_round,
    send_round,
    start_stores,
)

KILLED = """
import os, sys
from contextlib import contextmanager
from streamlog.streams.deployment import lifecycle, rewriting
from tests.promises.archives import open_after
from tests.promises.stores import program

def step(name):
    if name == sys.argv[2]:
        os._exit(9)

@contextmanager
def upgrading(*arguments, real=rewriting.upgrading):
    with real(*arguments) as (producer, offsets):
        yield producer, offsets
        producer.flush()
        step("before the commit")
    step("after the commit")

def write_recorded(cluster, name, entries, real=lifecycle.write_recorded):
    real(cluster, name, entries)
    if lifecycle.MANIFEST in entries:
        step("after the manifest")

rewriting.upgrading, lifecycle.write_recorded = upgrading, write_recorded
os.chdir(sys.argv[1])
with open_after(3) as cluster:
    program(cluster, sys.argv[3] == "True").run(stop_at_end=True)
"""


WITH_OLD_ENTRIES = [path for path in archives("stores") if path.parent.name in ("a4b9e957", "6771d1de")]


@pytest.fixture(params=archives("stores"), ids=lambda path: path.parent.name)
def has_distinct(request, tmp_path, monkeypatch):
    """Extract an archive into the current directory."""
    monkeypatch.chdir(tmp_path)
    extract(request.param, tmp_path)
    return request.param.parent.name not in WITHOUT_DISTINCT


@pytest.fixture
def oldest(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    extract(Path(__file__).parent / "a4b9e957" / "stores.zip", tmp_path)
    with open_after(3, sync="off") as cluster:
        yield cluster


def stores_of(app):
    found = {name: sorted(app.store(name).items()) for name in STORES}
    # The state of max_ does not show that its string was a date, until the next date arrives.
    found["mixed"] = [(key, {**row, "day": str(row["day"])}) for key, row in found["mixed"]]
    return found


def resumed(has_distinct, compacts=False):
    """Run the remaining rounds, each after a restart. Return the stores, outputs and query results after each."""
    results = []
    for number in (1, 2):
        with open_after(3, sync="off") as cluster:
            app = run_round(cluster, number, has_distinct)
            outputs = {
                topic: sorted((record.key, record.value or b"") for record in cluster.topic(topic).read())
                for topic in OUTPUTS
                if topic in cluster.topics
            }
            results.append((stores_of(app), outputs, counts(cluster)))
            if compacts:
                cluster.clean()
    return results


@cache
def expected(has_distinct):
    """Return the first stores and the later results of the same program in a new directory."""
    with scratch_directory():
        start_stores(has_distinct)
        with open_after(3, mode="r") as cluster:
            first = stores_of(program(cluster, has_distinct))
        return first, resumed(has_distinct)


def test_results_of_a_new_directory():
    first, (_, (stores, outputs, queries)) = expected(True)
    assert first["total"] == [("a", Decimal("3.30")), ("b", Decimal("1.10")), ("e", Decimal("1.10"))]
    assert stores["mixed"][0] == (
        "ann",
        {"n": 6, "total": Decimal("6.60"), "item": "tea", "day": "2026-01-03"},
    )
    assert (b"ann@%d-%d" % (START_MS, START_MS + 50_000), b"5.50") in [
        (key, value.strip(b'"')) for key, value in outputs["closed"]
    ]
    assert [value for key, value in outputs["paid"] if key == b"bob"] == [
        *(b'["egg",null]', b'["tea","cash"]', b'["tea","cash"]')
    ]
    assert outputs["firsts"].count((b"ann", b"late")) == 1
    assert queries[0] == [("a", 4, 1), ("b", 2, 1), ("e", 2, 1)]


@pytest.mark.parametrize("compacts", [False, True])
def test_application_and_queries_resume(has_distinct, compacts):
    assert resumed(has_distinct, compacts) == expected(has_distinct)[1]


def test_stores_are_read_before_the_upgrade_and_nothing_changes(has_distinct):
    with open_after(3, mode="r") as cluster:
        before = contents(cluster)
        app = program(cluster, has_distinct)
        assert stores_of(app) == expected(has_distinct)[0]
        assert all(finding.is_safe and not finding.remedies for finding in app.plan().findings)
        assert contents(cluster) == before


def test_reader_follows_the_upgrade(oldest):
    reader = program(oldest, False)
    assert stores_of(reader) == expected(False)[0]
    run_round(oldest, 1, False)
    assert stores_of(reader) == expected(False)[1][0][0]


def test_changelogs_are_searched_only_once(has_distinct, monkeypatch):
    with open_after(3, sync="off") as cluster:
        program(cluster, has_distinct).run(stop_at_end=True)
        for kind in (old_forms._OldStates, old_forms._OldJoinRecords, old_forms._OldDistinctEntries):
            monkeypatch.delattr(kind, "is_old")
        run_round(cluster, 1, has_distinct)
        assert stores_of(program(cluster, has_distinct)) == expected(has_distinct)[1][0][0]


@pytest.mark.parametrize("has_distinct", WITH_OLD_ENTRIES, ids=lambda path: path.parent.name, indirect=True)
@pytest.mark.parametrize("moment", ["before the commit", "after the commit", "after the manifest"])
def test_kill_during_the_upgrade_loses_nothing(has_distinct, moment, tmp_path):
    command = [sys.executable, "-c", KILLED, str(tmp_path), moment, str(has_distinct)]
    killed = subprocess.run(command, cwd=Path(__file__).parents[2], timeout=100)
    assert killed.returncode == 9
    with open_after(3, mode="r") as cluster:
        assert stores_of(program(cluster, has_distinct)) == expected(has_distinct)[0]
    assert resumed(has_distinct) == expected(has_distinct)[1]


def test_upgrade_together_with_an_edit(oldest):
    send_round(oldest, 1)
    app = Streams(oldest, "till")
    by_buyer = app.stream("sales", key="str", value=Sale).group_by_key()
    by_buyer.window(session("30s", grace="10m")).aggregate("sessions", total=sum_(col.price), n=count())
    if not app.plan().can_run:
        app.accept("sessions")
    app.run(stop_at_end=True)
    totals = [(key, window.value["total"]) for key, window in sorted(app.store("sessions").items())]
    assert totals == [("ann", Decimal("5.50")), ("bob", Decimal("2.20")), ("eve", Decimal("1.10"))]


def test_decimal_that_waits_in_a_repartition_topic_as_a_string_is_added(oldest):
    with oldest.producer() as producer:
        producer.send("till-total-repartition", b"\x94\x91\xc0\xa40.05\xc0\xc0", key=b"a", timestamp=START_MS)
    assert run_round(oldest, 1, False).store("total")["a"] == Decimal("5.55")
