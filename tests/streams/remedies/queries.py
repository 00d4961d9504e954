"""Scenarios that follow the warnings and errors of SQL."""

import sqlite3
from contextlib import closing, suppress
from unittest.mock import patch
from uuid import UUID, uuid4

from msgspec.structs import replace

from streamlog.config.cluster_config import FROM_KAFKA_CLIENT
from streamlog.connectors import Worker, resend, tables
from streamlog.sql.exports import Export
from streamlog.sql.persistent.catalogue.entries import Catalogue
from streamlog.streams.deployment import publishing
from tests.streams.remedies.applications import future_ms
from tests.streams.remedies.shop import follows, hourly, quoted, totals
from tests.streams.scenes import DAY, HOUR, KEYS, START, latest, send, warned

SALES = "STREAM sales (id STRING KEY, n INT)"
SUMS = "AS SELECT id, SUM(n) AS n FROM sales GROUP BY id"
LARGE_SUMS = SUMS.replace("GROUP", "WHERE n >= 50 GROUP")
HOURS = SUMS.replace("GROUP", "WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 0 SECONDS) GROUP")
COPY = "SELECT id, n FROM sales"
DROP = r"DROP \w+ \w+ DELETE TOPIC"


def start(shop, script=f"CREATE TABLE totals {SUMS}", result="totals"):
    shop.sql(f"CREATE {SALES}; {script}; SELECT * FROM {result}")
    shop.age()


def rebuild(shop, message):
    """Run the REBUILD in a message. If input has expired, add the option that the refusal names."""
    statement = quoted(message, r"REBUILD \w+(?: WITH \(.*?\))?")
    if shop.expires:
        statement += quoted(shop.error(shop.sql, statement), r" WITH \(.*?\)")
        statement = statement.replace(") WITH (", ", ")
    assert shop.sql(statement).message.startswith("rebuilt")


def check_stream(shop, sales, name="copy"):
    assert sorted(map(tuple, shop.sql(f"SELECT id, n FROM {name}"))) == sorted(
        (key, row["n"]) for key, row, _ in sales
    )


def check_hours(shop):
    _ = shop.sql("SELECT * FROM totals").warnings
    assert {key: row["n"] for key, row in latest(shop.cluster, "totals").items()} == hourly(shop.sales)


# -- edits ---------------------------------------------------------------------------------------------------


@follows("[query-differs]", "To compute it again from its input, add WITH")
def edit_and_rebuild(shop):
    start(shop), shop.delete_before(START + HOUR)
    shop.sql(f"CREATE TABLE IF NOT EXISTS totals {LARGE_SUMS}")
    message = shop.error(shop.sql, f"CREATE OR REPLACE TABLE totals {LARGE_SUMS}")
    shop.sql(f"CREATE OR REPLACE TABLE totals {quoted(message, 'input, add (WITH .*)')} {LARGE_SUMS}")
    shop.check_table(totals(shop.remaining, 50))


@follows("To keep the state and apply", "To rebuild it regardless")
def edit_and_accept(shop):
    shop.expires = True
    start(shop)
    message = shop.error(shop.sql, f"CREATE OR REPLACE TABLE totals {LARGE_SUMS}")
    shop.sql(f"CREATE OR REPLACE TABLE totals {quoted(message, 'records, add (WITH .*?[)])')} {LARGE_SUMS}")
    shop.check_table(totals([*shop.sales, *shop.sell()[1::2]]))
    rebuild(shop, "REBUILD totals")
    shop.check_table(totals(shop.remaining, 50))


@follows("To compute them again, run REBUILD", expires=True)
def edit_in_the_dialect(shop):
    start(shop, f"CREATE TABLE totals WITH (semantics='ksqldb') {SUMS}")
    shop.sql(f"CREATE OR REPLACE TABLE totals WITH (semantics='ksqldb') {LARGE_SUMS}")
    rebuild(shop, shop.warning("ksqldb-dialect"))
    shop.check_table(totals(shop.remaining, 50))


@follows("To include the earlier records", expires=True)
def stream_edited_under_a_view(shop):
    script = f"CREATE OR REPLACE STREAM copy AS {COPY} WHERE n >= %d; CREATE OR REPLACE TABLE totals "
    script += SUMS.replace("sales", "copy")
    start(shop, script % 50)
    message = shop.error(shop.sql, script % 0)
    assert ("It will lack" in message) == shop.expires
    shop.sql(f"{quoted(message, 'DROP .* DELETE TOPIC')}; {script % 0}")
    shop.check_table(totals(shop.remaining))


