"""A new class reads every live record as the last one did, or its declaration raises and gives the steps."""

from dataclasses import field, make_dataclass, replace
from decimal import Decimal
from itertools import pairwise, product
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

import streamlog
from streamlog import Streams
from streamlog.client.declarations import declaration_checks
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.flow_registry import end_offset
from streamlog.errors import DeserializationError, SqlError, TopicAlreadyExistsError
from streamlog.testing import MovingClock


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(clock):
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        yield cluster


def dataclass(name="Invoice", **fields):
    specs = [(name, kind, field(default=default)) for name, (kind, default) in fields.items()]
    return make_dataclass(name, [("net", int), *specs])


def struct(omit_defaults=False, **fields):
    specs = [(name, *spec) for name, spec in fields.items()]
    return msgspec.defstruct("Invoice", [("net", int), *specs], omit_defaults=omit_defaults)


def model(**fields):
    return pydantic.create_model("Invoice", net=(int, ...), **fields)


def declare(cluster, cls, table=True, **options):
    return cluster.declare_topic("t", key=str, value=cls, table=table, partitions=2, **options)


def unchanged(key, row):
    return row


@pytest.mark.parametrize("kind", [dataclass, struct, model])
def test_changed_default_needs_the_old_one_to_be_stored(cluster, kind):
    first, old, new = kind(), kind(vat=(Decimal, Decimal("0.19"))), kind(vat=(Decimal, Decimal("0.21")))
    declare(cluster, first).write(first(net=1), key="a")
    declare(cluster, old)
    with pytest.raises(TopicAlreadyExistsError, match=r"lacks 'vat'.*'0.19' to '0.21'.*update_all") as caught:
        declare(cluster, new)
    assert "omits" not in str(caught.value)
    assert declare(cluster, old).update_all(unchanged) == 1
    assert declare(cluster, new).get("a").vat == Decimal("0.19")
    assert declare(cluster, old).get("a").vat == Decimal("0.19")


def test_class_that_omits_defaults_must_stop_that_first(cluster):
    old = struct(True, vat=(int, 19))
    declare(cluster, old).write(old(1), key="a")
    with pytest.raises(TopicAlreadyExistsError, match="omits defaults, so turn that off first"):
        declare(cluster, struct(True, vat=(int, 21)))
    declare(cluster, struct(vat=(int, 19))).update_all(unchanged)
    assert declare(cluster, struct(vat=(int, 21))).get("a").vat == 19


@pytest.mark.parametrize("container", [list, dict, tuple])
def test_changed_default_is_found_in_a_nested_class(cluster, container):
    def holding(line):
        kind = {list: list[line], dict: dict[str, line], tuple: tuple[int, line]}[container]
        return make_dataclass("Order", [("lines", kind)])

    line = dataclass()
    lines = {list: [line(1)], dict: {"x": line(1)}, tuple: (1, line(1))}[container]
    declare(cluster, order := holding(line)).write(order(lines), key="a")
    declare(cluster, holding(dataclass(vat=(int, 19))))
    with pytest.raises(TopicAlreadyExistsError, match=r"lacks 'lines\.vat'"):
        declare(cluster, holding(dataclass(vat=(int, 21))))


@pytest.mark.parametrize("end", ["replaced", "deleted", "expired"])
def test_row_that_is_not_live_does_not_count(cluster, clock, end):
    first, old = dataclass(), dataclass(vat=(int, 19))
    declare(cluster, first, retention_ms="1d").write(first(1), key="a")
    table = declare(cluster, old, retention_ms="1d")
    if end == "expired":
        clock.advance("25h")
    else:
        table.write(old(1) if end == "replaced" else None, key="a")
    assert len(declare(cluster, dataclass(vat=(int, 21)), retention_ms="1d").items()) == (end == "replaced")


def test_widened_default_is_the_same(cluster):
    declare(cluster, first := dataclass()).write(first(1), key="a")
    declare(cluster, dataclass(vat=(int, 19)))
    assert declare(cluster, dataclass(vat=(Decimal, Decimal("19.0")))).get("a").vat == 19


