"""Scenarios that follow the warnings and errors of applications."""

from __future__ import annotations

from dataclasses import make_dataclass
from datetime import datetime, timezone
from decimal import Decimal

from streamlog import col, count, max_, sum_, tumbling
from streamlog.connectors import resend
from streamlog.files.column_types import HEADER
from streamlog.streams.running.main_loop import opened
from tests.streams.remedies.findings import CALL, counting
from tests.streams.remedies.shop import follows, hourly, quoted, summing, totals
from tests.streams.scenes import DAY, HOUR, KEYS, START, latest, send, warned, written


def future_ms():
    return int(datetime.now(timezone.utc).timestamp() * 1000) + HOUR // 2


def windowed(emit="updates", is_moved=False, **options):
    def build(app, sales):
        groups = (sales.repartition(3) if is_moved else sales).group_by_key()
        groups.window(tumbling("1h", **options)).aggregate("totals", sum_(col.n)).emit(emit).to("out")

    return build


def rebuild(shop, app, message):
    """Make the call in a message. If input has expired, follow the refusal first."""
    if shop.expires:
        shop.call(shop.error(shop.call, message, CALL, app=app, store="totals"), CALL, app=app)
    shop.call(message, CALL, app=app, store="totals")


def start_over(shop, *builds, **options):
    """Run a corrected program on the same input, and return its output."""
    shop.app(*builds, **options).reset()
    shop.cluster.delete_topic("out")
    shop.run(*builds, **options)
    return latest(shop.cluster, "out")


# -- time ----------------------------------------------------------------------------------------------------


@follows("[idle-partition-holds-results]", expires=True)
def idle_partition(shop):
    send(shop.cluster, "sales", [("a", {"n": 1}, START + DAY)])
    shop.run(windowed("final")), shop.age()
    option = quoted(shop.warning("idle-partition-holds-results"), r"`(\w+)=True`")
    shop.run(windowed("final"), **{option: True})
    assert sorted(written(shop.cluster, "out")) == sorted(hourly(shop.sales).items())


def wrong_clock(shop, emit, is_moved):
    build = windowed(emit, is_moved)
    shop.run(build)
    send(shop.cluster, "sales", [(key, {"n": 1}, future_ms()) for key in "ad"])
    shop.run(build), shop.sell(), shop.run(build), shop.age()
    message = shop.warning("late-records")
    app = shop.app(build, source={"max_ahead": quoted(message, "max_ahead='(.*?)'")}, on_error="skip")
    rebuild(shop, app, message.partition("Then")[2])
    shop.sell(), app.run(stop_at_end=True)
    assert latest(shop.cluster, "out") == hourly(shop.sales[:-8] if emit == "final" else shop.sales)


@follows("pass max_ahead=", expires=True)
def wrong_clock_and_updates(shop):
    wrong_clock(shop, "updates", False)


@follows("pass max_ahead=", expires=True)
def wrong_clock_and_final_results(shop):
    wrong_clock(shop, "final", True)


