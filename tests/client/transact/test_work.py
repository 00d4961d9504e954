"""The moment at which a `transact` function reads, and the changes that make it run again."""

import enum
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from dataclasses import dataclass
from typing import Annotated
from uuid import UUID

import msgspec
import pydantic
import pytest

from streamlog.client.producing.committer import Committer
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.transact.calls import _Calls
from tests.laws.rivals import before_next_call
from tests.support.open_transactions import OtherTransaction
from tests.support.sharing import guest_of


@dataclass
class Booking:
    item: str
    day: int = 0


@pytest.fixture
def cluster(streamlog_cluster):
    return streamlog_cluster


def declare(cluster, name="t", value=Booking, **options):
    return cluster.declare_topic(name, key=int, value=value, table=True, partitions=2, **options)


def elsewhere(table, row, key):
    Context().run(table.write, row, key=key)


READS = {
    "get": lambda transaction, table: transaction.get(table, 1),
    "items": lambda transaction, table: dict(transaction.items(table)).get(1),
    "find": lambda transaction, table: dict(transaction.find(table, item="saw")).get(1),
}
each_read = pytest.mark.parametrize("read", READS.values(), ids=READS)


@each_read
@pytest.mark.parametrize("second", READS.values(), ids=READS)
@pytest.mark.parametrize("writes", [False, True])
def test_reads_agree_about_an_expiring_row(cluster, streamlog_clock, read, second, writes):
    table, other, seen = declare(cluster, retention_ms="60s"), declare(cluster, "other"), []
    written_ms = table.write(row := Booking("saw"), key=1).timestamp

    def function(transaction):
        first = read(transaction, table)
        streamlog_clock.set_wall_ms(written_ms + 61_000)  # unlike `advance`, this starts no cleaner
        seen.append((first, second(transaction, table)))
        if writes:
            transaction.write(other, row, key=2)

    cluster.transact(function)
    assert seen == [(row, row), (None, None)][: 1 + writes]


@each_read
def test_function_without_writes_is_called_once_if_its_reads_were_current_together(cluster, read):
    table, other, calls = declare(cluster), declare(cluster, "other"), []
    table.write(Booking("saw"), key=1)

    def report(transaction):
        calls.append(read(transaction, table))
        elsewhere(other if read is READS["items"] else table, Booking("axe"), 2)
        transaction.get(other, 3), transaction.get(table, 3)
        elsewhere(table, Booking("saw", 5), 1)

    cluster.transact(report)
    assert calls == [Booking("saw")]


@each_read
@pytest.mark.parametrize("kind", ["copy", "index", "scan"])
def test_report_over_two_tables_ends_although_they_change_in_each_call(cluster, read, kind, monkeypatch):
    if kind == "scan":
        monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", "0")
    tables, days = [declare(cluster, name, index=kind == "index") for name in "ab"], []

    def write_both(transaction):
        for table in tables:
            transaction.write(table, Booking("saw", len(days)), key=1)

    def report(transaction):
        first = read(transaction, tables[0])
        days.append(first.day)
        Context().run(cluster.transact, write_both)
        return first.day, read(transaction, tables[1]).day

    cluster.transact(write_both)
    assert cluster.transact(report) == (1, 1)
    assert days == [0, 1]
    assert [table.get(1).day for table in tables] == [2, 2]


@pytest.mark.parametrize("rival_key", [1, 2])
@pytest.mark.parametrize("step", range(3))
def test_write_at_any_step_of_the_second_read_is_not_lost(cluster, rival_key, step, monkeypatch):
    views, steps, calls = LogFollower.views, [], []

    def views_before_a_rival(follower):
        offsets = views(follower)
        if steps and steps.pop():
            elsewhere(table, 100, rival_key)
        return offsets

    monkeypatch.setattr(LogFollower, "views", views_before_a_rival)
    table = declare(cluster, value=int)

    def increment(transaction):
        for key in 1, 2:
            elsewhere(table, 0, 3)  # so each row is read at other offsets
            transaction.write(table, transaction.get(table, key, 0) + 1, key=key)
        if not calls:
            steps.extend([True] + [False] * step)
        calls.append(None)

    cluster.transact(increment)
    assert not steps
    assert table.get(rival_key) in (100, 101)


