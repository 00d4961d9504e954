"""Scenarios that follow the warnings and errors of applications."""

import re
from datetime import UTC, datetime

from streamlog import col, sum_, tumbling
from streamlog.config.cluster_config import FROM_KAFKA_CLIENT
from streamlog.connectors import resend
from streamlog.streams.deployment.findings import Kind
from streamlog.streams.deployment.manifest import MANIFEST, POSITION, write_recorded
from streamlog.streams.running.main_loop import opened
from streamlog.testing import read_records
from tests.streams.remedies.findings import CALL, counting
from tests.streams.remedies.shop import follows, hourly, quoted, summing, totals
from tests.streams.scenes import DAY, HOUR, KEYS, START, latest, send, warned, written


def future_ms():
    return int(datetime.now(UTC).timestamp() * 1000) + HOUR // 2


def windowed(emit="updates", is_moved=False, late=None, **options):
    def build(app, sales):
        groups = (sales.repartition(3) if is_moved else sales).group_by_key()
        groups.window(tumbling("1h", **options), late=late).aggregate("totals", sum_(col.n)).emit(emit).to(
            "out"
        )

    return build


def rebuild(shop, app, message):
    """Make the call in a message. If input has expired, follow the refusal first."""
    if shop.expires:
        shop.call(shop.error(shop.call, message, CALL, app=app, store="totals"), CALL, app=app)
    shop.call(message, CALL, app=app, store="totals")


def reset(shop, app):
    """Reset an application. If input has been deleted, follow the refusal first."""
    if shop.remaining != shop.sales:
        shop.call(shop.error(app.reset), CALL, app=app)
    app.reset()


def start_over(shop, *builds, **options):
    """Run a corrected program on the same input, and return its output."""
    reset(shop, shop.app(*builds, **options))
    shop.cluster.delete_topic("out")
    shop.run(*builds, **options)
    return latest(shop.cluster, "out")


# -- time ----------------------------------------------------------------------------------------------------


@follows("[results-held-back]", expires=True)
def idle_partition(shop):
    send(shop.cluster, "sales", [("a", {"n": 1}, START + DAY)])
    shop.run(windowed("final")), shop.age()
    option = quoted(shop.warning("results-held-back"), r"`(\w+)=True`")
    shop.run(windowed("final"), **{option: True})
    assert sorted(written(shop.cluster, "out")) == sorted(hourly(shop.sales).items())


@follows("[results-held-back]")
def idle_partition_awaited(shop):
    send(shop.cluster, "sales", [("a", {"n": 1}, START + DAY)])
    shop.run(windowed("final")), shop.warning("results-held-back")
    shop.run(windowed("final"), skip_idle_partitions=False)
    delayed = ("d", {"n": 1000}, START + HOUR)
    send(shop.cluster, "sales", [delayed, ("d", {"n": 1}, START + DAY)])
    shop.run(windowed("final"), skip_idle_partitions=False)
    assert latest(shop.cluster, "out") == hourly([*shop.sales, delayed]) and not warned()


@follows("To count the dropped ones, call")
def late_records_kept(shop):
    send(shop.cluster, "sales", [("a", {"n": 1000}, START)]), shop.run(windowed(grace="0s"))
    topic = quoted(shop.warning("late-records"), "late='(.*?)'")
    send(shop.cluster, "sales", [("a", {"n": 2000}, START)]), shop.run(windowed(late=topic))
    assert written(shop.cluster, topic) == [("a", {"n": 2000})]
    assert latest(shop.cluster, "out") == hourly(shop.sales)
    assert not warned()


def wrong_clock(shop, emit, is_moved):
    build = windowed(emit, is_moved, grace="0s")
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