@follows("TERMINATE {}")
def stream_edited_before_an_insert(shop):
    script = f"""CREATE OR REPLACE STREAM copy AS {COPY} WHERE n >= %d;
        CREATE STREAM IF NOT EXISTS merged (id STRING KEY, n INT) WITH (partitions=2);
        INSERT INTO IF NOT EXISTS merged SELECT * FROM copy;
        CREATE OR REPLACE TABLE totals {SUMS.replace("sales", "merged")}"""
    start(shop, script % 50)
    shop.sql(quoted(shop.error(shop.sql, script % 0), "DROP .* DELETE TOPIC"))
    shop.sql(f"{quoted(shop.error(shop.sql, script % 0), DROP)}; {script % 0}")
    shop.check_table(totals(shop.sales))


@follows("its edit or rebuild was interrupted", expires=True)
def rebuild_interrupted(shop):
    start(shop)
    with patch.object(publishing, "send_records", side_effect=KeyboardInterrupt), suppress(KeyboardInterrupt):
        shop.sql(f"CREATE OR REPLACE TABLE totals WITH (allow_loss=true) {LARGE_SUMS}")
    shop.sql(quoted(shop.error(shop.sql, "SELECT * FROM totals"), r"REBUILD \w+"))
    shop.check_table(totals(shop.remaining))


@follows("come from its query", "is filled by a query")
def column_added(shop):
    start(shop, "CREATE TABLE totals AS SELECT id, COUNT(*) AS c FROM sales GROUP BY id")
    shop.error(shop.sql, "ALTER TABLE totals ADD COLUMN n INT")
    shop.error(shop.sql, "CREATE OR REPLACE TABLE totals (id STRING PRIMARY KEY, n INT)")
    shop.sql(f"CREATE OR REPLACE TABLE totals {SUMS.replace('id,', 'id, COUNT(*) AS c,')}")
    shop.check_table(totals(shop.sales))


@follows("To keep old and new results apart")
def window_of_a_query_changed(shop):
    start(shop, f"CREATE TABLE totals {HOURS}"), shop.delete_before(START + HOUR)
    days = HOURS.replace("1 HOUR", "1 DAY")
    assert "count records twice" in shop.error(shop.sql, f"CREATE OR REPLACE TABLE totals {days}")
    shop.sql(f"CREATE TABLE days {days}")
    assert dict(map(tuple, shop.sql("SELECT id, n FROM days"))) == totals(shop.remaining)
    check_hours(shop)


@follows("DROP {} {} DELETE TOPIC", "is a {}: DROP {} it", expires=True)
def stream_replaced_by_a_table(shop):
    start(shop, f"CREATE STREAM totals AS {COPY}")
    shop.error(shop.sql, "DROP TABLE totals")
    message = shop.error(shop.sql, f"CREATE OR REPLACE TABLE totals {SUMS}")
    assert ("It will lack" in message) == shop.expires
    shop.sql(f"{quoted(message, DROP)}; CREATE TABLE totals {SUMS}")
    shop.check_table(totals(shop.remaining))


@follows("are inferred; use CREATE OR REPLACE", "DROP it without DELETE TOPIC", "DROP TYPE it first")
def declarations(shop):
    shop.error(shop.sql, "CREATE TYPE amount AS STRING; CREATE TYPE amount AS INT")
    shop.sql("DROP TYPE amount; CREATE TYPE amount AS INT")
    shop.error(shop.sql, f"CREATE SOURCE {SALES}; DROP STREAM sales DELETE TOPIC")
    shop.error(
        shop.sql,
        "DROP STREAM sales; CREATE STREAM sales WITH (partitions=2); ALTER STREAM sales ADD COLUMN m INT",
    )
    shop.sql("CREATE OR REPLACE STREAM sales (id STRING KEY, n amount, m INT)")
    check_stream(shop, shop.sales, "sales")


# -- DROP and TERMINATE --------------------------------------------------------------------------------------


@follows("DROP {} {} DELETE TOPIC", expires=True)
def terminated_stream_replaced(shop):
    create = f"CREATE OR REPLACE STREAM copy AS {COPY}"
    start(shop, create, "copy")
    assert "DROP" not in shop.error(shop.sql, f"CREATE OR REPLACE STREAM sales AS {COPY}")
    message = shop.error(shop.sql, f"TERMINATE copy; {create}")
    assert "deletes all records" in message
    shop.sql(f"{quoted(message, DROP)}; {create}")
    check_stream(shop, shop.remaining)


@follows(
    "already exists; DROP it first",
    "so add DELETE TOPIC",
    "without them, run DROP",
    "to keep them, add WITH",
    expires=True,
)
def stream_recreated(shop):
    create = f"CREATE STREAM copy WITH (kafka_topic='copies') AS {COPY}"
    start(shop, create, "copy")
    shop.error(shop.sql, create)
    shop.sql(f"{quoted(shop.error(shop.sql, f'DROP STREAM copy; {create}'), DROP)}; {create}")
    check_stream(shop, shop.remaining)