@pytest.mark.parametrize("kind", [dataclass, struct, model])
def test_possible_rename_is_rejected(cluster, kind):
    old = kind(phone=(str, ""))
    declare(cluster, old).write(old(net=1, phone="555"), key="a")
    with pytest.raises(TopicAlreadyExistsError, match=r"'phone'.*'mobile'.*update_all.*later declaration"):
        declare(cluster, kind(mobile=(str | None, None)))
    assert declare(cluster, kind(visits=(int, 0))).get("a").visits == 0


def test_rename_in_steps_keeps_the_values(cluster):
    optional = (str | None, None)
    declare(cluster, old := dataclass(phone=optional)).write(old(1, "555"), key="a")
    both = declare(cluster, dataclass(phone=optional, mobile=optional))
    both.update_all(lambda key, row: replace(row, mobile=row.phone))
    assert declare(cluster, dataclass(mobile=optional)).get("a").mobile == "555"


def test_field_without_values_may_be_replaced(cluster):
    optional = (str | None, None)
    declare(cluster, old := dataclass(phone=optional)).write(old(1), key="a")
    assert declare(cluster, dataclass(mobile=optional)).get("a").mobile is None


def test_alias_reads_both_names_until_the_rows_are_rewritten(cluster):
    declare(cluster, old := model(phone=(str, ""))).write(old(net=1, phone="555"), key="a")
    both = model(mobile=(str, pydantic.Field("", validation_alias=pydantic.AliasChoices("mobile", "phone"))))
    table = declare(cluster, both)
    with pytest.raises(TopicAlreadyExistsError, match="an alias that the class no longer reads"):
        declare(cluster, model(mobile=(str, "")))
    table.update_all(unchanged)
    assert declare(cluster, model(mobile=(str, ""))).get("a").mobile == "555"


@pytest.mark.parametrize(
    ("change", "kept"), [({"vat": (int, 21)}, "default"), ({"vat": (int, 19), "b": (str, "")}, "name")]
)
def test_events_keep_their_defaults_and_names(cluster, change, kept):
    declare(cluster, first := dataclass(a=(str, "")), table=False).write(first(1, "x"))
    declare(cluster, dataclass(a=(str, ""), vat=(int, 19)), table=False)
    with pytest.raises(TopicAlreadyExistsError, match=f"Keep the old {kept}.*changes the old records too"):
        declare(cluster, dataclass(**change), table=False)


First, Optional = dataclass(), dataclass(token=(UUID | None, None))
Required = make_dataclass("Invoice", [("net", int), ("token", UUID)])
Generated = make_dataclass("Invoice", [("net", int), ("token", UUID, field(default_factory=uuid4))])


def backfill(cluster):
    declare(cluster, Optional).update_all(lambda key, row: replace(row, token=row.token or uuid4()))


@pytest.mark.parametrize(("old", "new"), [(First, Required), (Optional, Required), (First, Generated)])
def test_class_is_checked_again_after_an_older_one_has_started(cluster, old, new):
    declare(cluster, First).write(First(1), key="a")
    backfill(cluster)
    declare(cluster, new)
    declare(cluster, old).write(old(2), key="b")
    for _ in range(2):
        with pytest.raises(TopicAlreadyExistsError, match=r"token.*update_all"):
            declare(cluster, new)
    backfill(cluster)
    table = declare(cluster, new)
    assert len(table.find(token=table.get("b").token)) == 1


@pytest.mark.parametrize("next_fields", [{}, {"note": (int, 0)}])
@pytest.mark.parametrize("was_declared", [False, True])
def test_changed_default_is_found_after_a_rollback(cluster, next_fields, was_declared):
    old, new = dataclass(vat=(int, 19)), dataclass(vat=(int, 21), **next_fields)
    for cls in First, old, dataclass(vat=(int, 21)), *[new] * was_declared:
        declare(cluster, cls)
    declare(cluster, First).write(First(1), key="a")
    with pytest.raises(TopicAlreadyExistsError, match="from 19 to 21"):
        declare(cluster, new)
    declare(cluster, old).update_all(unchanged)
    assert declare(cluster, new).get("a").vat == 19