@follows("[late-records]", "To count the dropped ones, call", expires=True)
def late_records(shop):
    shop.sell(), shop.sell()
    late = [("a", {"n": 1000}, START + 2 * HOUR + HOUR // 2)]
    send(shop.cluster, "sales", late), shop.run(windowed("final", grace="0s")), shop.age()
    app = shop.run(windowed("final", grace="45m"))
    rebuild(shop, app, shop.warning("late-records"))
    for _ in range(2):
        assert latest(shop.cluster, "out") == hourly(shop.sales[:24] + late)
        shop.sell(), app.run(stop_at_end=True)
    assert latest(shop.cluster, "out") == hourly(shop.sales[:32] + late)


@follows("[results-held-back]", "pass max_ahead=", expires=True)
def idle_partition_and_a_wrong_clock(shop):
    shop.sell()
    build = windowed("final", grace="0s")
    send(shop.cluster, "sales", [("a", {"n": 1}, future_ms())]), shop.run(build), shop.age()
    message = shop.warning("results-held-back")
    app = shop.app(build, source={"max_ahead": quoted(message, "max_ahead='(.*?)'")}, on_error="skip")
    rebuild(shop, app, message.partition("Then")[2])
    shop.sell(), app.run(stop_at_end=True)
    assert latest(shop.cluster, "out") == hourly(shop.sales[:-8])


@follows("Pass since=store.kept_since_ms")
def evicted_windows(shop):
    store = shop.run(windowed(keep="0ms")).store("totals")
    kept = store.windows("a", since=store.kept_since_ms)
    assert kept == store.windows("a") != []
    message = shop.error(store.windows, "a", since=START)
    app = shop.app(windowed(keep="1d"))
    rebuild(shop, app, message)
    app.run(stop_at_end=True)
    assert {f"{key}@{each.start_ms}": each.value for key, each in app.store("totals").items()} == hourly(
        shop.sales
    )


@follows("[results-held-back]", expires=True)
def long_grace(shop):
    shop.run(windowed("final", grace="1d")), shop.age(), shop.sell()
    shop.run(windowed("final", grace="0s"))
    assert sorted(written(shop.cluster, "out")) == sorted(hourly(shop.sales[:-8]).items())


# -- rebuilds and resets -------------------------------------------------------------------------------------


@follows("[windows-not-rebuilt]", "To rebuild it from the remaining records")
def input_expired(shop):
    shop.sell()
    app = shop.run(windowed())
    shop.delete_before(START + HOUR)
    shop.call(shop.error(app.reset, "totals"), CALL, app=app)
    app.reset("totals", publish=True)
    assert latest(shop.cluster, "out") == hourly(shop.sales)
    shop.delete_before(START + 2 * HOUR)
    assert start_over(shop, windowed()) == hourly(shop.remaining)
    shop.cluster.topic("sales").alter_config(retention_ms=HOUR)
    message = shop.warning("windows-not-rebuilt")
    shop.call(message, "`(alter_config.*?)`", alter_config=shop.cluster.topic("sales").alter_config)
    shop.cluster.clean()
    app.reset(), shop.check(app, hourly(shop.remaining))


@follows("To keep old and new results apart")
def window_changed(shop):
    def daily(store, topic):
        return lambda app, sales: (
            sales.group_by_key().window(tumbling("1d")).aggregate(store, sum_(col.n)).to(topic)
        )

    shop.run(windowed()), shop.delete_before(START + HOUR)
    assert "count records twice" in shop.error(shop.run, daily("totals", "out"))
    app = shop.app(daily("days", "days"))
    assert "apart" not in str(app.plan())
    shop.call(str(app.plan()), CALL, app=app), app.reset("days", publish=True)
    assert latest(shop.cluster, "days") == {f"{key}@{START}": n for key, n in totals(shop.remaining).items()}
    assert latest(shop.cluster, "out") == hourly(shop.sales)


@follows("To start over from the records that remain")
def loss_accepted(shop):
    app = shop.run(summing)
    shop.sell(), shop.delete_before(START + HOUR), reset(shop, app)
    shop.check(app, totals(shop.remaining))


@follows()
def state_of_a_generated_name_kept(shop):
    def build(amount):
        return lambda app, sales: sales.group_by_key().aggregate(sum_(amount)).to("out")

    shop.run(build(col.n + 0)), shop.sell()
    app = shop.app(build(col.n))
    shop.call(shop.error(app.run, stop_at_end=True), r"app\.accept\([^)]*was=.*?\)", app=app)
    shop.check(app, totals(shop.sales), *app.program.aggregates)


@follows(ways="reset accept")
def repartition_topic_was_shared(shop, way):
    def build(app, sales):
        for store in ("totals", "others"):
            moved = sales.flat_map(lambda sale: [sale] * copies).repartition(2)
            moved.group_by_key().aggregate(store, sum_(col.n)).to(store)

    copies = 2  # An early release gave each store the records of both steps, and wrote no manifest.
    shop.run(build)
    copies = 1
    write_recorded(shop.cluster, "shop", {MANIFEST: None, POSITION: None})
    app = shop.app(build)
    assert [finding.kind for finding in app.plan().findings] == [Kind.STALE] * 2
    assert str(app.plan()).count("mixed several steps' records") == 2
    for _ in range(2):
        shop.call(shop.error(app.run, stop_at_end=True), rf"app\.{way}\([^)]*\)", app=app)
    expected = totals(shop.sales * (2 if way == "accept" else 1) + shop.sell())
    app.run(stop_at_end=True)
    for store in ("totals", "others"):
        assert app.store(store) == latest(shop.cluster, store) == expected


@follows()
def deletion_compacted_unread(shop):
    def build(app, _):
        app.table("shops", key="str", value="json").group_by(col.id).count("totals").to("out")

    open_shops(shop), shop.cluster.topic("shops").alter_config(delete_retention_ms=0)
    app = shop.run(build)
    send(shop.cluster, "shops", [("a", None)])
    for _ in range(3):
        send(shop.cluster, "shops", [(key, {"id": key}) for key in "bde"]), shop.cluster.clean()
    assert [finding.kind for finding in app.plan().findings] == [Kind.UNDELETED]
    message = shop.error(app.run, stop_at_end=True)
    shop.call(message, CALL, app=app)
    app.run(stop_at_end=True)
    assert app.store("totals") == dict.fromkeys("bde", 1)
    assert latest(shop.cluster, "out") == dict.fromkeys("bde", 1)


def numbering(factor, store="totals"):
    def add(record, state):
        state[record.key] = state.get(record.key, 0) + factor * record.value["n"]
        return record.key, state[record.key]

    return lambda app, sales: sales.process(add, store=store).to("out")


@follows("or start over with app.reset()", expires=True)
def store_with_a_timer(shop):
    app = shop.run(numbering(1), lambda app, _: app.every("1h", store="totals")(lambda now_ms, state: None))
    shop.age(), shop.error(app.reset, "totals"), reset(shop, app)
    shop.check(app, totals(shop.remaining))


@follows("or start over with app.reset()")
def store_with_a_timer_renamed(shop):
    def builds(store, lowest):
        return lambda app, sales: numbering(1, store)(
            app, sales.filter(col.n >= lowest)
        ), lambda app, _: app.every("1h", store=store)(lambda now_ms, state: None)

    shop.error(shop.run(*builds("old", 50)).reset, "old")
    app = shop.app(*builds("totals", 0))
    app.accept("totals"), shop.check(app, totals(shop.sell()))


@follows("(--stop-at-end) to process them", ways="run accept")
def records_waiting(shop, way):
    def before(app, sales):
        moved = sales.repartition(2)
        summing(app, moved), counting(app, moved)

    with opened(shop.app(before).program) as engine:
        while not engine.batches_sent:
            engine.step(0.0)
    message = shop.error(shop.run, summing)
    if way == "accept":
        app = shop.app(summing)
        for call in re.findall(r"app\.accept\(.*?\)", message):
            shop.call(call, CALL, app=app)
        shop.check(app, totals(shop.sell()))
        return
    shop.run(before).reset("totals")
    shop.check(shop.app(before), totals(shop.sales))
    assert "wait in" not in str(shop.app(summing).plan())


# -- failed records ------------------------------------------------------------------------------------------


@follows("set on_error='skip' or dead_letters=", expires=True)
def letter_resent_after_a_rebuild(shop):
    def build(bad):
        return lambda app, sales: summing(app, sales.filter(lambda sale: 1 / (sale["n"] - bad)))

    shop.error(shop.run, build(2))
    shop.check(
        shop.app(build(2), dead_letters="dead"), totals(sale for sale in shop.sales if sale[1]["n"] != 2)
    )
    app = shop.app(build(0), dead_letters="dead")
    app.reset("totals"), resend(shop.cluster, "dead"), app.run(stop_at_end=True), shop.age()
    shop.check(app, totals(shop.sales))
    letters = read_records(shop.cluster, "dead")
    assert ["would count twice" in str(letter.headers) for letter in letters].count(True) == len(letters) // 2


@follows("To rebuild the store without correcting its outputs")
def output_shared_with_other_windows(shop):
    shop.run(windowed(), name="other")
    app = shop.run(windowed())
    shop.call(shop.error(app.reset, "totals"), CALL, app=app)
    assert latest(shop.cluster, "out") == hourly(shop.sales)


@follows("set on_error='skip' or dead_letters=")
def failing_record_skipped(shop):
    def build(app, sales):
        summing(app, sales.filter(lambda sale: 1 / (sale["n"] - 2)))

    policy = quoted(shop.error(shop.run, build), "on_error='(.*?)'")
    shop.check(shop.app(build, on_error=policy), totals(sale for sale in shop.sales if sale[1]["n"] != 2))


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


@follows("To join the latest row instead", "To use the current rows")
def rows_of_that_time_compacted(shop):
    open_shops(shop), shop.run(joining()), open_shops(shop, START + DAY), open_shops(shop, START + DAY)
    app = shop.run(joining())
    shop.cluster.clean()
    shop.call(shop.error(app.reset, "totals"), CALL, app=app)
    message = shop.error(app.reset, "totals", publish=True)
    shop.error(shop.app(joining(), on_error="skip").reset, "totals", publish=True)
    shop.check(app, totals(shop.sales))
    app = shop.app(joining(quoted(message, r"use app\.(\w+)")))
    app.reset("totals", publish=True)
    shop.check(app, totals(shop.sales))


@follows("To count the dropped ones, call")
def record_too_late_for_a_join(shop):
    def joining_payments(grace):
        def build(app, sales):
            payments = app.stream("payments", key="str", value="json")
            summing(app, sales.join(payments, lambda sale, _: sale, within="1m", grace=grace, store="pairs"))

        return build

    send(shop.cluster, "payments", [(key, 1, START + HOUR) for key in KEYS]), shop.run(joining_payments("1m"))
    assert not warned()
    send(shop.cluster, "payments", [(key, 1, START) for key in KEYS]), shop.run(joining_payments("1m"))
    app = shop.app(joining_payments("1m"))
    shop.call(shop.warning("late-records"), r"app\.reset\(.*?\)", app=app, store="pairs")
    shop.check(app, totals(shop.sales))
    assert not warned()


@follows("Alternatively, call app.reset()", expires=True)
def other_partitioner(shop):
    open_shops(shop), shop.run(joining()), shop.age()
    more = [(f"shop-{number}", {"n": 1}, START + DAY) for number in range(20)]
    send(shop.cluster, "shops", more, partitioner="murmur2"), send(shop.cluster, "sales", more)
    app = shop.app(joining())
    assert "app.reset()" in shop.error(app.run, stop_at_end=True)
    reset(shop, app)
    shop.check(app, totals(shop.remaining + more))


@follows("after each input (for a table")
def other_partitioner_corrected(shop):
    def repartitioned(app, sales):
        shops = app.stream("shops", key="str", value="json").repartition(2).to_table()
        summing(app, sales.repartition(2).join(shops, lambda sale, _: sale))

    open_shops(shop), shop.run(joining())
    more = [(f"shop-{number}", {"n": 1}, START + DAY) for number in range(20)]
    send(shop.cluster, "shops", more, partitioner="murmur2"), send(shop.cluster, "sales", more)
    shop.error(shop.run, joining())
    app = shop.app(repartitioned)
    app.reset("totals", publish=True)
    shop.check(app, totals(shop.sales + more))


@follows("To keep the latest record")
def retention(shop):
    shop.cluster.create_topic("shops", 2, config={FROM_KAFKA_CLIENT: "true"})
    send(shop.cluster, "shops", [(key, 1, START) for key in KEYS])
    shop.call(shop.error(shop.run, joining("global_table")), r"cluster\.topic.*'compact'\)")
    shop.run(joining("global_table"))
    shop.cluster.clean()
    assert start_over(shop, joining("global_table")) == totals(shop.sales)


@follows("Keep them for longer than the longest pause", ways="lag accept table")
def compacted_stream(shop, way):
    def pause(build=summing, store="totals"):
        for _ in range(5):
            send(shop.cluster, "sales", [("a", {"n": 1})])
        shop.cluster.clean()
        return shop.run(build).store(store)["a"]

    topic = shop.cluster.topic("sales")
    shop.run(summing), topic.alter_config(cleanup_policy="compact")
    before = pause()
    message = shop.warning("records-missed")
    if way == "lag":
        shop.call(message, "`(alter_config.*?)`", alter_config=topic.alter_config)
        assert pause() == before + 5
    elif way == "accept":
        shop.call(message, CALL, app=shop.app(summing), topic="sales")
        assert before < pause() < before + 5
    else:
        assert pause(lambda app, _: app.table("sales", key="str", value="json"), "sales") == {"n": 1}
    assert "records-missed" not in warned()


# -- definitions and internal topics -------------------------------------------------------------------------


@follows("To join by a field", "To join a stream with it", "To read it, call app.store", ways="rekey global")
def misplaced_arguments(shop, way):
    def build(app, sales):
        shops = app.table("shops", key="str", value="json")
        sales = sales.map(lambda key, sale: {"id": key, **sale}, with_key=True)
        shop.error(shops.join, sales), shop.error(sales.join, shops, col.id)
        if way == "rekey":
            summing(app, sales.rekey(col.id).join(shops, lambda sale, _: sale))
        else:
            summing(app, sales.join(app.global_table("ids", key="str"), lambda sale, _: sale, key=col.id))

    open_shops(shop), send(shop.cluster, "ids", [(key, 1) for key in KEYS])
    app = shop.app(build)
    message = shop.error(app.every("1h", store="totals"), lambda now_ms, state: None)
    shop.check(app, totals(shop.sales))
    assert shop.call(message, CALL, app=app) == totals(shop.sales)


@follows("give each a unique name")
def name_in_use(shop):
    with opened(shop.app(counting).program):
        shop.error(shop.run, summing)
        shop.check(shop.app(summing, name="other"), totals(shop.sales))


@follows("call app.reset() to recompute all state")
def changelog_created_by_hand(shop, caplog):
    app = shop.app(summing)
    shop.cluster.create_topic("shop-totals-changelog", partitions=3)
    shop.check(shop.app(summing, name="other"), totals(shop.sales)), shop.cluster.delete_topic("out")
    shop.call(shop.error(app.run, stop_at_end=True), CALL, app=app)
    changelog = shop.cluster.create_topic("shop-totals-changelog", partitions=2, cleanup_policy="delete")
    app.run(stop_at_end=True)
    changelog.alter_config(dict([quoted(caplog.text, r"Set (\S+)").split("=")]))
    shop.cluster.clean(), shop.sell()
    shop.check(app, totals(shop.sales))
    assert not warned()