@follows("To start without them, delete the topic", expires=True)
def insert_into_declared_topic_repeated(shop):
    script = f"INSERT INTO copy {COPY}"
    shop.cluster.declare_topic("copy", key=str, value="json")
    start(shop, script, "copy")
    shop.error(shop.sql, f"TERMINATE ALL; {script}")
    shop.cluster.delete_topic("copy")
    shop.cluster.declare_topic("copy", key=str, value="json")
    shop.sql(script)
    check_stream(shop, shop.remaining)


@follows("To continue regardless")
def input_deleted_unread(shop):
    shop.sql("CREATE STREAM s (n INT) WITH (partitions=2); CREATE TABLE total AS SELECT SUM(n) AS n FROM s")
    shop.sql("INSERT INTO s VALUES (1); SELECT * FROM total; PAUSE total; INSERT INTO s VALUES (10)")
    for partition in shop.cluster.topic("s"):
        partition.delete_records(partition.high_watermark)
    message = shop.error(shop.sql, "INSERT INTO s VALUES (100); RESUME total; SELECT * FROM total")
    assert "would lack 1 record" in message
    assert list(shop.sql(quoted(message, r"ACCEPT \w+") + "; SELECT n FROM total")) == [(101,)]


@follows("Widen the column")
def value_would_be_rounded(shop):
    view = "CREATE OR REPLACE TABLE large AS SELECT COUNT(*) AS n FROM sizes WHERE x > 2"
    copy = "CREATE STREAM copy AS SELECT x + 1 AS x FROM sizes"
    shop.sql(f"CREATE STREAM sizes (x INT) WITH (partitions=2); {view}; {copy}")
    send(shop.cluster, "sizes", [("a", {"x": 3}), ("a", {"x": 2.5})])
    shop.messages += map(str, shop.sql("SELECT * FROM copy; SELECT * FROM large").warnings)
    shop.sql("CREATE OR REPLACE STREAM sizes (x DOUBLE)")
    shop.sql(f"{view}; REBUILD large; DROP STREAM copy DELETE TOPIC; {copy}")
    assert list(shop.sql("SELECT n FROM large")) == [(2,)]
    assert list(shop.sql("SELECT SUM(x) FROM copy")) == [(7.5,)]


@follows("To keep that query if it is the same", "to replace it, TERMINATE")
def insert_replaced(shop):
    insert = f"INSERT INTO copy WITH (on_change='accept') {COPY} WHERE n >= 50"
    start(shop, f"CREATE STREAM copy (id STRING KEY, n INT); INSERT INTO copy {COPY} WHERE n < 50", "copy")
    shop.sql(f"{quoted(shop.error(shop.sql, insert), '(TERMINATE .*?) first')}; {insert}")
    check_stream(shop, shop.sales)


@follows("To keep the rows, call")
def table_over_an_expiring_topic(shop):
    shop.cluster.create_topic("rows", 2, config={FROM_KAFKA_CLIENT: "true"})
    create = "CREATE TABLE rows (id STRING PRIMARY KEY, n INT)"
    shop.call(shop.error(shop.sql, create), r"cluster\.topic.*?'compact'\)"), shop.sql(create)


@follows("TERMINATE it first", "freezes its results", "DELETE TOPIC and repeat the statement", expires=True)
def table_terminated(shop):
    script = f"CREATE STREAM IF NOT EXISTS copy AS {COPY};"
    script += f"CREATE TABLE IF NOT EXISTS totals {SUMS.replace('sales', 'copy')}"
    start(shop, script)
    message = shop.error(shop.sql, "DROP STREAM copy DELETE TOPIC")
    shop.sql(f"TERMINATE totals; DROP STREAM copy DELETE TOPIC; {script}; {quoted(message, DROP)}; {script}")
    shop.sell()
    shop.check_table(totals(shop.remaining))


@follows("To apply the edit, TERMINATE")
def insert_edited(shop):
    insert = f"INSERT INTO IF NOT EXISTS copy WITH (query_id='fill') {COPY}"
    start(shop, f"CREATE STREAM copy (id STRING KEY, n INT); {insert}; {insert}", "copy")
    assert "query-differs" not in warned()
    shop.sql(edited := f"{insert} WHERE n >= 50")
    assert "TERMINATE" in shop.warning("query-differs")
    shop.sql(f"TERMINATE fill; {edited}")
    check_stream(shop, shop.sales + [sale for sale in shop.sales if sale[1]["n"] >= 50])