def test_workers_of_two_releases_restart_in_any_order(cluster):
    releases = [
        (dataclass(phone=(str, "")), {"phone": "555"}),
        (dataclass(), {}),
        (dataclass(fax=(str, ""), vat=(int, 19)), {}),
        (struct(True, fax=(str, ""), vat=(int, 21)), {}),
        (dataclass(fax=(str, "")), {}),
    ]
    declare(cluster, releases[0][0])
    for number, pair in enumerate(pairwise(releases)):
        for order in product((0, 1), repeat=3):
            for index in 1, *order, 0:
                cls, values = pair[index]
                declare(cluster, cls).write(cls(1, **values), key=f"{number} {index}")
        if number == 1:
            declare(cluster, pair[1][0]).update_all(unchanged)


def test_repeated_declaration_reads_and_writes_nothing(cluster, monkeypatch):
    for cls in Optional, Required, Optional, Required:
        declare(cluster, cls)
    monkeypatch.delattr(declaration_checks, "_Side")
    for cls, writes in (Required, 0), (Optional, 1), (Optional, 0):
        before = end_offset(cluster)
        declare(cluster, cls)
        assert end_offset(cluster) == before + writes


def test_lookup_names_a_backfill_if_the_old_program_is_still_writing(cluster):
    old, new = declare(cluster, Optional), declare(cluster, Required)
    old.write(Optional(1), key="a")
    with pytest.raises(DeserializationError, match="update_all"):
        new.find(net=2)
    backfill(cluster)
    assert new.find(net=2) == []


def run_reader(cluster, kind, table):
    seen = []
    if kind == "application":
        app = Streams(cluster, "audit")
        app.stream(table).peek(seen.append)
        app.run(stop_at_end=True)
    else:
        reader = cluster.consumer_group if kind == "group" else cluster.share_group
        reader("audit", [table]).run(lambda record: seen.append(record.value), stop_at_end=True)
    return seen


@pytest.mark.parametrize("new", [Required, Generated])
@pytest.mark.parametrize("kind", ["group", "queue", "application"])
def test_replaced_row_counts_until_its_readers_have_read_it(cluster, kind, new):
    first = declare(cluster, First)
    first.write(First(1), key="a")
    run_reader(cluster, kind, first)
    first.write(First(2), key="a")
    backfill(cluster)
    with pytest.raises(TopicAlreadyExistsError, match=f"{kind} 'audit' has yet to read.*earlier class"):
        declare(cluster, new)
    run_reader(cluster, kind, declare(cluster, Optional))
    table = declare(cluster, new)
    table.write(row := new(3, uuid4()), key="a")
    assert run_reader(cluster, kind, table) == [row]


def test_compaction_lets_new_readers_pass_a_replaced_row(cluster):
    declare(cluster, First).write(First(1), key="a")
    backfill(cluster)
    table = declare(cluster, Required)
    with pytest.raises(DeserializationError, match="streamlog topics compact t`"):
        list(table.read())
    with pytest.raises(DeserializationError):
        run_reader(cluster, "group", table)
    cluster.consumer_group("audit").delete()
    admin_of(cluster).compact("t")
    assert (
        [record.value for record in table.read()] == run_reader(cluster, "group", table) == [table.get("a")]
    )


def test_field_is_removed_from_a_class_that_forbids_extra_ones(cluster):
    old, new = model(__config__={"extra": "forbid"}, fax=(str, "")), model(__config__={"extra": "forbid"})
    declare(cluster, old).write(old(net=1, fax="555"), key="a")
    for _ in range(2):
        with pytest.raises(TopicAlreadyExistsError, match=r"ignores extra fields.*replace=True.*update_all"):
            declare(cluster, new)
        declare(cluster, model()).update_all(unchanged)
    declare(cluster, model(), replace=True).update_all(unchanged)
    assert declare(cluster, new).get("a") == new(net=1)


