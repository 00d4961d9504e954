"""Provoke each kind of finding, and generate a scenario for each remedy that it offers."""

from streamlog import col, count, sum_
from streamlog.streams.deployment.findings import Kind
from streamlog.streams.deployment.manifest import MIRRORING, write_recorded
from tests.streams.remedies.shop import follows, summing, totals
from tests.streams.scenes import HOUR, START, latest

CALL = r"app\.\w+\([^)]*\)"
PROVOKED = set()


def provokes(kind, remedies, *fragments, lowest=0):
    """Register a function that returns the steps of a program with a finding, and the sales that `accept` keeps."""

    def register(provoke):
        PROVOKED.add(kind)

        def scenario(shop, way):
            build, kept = provoke(shop)
            follow(shop, shop.app(build), kind, remedies.split(), way, kept, lowest)

        def after_loss(shop):
            shop.expires = True
            scenario(shop, "reset")

        scenario.__name__, after_loss.__name__ = provoke.__name__, f"{provoke.__name__}_reset_after_loss"
        follows(*fragments, expires=True, ways=remedies)(scenario)
        if remedies == "rebuild":  # a reset is offered in place of an impossible rebuild
            follows(*fragments)(after_loss)

    return register


def follow(shop, app, kind, remedies, remedy, kept, lowest):
    def find():
        return next(finding for finding in app.plan().findings if finding.kind is kind)

    finding = find()
    if remedy != "accept" and shop.remaining != shop.sales:
        assert "remain" in finding.problem or kind is Kind.GAP, "the loss is not announced"
    if "It cannot be rebuilt" in finding.problem and remedy == "rebuild":
        shop.call(finding.problem, CALL, app=app)
        finding = find()
    assert set(finding.remedies) <= {*remedies, *["reset"] * shop.expires}, "a remedy has no scenario"
    if finding.is_safe:
        app.run(stop_at_end=True)
    else:
        assert str(finding) in shop.error(app.run, stop_at_end=True)
    if remedy == "reset" and "A reset would lose" in finding.problem:
        shop.call(finding.problem.partition("A reset would lose")[2], CALL, app=app)
    before = latest(shop.cluster, "out") if "out" in shop.cluster.topics else None
    shop.call(finding.advice[finding.remedies.index(remedy) + bool(finding.was)], CALL, app=app)
    (store,) = [name for name in app.program.aggregates if name == "totals" or name.startswith("sum")]
    counted = kept if remedy == "accept" else [sale for sale in shop.remaining if sale[1]["n"] >= lowest]
    if remedy != "accept":
        shop.check(app, totals(counted), store)
    elif before is not None:
        assert latest(shop.cluster, "out") == before
    shop.check(app, totals([*counted, *(sale for sale in shop.sell() if sale[1]["n"] >= lowest)]), store)


def ran(shop, *builds):
    shop.run(*builds)
    shop.age()


def counting(app, sales):
    sales.group_by_key().aggregate("count", count())


@provokes(Kind.CHANGED, "rebuild accept", lowest=50)
def filter_added(shop):
    ran(shop, summing)
    return lambda app, sales: summing(app, sales.filter(col.n >= 50)), [*shop.sales]


@provokes(Kind.EDITED, "rebuild", lowest=50)
def function_edited(shop):
    def before(app, sales):
        summing(app, sales.filter(lambda sale: sale["n"] >= 0))

    def after(app, sales):
        summing(app, sales.filter(lambda sale: sale["n"] >= 50))

    ran(shop, before)
    return after, None


@provokes(Kind.ADDED, "rebuild accept")
def store_added(shop):
    ran(shop, counting)
    return lambda app, sales: summing(app, sales.map(dict)), []


@provokes(Kind.RENAMED, "rebuild accept")
def generated_name_changed(shop):
    ran(shop, lambda app, sales: sales.group_by_key().aggregate(sum_(-col.n)).to("out"))
    return lambda app, sales: sales.group_by_key().aggregate(sum_(col.n)).to("out"), []


@provokes(Kind.OVER_TABLE, "rebuild")
def store_added_over_a_table(shop):
    def table(app, sales):
        keyed = sales.map(lambda key, sale: {"id": key, **sale}, with_key=True)
        return keyed.group_by_key().reduce(lambda a, b: {**a, "n": a["n"] + b["n"]}, "rows")

    ran(shop, table)
    return lambda *given: table(*given).group_by(col.id).aggregate("totals", sum_(col.n)).to("out"), None


@provokes(Kind.STALE, "rebuild accept")
def store_returned(shop):
    ran(shop, summing, counting)
    kept = [*shop.sales]
    shop.sell(), shop.run(counting)
    return summing, kept


@provokes(Kind.DELETED, "rebuild accept")
def changelog_deleted(shop):
    ran(shop, summing)
    shop.cluster.delete_topic("shop-totals-changelog")
    return summing, []


@provokes(Kind.UNFINISHED, "rebuild reset")
def reset_interrupted(shop):
    ran(shop, summing)
    write_recorded(shop.cluster, "shop", {"totals": ""})
    return summing, None


@provokes(Kind.GAP, "accept reset")
def unread_input_deleted(shop):
    ran(shop, summing)
    kept, _, unread = [*shop.sales], shop.sell(), shop.sell()
    shop.delete_before(START + 3 * HOUR)
    return summing, kept + unread


@provokes(Kind.RECREATED, "reset accept")
def input_recreated(shop):
    ran(shop, summing)
    shop.delete_before(START + 2 * HOUR)
    shop.cluster.delete_topic("sales")
    shop.sell()
    return summing, [*shop.sales]


@provokes(Kind.POSITION, "reset accept")
def offsets_moved_back(shop):
    ran(shop, summing)
    shop.cluster.consumer_group("shop", ["sales"]).reset_offsets("earliest")
    return summing, shop.sales + shop.remaining


@provokes(Kind.MIRRORED, "reset")
def mirrored_while_running(shop):
    ran(shop, summing)
    write_recorded(shop.cluster, "shop", {MIRRORING: "true"})
    return summing, None


@provokes(Kind.PARTITIONS, "reset")
def partitions_added_to_misplaced_keys(shop):
    shop.run(summing)
    with shop.cluster.producer() as producer:
        for partition in (0, 1):
            producer.send("sales", b'{"n": 0}', key=b"a", partition=partition, timestamp=START + HOUR)
    ran(shop, summing)
    shop.cluster.topic("sales").add_partitions(3)
    return summing, None