# -- queries that stop or wait -------------------------------------------------------------------------------


def refusal(shop, change):
    start(shop), shop.sql("PAUSE totals")
    change(shop.cluster.topic(next(topic for topic in shop.cluster.topics if topic.endswith("-changelog"))))
    return shop.error(shop.sql, "RESUME totals; SELECT * FROM totals")


@follows("To compute its state again", expires=True)
def state_lost_and_rebuilt(shop):
    rebuild(shop, refusal(shop, lambda changelog: changelog.delete()))
    shop.check_table(totals(shop.remaining))


@follows("To continue regardless", expires=True)
def state_lost_and_accepted(shop):
    shop.sql(quoted(refusal(shop, lambda changelog: changelog.delete()), r"ACCEPT \w+"))
    shop.check_table(totals(shop.sell()))


@follows("DROP its stream or table with DELETE TOPIC", expires=True)
def changelog_grown(shop):
    refusal(shop, lambda changelog: changelog.add_partitions(3))
    shop.sql(f"DROP TABLE totals DELETE TOPIC; CREATE TABLE totals {SUMS}")
    shop.check_table(totals(shop.remaining))


@follows("DROP its stream or table with DELETE TOPIC", expires=True)
def query_with_another_partitioner(shop):
    create = "CREATE STREAM copy AS SELECT s.id AS id, n FROM sales s JOIN shops t ON s.id = t.id"
    send(shop.cluster, "shops", [(key, {"size": 1}, START) for key in KEYS])
    start(shop, f"CREATE TABLE shops (id STRING PRIMARY KEY, size INT); {create}", "copy")
    more = [(f"shop-{number}", {"n": 1}, START + DAY) for number in range(20)]
    shop.sql("PAUSE copy")
    send(shop.cluster, "shops", more, partitioner="murmur2"), send(shop.cluster, "sales", more)
    assert "app." not in shop.error(shop.sql, "RESUME copy; SELECT * FROM copy")
    shop.sql(f"DROP STREAM copy DELETE TOPIC; {create}")
    check_stream(shop, shop.remaining + more)