Confirm, Remind, Survey = dataclass("Confirm"), dataclass("Remind"), dataclass("Survey")


def queue_after_survey(cluster, handle=lambda job: None, delays_first=False):
    tasks = declare(cluster, Confirm | Remind | Survey, table=False)
    tasks.write(Confirm(1), partition=0)
    tasks.write(Survey(2), partition=0)
    queue = cluster.share_group("workers", [tasks])
    if delays_first:
        with queue.consumer() as consumer:
            first, second = consumer.poll(10)
            consumer.acknowledge(first, "release", delay="1h")
            consumer.acknowledge(second)
    else:
        queue.run(handle, retries=0, stop_at_end=True)
    return tasks


@pytest.mark.parametrize("delays_first", [False, True])
def test_finished_job_does_not_count(cluster, delays_first):
    queue_after_survey(cluster, delays_first=delays_first)
    declare(cluster, Confirm | Remind, table=False).write(Remind(3))
    assert cluster.sql("SELECT COUNT(*) FROM t")[0][0] == 3


@pytest.mark.parametrize("reason", ["waiting", "failed", "other_queue", "group"])
def test_job_counts_while_something_can_read_it(cluster, reason):
    tasks = queue_after_survey(cluster, lambda job: 1 / (reason != "failed"))
    if reason == "waiting":
        tasks.write(Survey(3))
    elif reason == "other_queue":
        cluster.share_group("auditors", [tasks])
    elif reason == "group":
        cluster.consumer_group("audit", [tasks]).run(lambda record: None, stop_at_end=True)
    with pytest.raises(TopicAlreadyExistsError, match="Survey"):
        declare(cluster, Confirm | Remind, table=False)


class Net(pydantic.BaseModel):
    net: int


class Gross(Net):
    @pydantic.computed_field
    @property
    def total(self) -> int | None:
        return 2 * self.net or None


def with_new_computed_field(cluster, table):
    old = declare(cluster, Net, table)
    for number in range(1, 4):
        old.write(Net(net=number), key=f"old {number}")
    topic = declare(cluster, Gross, table)
    topic.write(Gross(net=10), key="new")
    topic.write(Gross(net=0), key="none")
    return topic


@pytest.mark.parametrize("table", [False, True])
@pytest.mark.parametrize(
    "query",
    [
        "SELECT SUM(total) FROM t",
        "SELECT key FROM t WHERE total = 2",
        "SELECT total FROM t WHERE key = 'old 1'",
        "SELECT MAX(total) FROM (SELECT * FROM t)",
    ],
)
def test_query_of_a_computed_field_that_a_row_lacks_raises(cluster, table, query):
    with_new_computed_field(cluster, table)
    for _ in range(4):  # later executions use the caches
        assert sum(row.total is None for row in cluster.sql("SELECT * FROM t")) == 4
        with pytest.raises(SqlError, match=f"computed field 'total'.*{'update_all' if table else 'in SQL'}"):
            cluster.sql(query)


def test_computed_field_can_be_tested_for_null_and_stored(cluster):
    table = with_new_computed_field(cluster, True)
    for query, expected in {
        "SELECT COUNT(*) FROM t WHERE total IS NULL": 4,
        "SELECT SUM(total) FROM t WHERE total IS NOT NULL": 20,
        "SELECT SUM(COALESCE(total, 2 * net)) FROM t": 32,
        "SELECT total FROM t WHERE key = 'new'": 20,
        "SELECT SUM(total) FROM t WHERE net > 5": 20,
    }.items():
        assert [cluster.sql(query)[0][0] for _ in range(3)] == [expected] * 3
    assert table.update_all(unchanged) == 3
    assert cluster.sql("SELECT SUM(total) FROM t")[0][0] == 32