def test_change_that_compaction_has_removed_is_noticed(cluster):
    table = declare(cluster, min_cleanable_dirty_ratio=0)
    other, seen = declare(cluster, "other"), []
    table.write(Booking("saw"), key=1)

    def report(transaction):
        first = transaction.get(table, 1)
        if not seen:
            elsewhere(table, Booking("saw", 1), 1)
        seen.append(first)
        transaction.get(other, 1)
        if len(seen) == 1:
            elsewhere(table, Booking("saw", 2), 1)
            Context().run(cluster.clean)

    cluster.transact(report)
    assert [row.day for row in seen] == [0, 2]


CHANGES = {
    "added": (Booking("saw"), 3, 2),
    "changed": (Booking("saw", 5), 1, 2),
    "moved_in": (Booking("saw"), 2, 2),
    "moved_out": (Booking("axe"), 1, 2),
    "removed": (None, 1, 2),
    "other_added": (Booking("axe"), 3, 1),
    "other_changed": (Booking("drill"), 2, 1),
    "other_removed": (None, 2, 1),
}


@pytest.mark.parametrize(("row", "key", "call_count"), CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize("stage", [(_Calls, "_commit"), (Committer, "commit")], ids=["function", "request"])
def test_only_a_change_of_the_matches_repeats_the_call(cluster, row, key, call_count, stage, monkeypatch):
    table, other, seen = declare(cluster), declare(cluster, "other"), []
    table.write(Booking("saw"), key=1)
    table.write(Booking("axe"), key=2)

    def function(transaction):
        seen.append(transaction.find(table, item="saw"))
        transaction.write(other, Booking("log"), key=1)

    before_next_call(monkeypatch, *stage, lambda: table.write(row, key=key))
    cluster.transact(function)
    assert (len(seen), seen[-1]) == (call_count, table.find(item="saw"))


def test_find_includes_the_functions_own_writes(cluster):
    table = declare(cluster)
    for key in 1, 2:
        table.write(Booking("saw"), key=key)

    def function(transaction):
        transaction.write(table, None, key=1)
        transaction.write(table, Booking("axe"), key=2)
        transaction.write(table, Booking("saw"), key=3)
        return [[key for key, _ in transaction.find(table, item=item)] for item in ("saw", "axe")]

    assert cluster.transact(function) == [[3], [2]]


def test_found_row_keeps_the_fields_of_a_newer_class(cluster):
    @dataclass
    class Newer(Booking):
        note: str = ""

    table, newer = declare(cluster), declare(cluster, value=Newer)
    newer.write(Newer("saw", note="kept"), key=1)

    def postpone(transaction):
        for key, row in transaction.find(table, item="saw"):
            transaction.write(table, Booking(row.item, 2), key=key)

    cluster.transact(postpone)
    assert newer.get(1) == Newer("saw", 2, "kept")


@pytest.mark.parametrize("commits", [True, False])
def test_find_waits_only_for_an_open_transaction_that_may_change_its_result(cluster, commits, monkeypatch):
    table = declare(cluster)

    def book(transaction):
        transaction.write(table, Booking("log"), key=9)
        return transaction.find(table, item="saw")

    with OtherTransaction(cluster) as other:
        other.send(table, Booking("axe"), 1)
        before_next_call(monkeypatch, _Calls, "pause", lambda: other.end(commits))
        assert cluster.transact(book) == []
        other.send(table, Booking("saw"), 2)
        assert cluster.transact(book) == [(2, Booking("saw"))] * commits


class Kind(enum.Enum):
    SAW = "saw"
    AXE = "axe"


class Packed(msgspec.Struct, rename="upper", omit_defaults=True):
    item: Kind = Kind.AXE


@dataclass
class Owned:
    item: UUID | None


class Model(pydantic.BaseModel):
    item: int
    note: Annotated[str, pydantic.AfterValidator(str.strip)] = ""


@pytest.mark.parametrize(
    ("value", "wanted", "other"),
    [
        (Booking, "saw", Booking("axe")),
        ("json", "saw", {"item": None}),
        ("msgpack", "saw", {"day": 1}),
        (Packed, Kind.SAW, Packed()),
        (Owned, UUID(int=1), Owned(UUID(int=2))),
        (Owned, None, Owned(UUID(int=2))),
        (Model, 1, Model(item=2)),
    ],
)
def test_commit_succeeds_although_another_row_precedes_each_request(
    tmp_path, value, wanted, other, monkeypatch
):
    def commit(committer, request, timeout_ms):
        if request.rows:
            requests.append(request)
            assert len(requests) == 1
            table.write(other, key=2)
        return original(committer, request, timeout_ms)

    original, requests = Committer.commit, []
    monkeypatch.setattr(Committer, "commit", commit)
    with guest_of(tmp_path, sync="off") as cluster:
        table = declare(cluster, value=value)
        cluster.transact(lambda own: (own.find(table, item=wanted), own.write(table, other, key=1)))
        assert table.get(1) == other


@dataclass
class Lowered:
    item: str

    def __post_init__(self):
        self.item = self.item.lower()


class Validated(pydantic.BaseModel):
    item: Annotated[str, pydantic.AfterValidator(str.lower)]


class Configured(pydantic.BaseModel, str_to_lower=True):
    item: str


class Rewritten(pydantic.BaseModel):
    item: str

    @pydantic.model_validator(mode="after")
    def normalize(self):
        self.item = self.item.lower()
        return self


class Lenient(enum.Enum):
    SAW = "saw"

    @classmethod
    def _missing_(cls, value):
        return cls.SAW


@dataclass
class WithLenient:
    item: Lenient


@dataclass
class WithDefault:
    item: str = "saw"


@pytest.mark.parametrize(
    ("value", "wanted", "stored"),
    [
        *[(cls, "saw", b'{"item":"SAW"}') for cls in (Lowered, Validated, Configured, Rewritten)],
        (WithLenient, Lenient.SAW, b'{"item":"SAW"}'),
        (WithDefault, "saw", b"{}"),
        (Booking, "saw", b'{"item": "s\\u0061w"}'),
        (Owned, UUID(int=10), b'{"item":"0000000000000000000000000000000A"}'),
        (Model, 1, b'{"item":"1"}'),
        ("json", 1, b'{"item":1.0}'),
        ("json", None, b"{}"),
    ],
)
def test_match_in_another_stored_form_is_a_conflict(cluster, value, wanted, stored, monkeypatch):
    table, other, counts = declare(cluster, value=value), declare(cluster, "other"), []

    def function(transaction):
        counts.append(len(transaction.find(table, item=wanted)))
        transaction.write(other, Booking("log"), key=1)

    before_next_call(monkeypatch, Committer, "commit", lambda: cluster.topic("t").write(stored, key=b"1"))
    cluster.transact(function)
    assert counts == [0, 1]


def test_other_row_does_not_repeat_a_call_whose_field_is_converted(cluster, monkeypatch):
    table, calls = declare(cluster, value=Lowered), []

    def function(transaction):
        calls.append(transaction.find(table, item="saw"))
        transaction.write(table, Lowered("saw"), key=1)

    before_next_call(monkeypatch, Committer, "commit", lambda: table.write(Lowered("axe"), key=2))
    cluster.transact(function)
    assert (calls, len(table.items())) == ([[]], 2)


@pytest.mark.parametrize("value", [Booking, Lowered])
def test_racing_callers_keep_a_field_unique(cluster, value):
    table = declare(cluster, value=value)

    def register(key):
        def function(transaction):
            if is_free := not transaction.find(table, item=f"item {key // 12}"):
                transaction.write(table, value(f"item {key // 12}"), key=key)
            return is_free

        return cluster.transact(function)

    with ThreadPoolExecutor(12) as pool:
        assert sum(pool.map(register, range(120))) == 10
    assert len({row.item for _, row in table.items()}) == len(table.items()) == 10