@follows("RESUME {} WITH (on_error='skip')", "to skip such records, run", ways="on_error dead_letters")
def function_fails(shop, way):
    shop.sql.function(lambda n: 1 // (n - 2), name="fails_at_two", returns="INT")
    message = shop.error(start, shop, f"CREATE STREAM copy AS {COPY} WHERE fails_at_two(n) < 9", "copy")
    shop.sql(quoted(message, r"RESUME \w+ ") + quoted(message, rf"WITH \({way}.*?\)"))
    check_stream(shop, [sale for sale in shop.sales if sale[1]["n"] != 2])
    assert way == "on_error" or latest(shop.cluster, "topic") == {key: {"n": 2} for key in KEYS}


@follows("To release them, {} WITH", "run RESUME {}", expires=True)
def query_with_an_idle_partition(shop):
    send(shop.cluster, "sales", [("a", {"n": 1}, START + DAY)])
    start(shop, f"CREATE TABLE totals {HOURS} EMIT FINAL")
    shop.sql(quoted(shop.warning("results-held-back"), r"RESUME .*?\)"))
    check_hours(shop)


@follows("To keep waiting, set it")
def query_awaits_an_idle_partition(shop):
    send(shop.cluster, "sales", [("a", {"n": 1}, START + DAY)])
    start(shop, f"CREATE TABLE totals {HOURS} EMIT FINAL")
    resume = quoted(shop.warning("results-held-back"), r"RESUME .*?\)")
    shop.sql(resume.replace("true", "false")), warned(), shop.sql("SELECT * FROM totals")
    shop.sales.append(("d", {"n": 1000}, START + HOUR))
    send(shop.cluster, "sales", [shop.sales[-1], ("d", {"n": 1}, START + DAY)])
    check_hours(shop)
    assert not warned()


@follows("To release them, {} WITH")
def push_query_with_an_idle_partition(shop):
    send(shop.cluster, "sales", [("a", {"n": 1}, START + DAY)])
    list(shop.sql(f"CREATE {SALES}; {HOURS.removeprefix('AS')} EMIT FINAL LIMIT 6"))
    message = shop.warning("results-held-back")
    assert "set it to false" not in message
    shop.sql(f"CREATE TABLE totals {quoted(message, 'persistent query (WITH .*?[)])')} {HOURS} EMIT FINAL")
    check_hours(shop)


@follows("[results-held-back]")
def query_with_the_default_grace(shop):
    create = f"CREATE OR REPLACE TABLE totals {HOURS} EMIT FINAL"
    start(shop, create.replace(", GRACE PERIOD 0 SECONDS", "")), shop.sql(create)
    send(shop.cluster, "sales", [(key, {"n": 1}, START + 2 * HOUR) for key in KEYS])
    check_hours(shop)


@follows("To rebuild it regardless")
def warnings_after_a_rebuild_with_loss(shop):
    shop.expires = True
    start(shop, f"CREATE TABLE totals {SUMS.replace('SUM(n)', 'SUM(COALESCE(CAST(id AS INT), n))')}")
    rebuild(shop, "REBUILD totals")
    assert [warning.count for warning in shop.sql("SELECT * FROM totals").warnings] == [len(shop.remaining)]


@follows()
def query_rebuilt_before_a_resend(shop):
    bad = [2]
    name = f"check_{uuid4().hex}"
    shop.sql.function(lambda n: 1 // (n not in bad) * n, name=name, returns="INT")
    start(shop, f"CREATE TABLE totals WITH (dead_letters='dead') {SUMS.replace('(n)', f'({name}(n))')}")
    (skipped,) = shop.sql("REBUILD totals; SELECT * FROM totals").warnings
    assert "skipped 4 records, see topic dead" in skipped.message
    bad.clear()
    assert not shop.sql("REBUILD totals; SELECT * FROM totals").warnings
    resend(shop.cluster, "dead"), shop.sql("SELECT * FROM totals")
    shop.check_table(totals(shop.sales))


@follows("repeat the input's definition", "Then run REBUILD", expires=True)
def query_with_a_wrong_clock(shop):
    send(shop.cluster, "sales", [("a", {"n": 1}, future_ms())]), shop.sell()
    start(shop, f"CREATE TABLE totals {HOURS}")
    message = shop.warning("late-records")
    option = quoted(message, "add (max_ahead='.*?') to the options")
    (warning,) = map(str, shop.sql("SELECT * FROM totals").warnings)
    assert option in warning and "GRACE" not in warning
    shop.sql(f"CREATE OR REPLACE {SALES} WITH ({option})")
    rebuild(shop, message), shop.sell()
    check_hours(shop)


@follows("To count the dropped ones, run", expires=True)
def late_records_reported_by_a_select(shop):
    shop.sell(), shop.sell()
    shop.sales += (late := [("a", {"n": 1000}, START + 2 * HOUR)])
    send(shop.cluster, "sales", late)
    create = f"CREATE OR REPLACE TABLE totals {HOURS}"
    start(shop, create)
    (warning,) = map(str, shop.sql("SELECT * FROM totals").warnings)
    rebuild(shop, warning)
    check_hours(shop)
    assert not shop.sql("SELECT * FROM totals").warnings


@follows("To count the dropped ones, run")
def query_with_late_records(shop):
    shop.sales += (late := [("a", {"n": 1000}, START)])
    send(shop.cluster, "sales", late)
    create = f"CREATE OR REPLACE TABLE totals {HOURS} EMIT FINAL"
    start(shop, create)
    shop.sql(f"{create.replace('0 SECONDS', '30 MINUTES')}; SELECT * FROM totals")
    rebuild(shop, shop.warning("late-records"))
    send(shop.cluster, "sales", [(key, {"n": 1}, START + DAY) for key in KEYS])
    check_hours(shop)
    assert not shop.sql("SELECT * FROM totals").warnings


@follows("RESUME or TERMINATE it", ways="RESUME TERMINATE")
def upstream_paused(shop, way):
    start(
        shop, f"CREATE STREAM copy AS {COPY}; CREATE TABLE totals {HOURS.replace('sales', 'copy')} EMIT FINAL"
    )
    shop.sql("PAUSE copy")
    send(shop.cluster, "sales", [(key, {"n": 1}, START + DAY) for key in KEYS])
    shop.messages += [warning.message for warning in shop.sql("SELECT * FROM totals").warnings]
    shop.sql(f"{way} copy")
    if way == "TERMINATE":
        send(shop.cluster, "copy", [(key, {"n": 1}, START + DAY) for key in KEYS])
    check_hours(shop)


@follows("lacks the rows that it had at the time")
def lookups_in_a_computed_table(shop):
    start(shop)
    lookup = "AS SELECT s.id AS id, t.n AS n FROM sales s JOIN totals t ON s.id = t.id"
    message = shop.error(shop.sql, f"CREATE STREAM s {lookup}")
    shop.sql(f"CREATE STREAM s {quoted(message, 'WITH [(].*?[)]')} {lookup}")
    shop.sql(f"CREATE TABLE copy {lookup.replace('totals', quoted(message, '[(]SELECT.*?[)]'))}")
    check_stream(shop, [(key, {"n": totals(shop.sales)[key]}, time) for key, _, time in shop.sales])


@follows("so the result would lack those records")
def lookups_in_a_compacted_table(shop):
    shop.sql(f"CREATE {SALES}; CREATE TABLE shops (id STRING PRIMARY KEY, size INT) WITH (partitions=2)")
    for size, time in [(1, START - DAY), (2, START + DAY), (3, START + DAY)]:
        send(shop.cluster, "shops", [(key, {"size": size}, time) for key in KEYS])
    shop.cluster.clean()
    lookup = "AS SELECT s.id AS id, n FROM sales s JOIN shops t ON s.id = t.id"
    message = shop.error(shop.sql, f"CREATE STREAM copy {lookup}")
    shop.sql(f"CREATE STREAM partial {quoted(message, 'WITH [(].*?[)]')} {lookup}")
    latest_rows = f"shops {quoted(message, 'FOR SYSTEM_TIME AS OF PROCTIME[(][)]')} AS"
    shop.sql(f"CREATE STREAM copy {lookup.replace('shops', latest_rows)}")
    check_stream(shop, shop.sales)


@follows("Its join keeps rows indefinitely", ways="range temporal retention")
def join_without_a_limit(shop, way):
    send(shop.cluster, "shops", [(key, {"size": 1}, START) for key in KEYS])
    kind, key = ("TABLE", "PRIMARY KEY") if way == "temporal" else ("STREAM", "KEY")
    shop.sql(f"CREATE {SALES}; CREATE {kind} shops (id STRING {key}, size INT)")
    join = "AS SELECT s.id AS id, n FROM sales s JOIN shops t ON s.id = t.id AND n >= size"
    unlimited = join.replace("shops", "(SELECT * FROM shops)")
    shop.messages.append(shop.sql(f"CREATE {kind} unlimited {unlimited}").message)
    limited = {
        "range": f"{join} AND s.rowtime BETWEEN t.rowtime AND t.rowtime + {DAY}",
        "temporal": join.replace("shops", "shops FOR SYSTEM_TIME AS OF s.rowtime AS"),
        "retention": f"{join} RETENTION 1 DAY",
    }
    assert "indefinitely" not in shop.sql(f"CREATE STREAM copy {limited[way]}").message
    check_stream(shop, shop.sales)


@follows()
def join_of_a_described_table_is_no_lookup(shop):
    shops = shop.cluster.declare_topic("shops", key=str, value="json", table=True, partitions=2)
    shops.write({"size": 1}, key="a")
    start(shop)
    rows = shop.sql(
        "CREATE TABLE j AS SELECT s.key AS id, t.n FROM shops s JOIN totals t ON s.key = t.id; SELECT * FROM j"
    )
    assert dict(map(tuple, rows)) == {"a": totals(shop.sales)["a"]} and not rows.warnings


@follows("if its spellings differ, DROP the query")
def key_spelled_differently_in_the_dialect(shop):
    create = "CREATE TABLE totals AS SELECT id, COUNT(*) AS n FROM items GROUP BY id"
    options = "kafka_topic='items', partitions=2, value_format='JSON'"
    start(shop, f"CREATE TABLE items (item INT PRIMARY KEY, id STRING) WITH ({options}); {create}")
    send(shop.cluster, "items", [("42", {"id": "a"}), ("042", {"id": "a"})])
    shop.messages += [warning.message for warning in shop.sql("SELECT * FROM totals").warnings]
    shop.sql(f"DROP TABLE totals DELETE TOPIC; {create}")
    shop.check_table({"a": 1})


@follows("their type was unknown when it was created")
def keys_in_quotes(shop):
    def build(app, _):
        app.stream("numbers", value="json").rekey(lambda n: UUID(int=n)).map(lambda n: {"n": n}).to("ids")

    create = "CREATE STREAM copy AS SELECT key AS id FROM ids"
    send(shop.cluster, "numbers", []), shop.run(build), shop.sql(create)
    send(shop.cluster, "numbers", [("a", 7)]), shop.run(build)
    shop.error(shop.sql, "SELECT * FROM copy")
    rows = shop.sql(f"DROP STREAM copy DELETE TOPIC; {create}; SELECT id FROM copy")
    assert [str(row.id) for row in rows] == [str(UUID(int=7))]


@follows("this query compares as bytes; DROP")
def key_spelled_differently(shop):
    create = "CREATE TABLE totals AS SELECT id, COUNT(*) AS n FROM items GROUP BY id"
    start(shop, f"CREATE TABLE items (item INT PRIMARY KEY, id STRING) WITH (partitions=2); {create}")
    send(shop.cluster, "items", [("42", {"id": "a"}), ("042", {"id": "a"})])
    shop.error(shop.sql, "SELECT * FROM totals")
    shop.sql(f"DROP TABLE totals DELETE TOPIC; {create}")
    shop.check_table({"a": 1})


@follows("[query-behind]", "Run the statement RESUME")
def export_of_a_paused_query(shop):
    start(shop), shop.sql("PAUSE totals"), shop.sell()
    Export(shop.cluster, ["totals"]).start_stopped_queries()
    shop.sql(quoted(shop.warning("query-behind"), r"RESUME \w+"))
    shop.check_table(totals(shop.sales))


def edit_entry(shop, name, **changes):
    """Change a paused query as if another process or release had stored it."""
    catalogue = Catalogue(shop.cluster)
    catalogue.put(name, replace(catalogue.find(name), is_paused=False, **changes))


@follows("[ksqldb-dialect]")
def tombstone_ignored(shop):
    query = "CREATE OR REPLACE TABLE counts {} AS SELECT id, COUNT(*) AS n FROM sales GROUP BY id"
    shop.sql(f"CREATE {SALES} WITH (kafka_topic='sales', value_format='JSON'); {query.format('')}")
    with shop.cluster.producer() as producer:
        producer.send("sales", None, key=b"nobody")
    assert not list(shop.sql("SELECT * FROM counts WHERE id = 'nobody'"))
    shop.sql(query.format(quoted(shop.warning("ksqldb-dialect"), r"WITH \(.*?\)")))
    assert list(shop.sql("SELECT n FROM counts WHERE id = 'nobody'")) == [(1,)]


@follows("[query-differs]")
def function_missing(shop):
    name = f"same_{uuid4().hex}"
    query = f"{COPY} WHERE {name}(n) = n"
    start(shop, f"CREATE STREAM copy AS {COPY}", "copy"), shop.sql("PAUSE copy")
    edit_entry(shop, "copy", query=query), shop.sell()
    shop.sql(f"CREATE STREAM IF NOT EXISTS copy AS {query}")
    shop.sql.function(lambda n: n, name=name, returns="INT")
    shop.sql(f"CREATE STREAM IF NOT EXISTS copy AS {query}")
    check_stream(shop, shop.sales)


@follows(
    "To compute those again",
    "DROP {} {} DELETE TOPIC, and create it again",
    "To change that",
    "corrects only its state",
    expires=True,
)
def rules_of_an_earlier_release(shop):
    script = f"CREATE STREAM copy AS {COPY} WHERE TIMESTAMPDIFF(DAY, FROM_UNIXTIME(n), FROM_UNIXTIME(n)) = 0"
    start(shop, script, "copy"), shop.sql("PAUSE ALL")
    edit_entry(shop, "copy", semantics_version=1)
    shop.messages += [row.plan for row in shop.sql("EXPLAIN copy")]
    shop.sql(f"{quoted(shop.messages[-1], DROP)}; {script}")
    check_stream(shop, shop.remaining)


@follows("run REBUILD {}")
def view_has_rows_of_earlier_rules(shop):
    shop.sql(
        "CREATE STREAM loads (kg DOUBLE); CREATE TABLE total AS SELECT SUM(ROUND(kg, 2)) AS kg FROM loads"
    )
    shop.sql("INSERT INTO loads VALUES (0.115); SELECT * FROM total; PAUSE total")
    edit_entry(shop, "total", semantics_version=9)
    shop.messages += [row.plan for row in shop.sql("EXPLAIN total")]
    assert [row.kg for row in shop.sql("REBUILD total; SELECT kg FROM total")] == [0.12]
    assert "REBUILD" not in str([row.plan for row in shop.sql("EXPLAIN total")])


# -- joins and declarations ----------------------------------------------------------------------------------


@follows("whenever the table changes")
def table_key_without_a_type(shop):
    declare = "CREATE TABLE rates (n {} PRIMARY KEY, rate INT)"
    join = "AS SELECT s.id AS id, s.n AS n FROM sales s JOIN rates r ON CAST(s.n AS DOUBLE) = r.n"
    send(shop.cluster, "rates", [("2", {"rate": 1}, START)])
    assert "declare the key's type" in shop.error(
        start, shop, f"{declare.format('ANY')}; CREATE STREAM copy {join}"
    )
    shop.sql(f"DROP TABLE rates; {declare.format('INT')}; CREATE STREAM copy {join}")
    check_stream(shop, [sale for sale in shop.sales if sale[1]["n"] == 2])
    join = join.replace("r.n", "r.rate")
    table = quoted(shop.error(shop.sql, f"CREATE STREAM other {join}"), r"join (\(SELECT.*?\))")
    shop.sql(f"CREATE TABLE other {join.replace('rates', table)}")
    check_stream(shop, [sale for sale in shop.sales if sale[1]["n"] == 1], "other")


@follows("To treat such values as NULL, use TRY_CAST")
def failed_cast(shop):
    shop.sql(f"CREATE {SALES}")
    shop.error(shop.sql, "SELECT CAST(id AS INT) FROM sales")
    assert [row[0] for row in shop.sql("SELECT TRY_CAST(id AS INT) FROM sales")] == [None] * len(shop.sales)


@follows("put the call inside TRY_CAST")
def failed_function(shop):
    shop.sql(f"CREATE {SALES}")
    shop.error(shop.sql, "SELECT PARSE_DATE(id, 'dd.MM.yyyy') FROM sales")
    rows = shop.sql("SELECT TRY_CAST(PARSE_DATE(id, 'dd.MM.yyyy') AS DATE) FROM sales")
    assert [row[0] for row in rows] == [None] * len(shop.sales)


@follows("was created without a column list")
def insert_without_columns(shop):
    shop.sql("CREATE STREAM copy WITH (kafka_topic='sales')")
    shop.error(shop.sql, "INSERT INTO copy VALUES (1)")
    shop.sql("CREATE OR REPLACE STREAM copy (n INT); INSERT INTO copy VALUES (1)")
    assert shop.sql("SELECT COUNT(*) FROM copy")[0][0] == len(shop.sales) + 1


@follows("To omit such records, create a stream without `timestamp`")
def record_without_a_time(shop):
    send(shop.cluster, "timed", [("a", {"at": START}), ("b", {"at": None})])
    shop.error(shop.sql, "CREATE STREAM timed WITH (timestamp='at'); SELECT rowtime FROM timed")
    shop.sql("CREATE STREAM untimed WITH (kafka_topic='timed')")
    assert list(shop.sql("SELECT at FROM untimed WHERE at IS NOT NULL")) == [(START,)]


@follows("To shorten that, set a GRACE PERIOD")
def final_results_wait_for_a_day(shop):
    waiting = HOURS.replace(", GRACE PERIOD 0 SECONDS", "")
    shop.messages.append(shop.sql(f"CREATE {SALES}; CREATE TABLE totals {waiting} EMIT FINAL").message)
    assert not list(shop.sql("SELECT * FROM totals"))
    shop.sql(f"CREATE OR REPLACE TABLE totals {HOURS} EMIT FINAL; SELECT * FROM totals")
    assert {key: row["n"] for key, row in latest(shop.cluster, "totals").items()} == hourly(shop.sales[:8])


@follows("no longer have the column")
def imported_column_renamed(shop, tmp_path):
    def migrate(script):
        with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
            database.executescript(script)
        with Worker(shop.cluster) as worker:
            worker.source("import", tables(f"sqlite:///{tmp_path}/shop.db", "stock"), to="stock")
            worker.run(stop_at_end=True)

    view = "CREATE OR REPLACE TABLE totals AS SELECT kind AS id, SUM({}) AS n FROM stock GROUP BY kind"
    migrate(
        "CREATE TABLE stock (k INTEGER PRIMARY KEY, kind TEXT, n INT); INSERT INTO stock VALUES (1, 'a', 5)"
    )
    shop.sql(f"{view.format('n')}; SELECT * FROM totals")
    migrate("ALTER TABLE stock RENAME n TO m; INSERT INTO stock VALUES (2, 'a', 6)")
    shop.error(shop.sql, "SELECT * FROM totals")
    shop.sql(view.format("COALESCE(m, n)"))
    shop.check_table({"a": 11})


@follows("can have several versions of a row")
def import_with_changed_keys(shop, tmp_path):
    def rekeyed(record):
        return replace(record, key=record.key.strip(b'{"id:}'))

    with closing(sqlite3.connect(tmp_path / "a.db", isolation_level=None)) as database:
        database.execute("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        shop.cluster.create_topic("t", partitions=2)
        for n in (1, 2):
            database.execute("REPLACE INTO t VALUES (7, ?)", [n])
            with Worker(shop.cluster) as worker:
                worker.source("import", tables(f"sqlite:///{tmp_path}/a.db", "t"), to="t", transform=rekeyed)
                worker.run(stop_at_end=True)
    shop.error(shop.sql, "SELECT SUM(n) FROM t")
    shop.sql("CREATE TABLE latest (id BIGINT PRIMARY KEY, n INT) WITH (kafka_topic='t')")
    shop.sql("CREATE STREAM changes WITH (kafka_topic='t')")
    assert [shop.sql(f"SELECT SUM(n) FROM {name}")[0][0] for name in ("latest", "changes", "TOPIC 't'")] == [
        2,
        3,
        3,
    ]