@follows("[late-records]", "With a longer grace", expires=True)
def late_records(shop):
    shop.sell(), shop.sell()
    late = [("a", {"n": 1000}, START + 2 * HOUR + HOUR // 2)]
    send(shop.cluster, "sales", late), shop.run(windowed("final")), shop.age()
    app = shop.run(windowed("final", grace="45m"))
    rebuild(shop, app, shop.warning("late-records"))
    for _ in range(2):
        assert latest(shop.cluster, "out") == hourly(shop.sales[:24] + late)
        shop.sell(), app.run(stop_at_end=True)
    assert latest(shop.cluster, "out") == hourly(shop.sales[:32] + late)


@follows("[idle-partition-holds-results]", "pass max_ahead=", expires=True)
def idle_partition_and_a_wrong_clock(shop):
    shop.sell()
    send(shop.cluster, "sales", [("a", {"n": 1}, future_ms())]), shop.run(windowed("final")), shop.age()
    message = shop.warning("idle-partition-holds-results")
    app = shop.app(
        windowed("final"), source={"max_ahead": quoted(message, "max_ahead='(.*?)'")}, on_error="skip"
    )
    rebuild(shop, app, message.partition("Then")[2])
    shop.sell(), app.run(stop_at_end=True)
    assert latest(shop.cluster, "out") == hourly(shop.sales[:-8])


@follows("[windows-evicted]")
def evicted_windows(shop):
    shop.run(windowed(keep="0ms")).store("totals").windows("a", since=START)
    app = shop.app(windowed(keep="1d"))
    rebuild(shop, app, shop.warning("windows-evicted"))
    app.run(stop_at_end=True)
    assert {f"{key}@{each.start_ms}": each.value for key, each in app.store("totals").items()} == hourly(
        shop.sales
    )


@follows("[results-wait-for-grace]", expires=True)
def long_grace(shop):
    shop.run(windowed("final", grace="1d")), shop.age(), shop.sell()
    shop.run(windowed("final", grace="0s"))
    assert sorted(written(shop.cluster, "out")) == sorted(hourly(shop.sales[:-8]).items())


@follows("[event-time-in-seconds]")
def seconds(shop):
    def build(time):
        return lambda app, _: windowed()(app, app.stream("timed", value="json", timestamp=time))

    send(shop.cluster, "timed", [(key, {**row, "time": time // 1000}) for key, row, time in shop.sales])
    shop.run(build(col.time))
    app = shop.app(build(shop.call(shop.warning("event-time-in-seconds"), "timestamp=(.*?)`")))
    rebuild(shop, app, shop.error(app.run, stop_at_end=True))
    assert latest(shop.cluster, "out") == hourly(shop.sales)


@follows("[several-event-times]")
def two_event_times(shop):
    def retimed(app):
        return app.stream("sales", key="str", value="json", timestamp=col.n)

    shop.run(lambda app, sales: summing(app, sales.merge(retimed(app))))
    shop.run(lambda app, _: retimed(app).to("copy"), name="copier")
    found = start_over(
        shop, lambda app, sales: summing(app, sales.merge(app.stream("copy", key="str", value="json")))
    )
    assert found == totals(shop.sales * 2)


# -- rebuilds and resets -------------------------------------------------------------------------------------


@follows("[aggregate-starts-empty]", expires=True)
def aggregate_added(shop):
    def build(**more):
        return lambda app, sales: sales.group_by_key().aggregate("totals", rows=count(), **more).to("out")

    shop.run(build())
    app = shop.run(build(n=sum_(col.n)))
    shop.age(), rebuild(shop, app, shop.warning("aggregate-starts-empty")), shop.sell()
    shop.check(
        app, {key: {"rows": len(shop.remaining) // 4, "n": n} for key, n in totals(shop.remaining).items()}
    )


@follows("[windows-not-rebuilt]", "[reset-loses-results]", "To rebuild it from the remaining records")
def input_expired(shop):
    shop.sell()
    app = shop.run(windowed())
    shop.delete_before(START + HOUR)
    shop.call(shop.error(app.reset, "totals"), CALL, app=app)
    app.reset("totals", publish=True)
    assert latest(shop.cluster, "out") == hourly(shop.sales)
    shop.delete_before(START + 2 * HOUR)
    assert start_over(shop, windowed()) == hourly(shop.remaining)
    for name in ("windows-not-rebuilt", "reset-loses-results"):
        shop.call(
            shop.warning(name), "`(alter_config.*?)`", alter_config=shop.cluster.topic("sales").alter_config
        )
    shop.cluster.clean()
    assert start_over(shop, windowed()) == hourly(shop.remaining)


def numbering(factor):
    def add(record, state):
        state[record.key] = state.get(record.key, 0) + factor * record.value["n"]
        return record.key, state[record.key]

    return lambda app, sales: sales.process(add, store="totals").to("out")


@follows("[output-not-corrected]", expires=True)
def events_after_a_store(shop):
    shop.run(numbering(2))
    app = shop.app(numbering(1))
    app.reset("totals", publish=True), shop.age()
    shop.cluster.delete_topic("out")
    shop.call(shop.warning("output-not-corrected"), CALL, app=app)
    shop.check(app, totals(shop.remaining))
    assert len(written(shop.cluster, "out")) == len(shop.remaining)


@follows("or start over with app.reset()", expires=True)
def store_with_a_timer(shop):
    app = shop.run(numbering(1), lambda app, _: app.every("1h", store="totals")(lambda now_ms, state: None))
    shop.age(), shop.call(shop.error(app.reset, "totals"), CALL, app=app)
    shop.check(app, totals(shop.remaining))
    assert not shop.expires or shop.warning("reset-loses-results")


@follows("[output-topic-missing]", "[application-offsets-restored]", expires=True)
def output_and_offsets_deleted(shop):
    shop.run(summing), shop.age()
    shop.cluster.delete_topic("out"), shop.cluster.consumer_group("shop").delete()
    app = shop.run(summing)
    assert "remains" in shop.warning("output-topic-missing")
    shop.call(shop.warning("output-topic-missing"), CALL, app=app)
    shop.check(app, totals(shop.remaining))


@follows("(--stop-at-end) to process them", "and then reset the store")
def records_waiting(shop):
    def before(app, sales):
        moved = sales.repartition(2)
        summing(app, moved), counting(app, moved)

    with opened(shop.app(before).program) as engine:
        while not engine.batches_sent:
            engine.step(0.0)
    shop.error(shop.run, summing), shop.error(shop.app(before).reset, "totals")
    shop.run(before).reset("totals")
    shop.check(shop.app(before), totals(shop.sales))
    assert "wait in" not in str(shop.app(summing).plan())


# -- failed records ------------------------------------------------------------------------------------------


@follows("set on_error='skip' or dead_letters=", "[resent-record-repeats]", expires=True)
def letter_resent_after_a_rebuild(shop):
    def build(bad):
        return lambda app, sales: summing(app, sales.filter(lambda sale: 1 / (sale["n"] - bad)))

    shop.error(shop.run, build(2))
    shop.check(
        shop.app(build(2), dead_letters="dead"), totals(sale for sale in shop.sales if sale[1]["n"] != 2)
    )
    app = shop.app(build(0), dead_letters="dead")
    app.reset("totals"), resend(shop.cluster, "dead"), app.run(stop_at_end=True), shop.age()
    rebuild(shop, app, shop.warning("resent-record-repeats"))
    shop.check(app, totals(shop.remaining))


@follows("to ignore such failures")
def failing_timer(shop):
    builds = (
        numbering(1),
        lambda app, _: app.every("1h", "totals", time="stream")(lambda now_ms, state: 1 / 0),
    )
    shop.run(*builds), shop.sell(), shop.sell()
    policy = quoted(shop.error(shop.run, *builds), "on_error='(.*?)'")
    shop.check(shop.app(*builds, on_error=policy), totals(shop.sales))


# -- tables and joins ----------------------------------------------------------------------------------------


def joining(method="table", value="json"):
    def build(app, sales):
        summing(app, sales.join(getattr(app, method)("shops", key="str", value=value), lambda sale, _: sale))

    return build


def open_shops(shop, time_ms=START, **options):
    shop.cluster.create_topic("shops", partitions=2, cleanup_policy="compact", exist_ok=True)
    send(shop.cluster, "shops", [(key, {"id": key}, time_ms) for key in KEYS], **options)


@follows("[rows-newer-than-events]", "To use the current rows")
def rows_of_that_time_compacted(shop):
    open_shops(shop), shop.run(joining()), open_shops(shop, START + DAY), open_shops(shop, START + DAY)
    app = shop.run(joining())
    shop.cluster.clean()
    shop.call(shop.error(app.reset, "totals"), CALL, app=app)
    message = shop.error(app.reset, "totals", publish=True)
    shop.check(app, totals(shop.sales))
    app = shop.app(joining(quoted(message, r"join app\.(\w+)")))
    app.reset("totals", publish=True)
    shop.check(app, totals(shop.sales))


@follows("[topics-not-copartitioned]", "Write them with the same partitioner", expires=True)
def other_partitioner(shop):
    open_shops(shop), shop.run(joining()), shop.age()
    more = [(f"shop-{number}", {"n": 1}, START + DAY) for number in range(20)]
    send(shop.cluster, "shops", more, partitioner="murmur2"), send(shop.cluster, "sales", more)
    app = shop.run(joining())
    shop.call(shop.warning("topics-not-copartitioned"), r"app\.reset\(\)", app=app)
    shop.check(app, totals(shop.remaining + more))


@follows("[join-sees-later-rows]")
def records_return_to_their_task(shop):
    def build(app, sales):
        shops = app.table("shops", key="str", value="json")
        return sales.join(shops, lambda sale, _: sale).rekey(lambda _: "a"), shops

    def second(app, _):
        joining()(app, app.stream("joined", key="str", value="json"))

    def both(app, sales):
        joined, shops = build(app, sales)
        joined.join(shops).to("out")

    open_shops(shop), shop.run(both)
    shop.run(lambda *given: build(*given)[0].to("joined"), name="first")
    assert start_over(shop, second) == {"a": sum(totals(shop.sales).values())}


@follows(
    "[table-topic-expires]", "To keep the latest record", "[input-older-than-retention]", "To keep them, call"
)
def retention(shop):
    send(shop.cluster, "shops", [(key, 1, START) for key in KEYS])
    for topic in ("shops", "sales"):
        shop.cluster.topic(topic).alter_config(retention_ms=HOUR)
    shop.run(joining("global_table"))
    for name in ("table-topic-expires", "input-older-than-retention"):
        shop.call(shop.warning(name), r"cluster\.topic.*\)")
    shop.cluster.clean()
    assert start_over(shop, joining("global_table")) == totals(shop.sales)


@follows("[stream-input-compacted]")
def compacted_stream(shop):
    def pause():
        for _ in range(5):
            send(shop.cluster, "sales", [("a", {"n": 1})])
        shop.cluster.clean()
        return shop.run(summing).store("totals")["a"]

    topic = shop.cluster.topic("sales")
    shop.run(summing), topic.alter_config(cleanup_policy="compact")
    before = pause()
    shop.call(shop.warning("stream-input-compacted"), "`(alter_config.*?)`", alter_config=topic.alter_config)
    assert pause() == before + 5


@follows("[table-rows-undecodable]")
def wrong_table_format(shop):
    open_shops(shop)
    for value in ("json", "int64", "json"):
        app = shop.run(lambda app, _, value=value: app.table("shops", key="str", value=value))
    assert dict(app.store("shops").items()) == latest(shop.cluster, "shops")


# -- keys and values -----------------------------------------------------------------------------------------


def corrects(name, records, wrong, right, expected):
    """Register a scenario in which the steps `wrong` cause a warning, and `right` are those that it advises."""

    def scenario(shop):
        def build(steps):
            return lambda app, _: steps(app, app.stream("rows", key="str", value="json")).to("out")

        send(shop.cluster, "rows", records)
        app = shop.run(build(wrong))
        for store in app.program.topology.stores:
            list(app.store(store))
        shop.warning(name)
        assert start_over(shop, build(right)) == expected and name not in warned()

    scenario.__name__ = name.replace("-", "_")
    follows(f"[{name}]")(scenario)


def highest(of):
    return lambda app, rows: rows.group_by_key().aggregate("highest", max_(of)).map(lambda top: [str(top)])


def grouped(by):
    return lambda app, rows: rows.group_by(by).count("n")


def remember(record, state):
    state[record.value["id"]] = state.get(record.value["id"], 0) + 1
    return record.value["id"], state[record.value["id"]]


corrects("incomparable-value", [("a", "1_0"), ("a", 3)], highest(col), highest(float), {"a": ["10.0"]})
corrects(
    "numbers-ordered-as-text", [("a", "9.5"), ("a", "10")], highest(col), highest(Decimal), {"a": ["10"]}
)
corrects(
    "dates-compared-as-text",
    [("a", "12/01/2025"), ("a", "01/25/2026")],
    highest(col),
    highest(lambda day: datetime.strptime(day, "%m/%d/%Y").date()),
    {"a": ["2026-01-25"]},
)
corrects("keys-with-mixed-numbers", [("a", 1), ("d", 1.0)], grouped(col), grouped(float), {"1.0": 2})
corrects(
    "keys-with-utc-offsets",
    [("a", "2025-01-01T01:00+01:00"), ("d", "2025-01-01T02:00+02:00")],
    grouped(datetime.fromisoformat),
    lambda *given: (
        grouped(lambda text: datetime.fromisoformat(text).astimezone(timezone.utc))(*given)
        .to_stream()
        .rekey(lambda _: "n")
    ),
    {"n": 2},
)
corrects(
    "records-without-keys",
    [(None, {"id": "a"})],
    lambda app, rows: rows.group_by_key().count(),
    lambda app, rows: rows.rekey(col.id).group_by_key().count(),
    {"a": 1},
)
corrects(
    "table-records-without-keys",
    [(None, {"id": "a"})],
    lambda app, rows: app.table("rows"),
    lambda app, rows: rows.rekey(col.id).to_table(),
    {"a": {"id": "a"}},
)
corrects(
    "store-key-split",
    [(key, {"id": "x"}) for key in KEYS],
    lambda app, rows: rows.process(remember, store="n"),
    lambda app, rows: rows.rekey(col.id).process(remember, store="n"),
    {"x": 4},
)


@follows("[key-field-added]", expires=True)
def key_class_changed(shop):
    def build(*more):
        key = make_dataclass("Key", [("n", int), *more], frozen=True)
        return lambda app, sales: sales.group_by(lambda sale: key(sale["n"])).count("totals").to("out")

    shop.run(build()), shop.sell(), shop.age()
    app = shop.run(build(("region", str, "EU")))
    rebuild(shop, app, shop.warning("key-field-added"))
    assert sum(latest(shop.cluster, "out").values()) == len(shop.remaining)


@follows("[merged-keys-never-match]")
def merged_keys(shop):
    def build(convert):
        return lambda app, sales: summing(app, sales.merge(convert(app.stream("more", value="json"))))

    send(shop.cluster, "more", [(f'"{key}"', {"id": key, **row}, time) for key, row, time in shop.sales])
    shop.run(build(lambda more: more))
    assert start_over(shop, build(lambda more: more.rekey(col.id))) == totals(shop.sales * 2)


@follows("[csv-cells-as-text]")
def csv_cells(shop):
    def build(double):
        return lambda app, _: app.stream("cells", value="json").map(double).to("out")

    send(shop.cluster, "cells", [])
    with shop.cluster.producer() as producer:
        producer.send("cells", b'{"price": "3"}', key=b"a", headers=[(HEADER, b'{"price": "integer"}')])
    shop.run(build(lambda row: row["price"] * 2))
    assert start_over(shop, build(lambda row: float(row["price"]) * 2)) == {"a": 6}


# -- definitions and internal topics -------------------------------------------------------------------------


@follows("To join by a field", "To join a stream with it", "To read it, call app.store")
def misplaced_arguments(shop):
    def build(app, sales):
        shops = app.table("shops", key="str", value="json")
        sales = sales.map(lambda key, sale: {"id": key, **sale}, with_key=True)
        shop.error(shops.join, sales), shop.error(sales.join, shops, col.id)
        summing(app, sales.rekey(col.id).join(shops, lambda sale, _: sale))

    open_shops(shop)
    app = shop.app(build)
    message = shop.error(app.every("1h", store="totals"), lambda now_ms, state: None)
    shop.check(app, totals(shop.sales))
    assert shop.call(message, CALL, app=app) == totals(shop.sales)


@follows("give each a unique name")
def name_in_use(shop):
    with opened(shop.app(counting).program):
        shop.error(shop.run, summing)
        shop.check(shop.app(summing, name="other"), totals(shop.sales))


@follows("call app.reset() to recompute all state", "[internal-topic-misconfigured]")
def changelog_created_by_hand(shop):
    app = shop.app(summing)
    shop.cluster.create_topic("shop-totals-changelog", partitions=3)
    shop.call(shop.error(app.run, stop_at_end=True), CALL, app=app)
    changelog = shop.cluster.create_topic("shop-totals-changelog", partitions=2, cleanup_policy="delete")
    app.run(stop_at_end=True)
    changelog.alter_config(
        dict([quoted(shop.warning("internal-topic-misconfigured"), r"Set (\S+)").split("=")])
    )
    shop.cluster.clean(), shop.sell()
    shop.check(app, totals(shop.sales))
    assert not warned()
