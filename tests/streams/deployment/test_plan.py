"""What an application finds when it, its inputs or its offsets have changed, and how each finding is resolved."""

import dataclasses
import json
import logging

import pytest

import streamlog
from streamlog import Streams, col, sum_
from streamlog.errors import (
    ConfigError,
    NotEnoughReplicasError,
    StreamlogError,
    StreamProcessingError,
    TopologyChangedError,
)
from streamlog.streams.deployment.manifest import MANIFEST, POSITION, write_recorded
from streamlog.streams.running import retries
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.run_state import give_back
from streamlog.testing import read_records
from tests.support.waiting import until

USERS = "abcdef"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("clicks", 2, retention_ms=-1)
        cluster.create_topic("users", 2, cleanup_policy="compact")
        yield cluster


def send(cluster, topic="clicks", **fields):
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        for user in USERS:
            producer.send(topic, {"page": "/", "n": 2, "user": user, **fields}, key=user)


def built(cluster, build, name="app"):
    app = Streams(cluster, name)
    build(app, app.stream("clicks", key="str", value="json"))
    return app


def run(cluster, build, name="app"):
    app = built(cluster, build, name)
    app.run(stop_at_end=True)
    return app


def rows(app, store):
    return {key: value for key, value in app.store(store).items() if value}


def refused(cluster, build, name="app"):
    """Return the application and the kinds of its findings, after checking that it refuses to run."""
    app = built(cluster, build, name)
    before = {topic: [part.high_watermark for part in cluster.topic(topic)] for topic in cluster.topics}
    plan = app.plan()
    assert before == {
        topic: [part.high_watermark for part in cluster.topic(topic)] for topic in cluster.topics
    }
    assert not plan.can_run
    with pytest.raises(TopologyChangedError, match="refuses to run"):
        app.run(stop_at_end=True)
    return app, [finding.kind for finding in plan.findings if not finding.is_safe]


def counting(app, clicks):
    clicks.group_by_key().count("n")


def copying(app, clicks):
    clicks.to("out")


def each(value):
    return dict.fromkeys(USERS, value)


def delete_clicks(cluster):
    for partition in cluster.topic("clicks"):
        partition.delete_records(partition.high_watermark)


# -- edits ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("remedy", "total"), [("reset", 4), ("accept", 2)])
def test_store_that_returns_after_a_rollback_is_stale(cluster, remedy, total):
    for build in (counting, copying, copying):
        send(cluster)
        run(cluster, build)
    app, kinds = refused(cluster, counting)
    assert kinds == ["store returned"]
    getattr(app, remedy)("n")
    send(cluster)
    assert rows(run(cluster, counting), "n") == each(total)


def test_store_that_returns_before_any_record_was_read_resumes(cluster):
    send(cluster)
    for build in (counting, copying):
        run(cluster, build)
    assert rows(run(cluster, counting), "n") == each(1)


def test_state_follows_a_generated_name_that_an_edit_has_changed(cluster):
    send(cluster)
    run(cluster, lambda app, clicks: clicks.distinct(col.page, within="forever").to("out"))

    def edited(app, clicks):
        clicks.filter(col.n > 0).distinct(col.page, within="forever").to("out")

    app, kinds = refused(cluster, edited)
    assert "store renamed" in kinds
    finding = next(found for found in app.plan().findings if found.was)
    assert f"streamlog streams accept PROGRAM {finding.name} --was {finding.was}" in str(finding)
    app.accept(finding.name, was=finding.was)
    written = len(read_records(cluster, "out"))
    send(cluster)
    run(cluster, edited)
    assert len(read_records(cluster, "out")) == written > 0


def test_renamed_store_takes_over_only_state_of_the_same_kind(cluster):
    send(cluster)
    run(cluster, counting)
    with pytest.raises(ConfigError, match="no such store"):
        built(cluster, lambda app, clicks: clicks.group_by_key().count("m")).accept("m", was="x")
    with pytest.raises(ConfigError, match="it holds"):
        built(cluster, lambda app, clicks: clicks.to_table("m")).accept("m", was="n")
    app = built(cluster, lambda app, clicks: clicks.group_by_key().count("m"))
    app.accept("m", was="n")
    send(cluster)
    app.run(stop_at_end=True)
    assert rows(app, "m") == each(2)


def test_aggregation_added_over_a_table_needs_its_rows(cluster):
    def by_page(app, clicks):
        app.table("users", key="str", value="json").group_by(col.page).count("n")

    send(cluster, "users")
    run(cluster, lambda app, clicks: app.table("users", key="str", value="json"))
    with pytest.raises(ConfigError, match="cannot be accepted"):
        built(cluster, by_page).accept("n")
    send(cluster, "users", page="/cart")
    assert rows(run(cluster, by_page), "n") == {"/cart": 6}


def test_records_in_a_repartition_topic_are_not_abandoned(cluster):
    def first(app, clicks):
        clicks.peek(lambda _: app.stop()).rekey(col.page).repartition().to("out")

    def second(app, clicks):
        clicks.filter(col.n > 0).rekey(col.page).repartition().to("out")

    send(cluster)
    built(cluster, first).run()
    assert refused(cluster, second)[1] == ["records waiting"]
    run(cluster, first)
    run(cluster, second)
    assert len(read_records(cluster, "out")) == 6


def test_version_with_other_stores_waits_until_the_old_one_has_stopped(cluster):
    with built(cluster, copying) as old:
        until(lambda: cluster.consumer_group("app").members())
        give_back(old.program, cluster)  # as if it ran in another process
        assert built(cluster, lambda app, clicks: clicks.map(col.n).to("out")).plan().can_run
        assert refused(cluster, counting)[1] == ["another version running"]
    assert built(cluster, counting).plan().can_run


def test_applications_do_not_share_a_changelog(cluster):
    send(cluster)
    run(cluster, lambda app, clicks: clicks.group_by_key().count("eu-n"))
    other, kinds = refused(cluster, counting, "app-eu")
    assert kinds == ["topic of another application"]
    other.reset()
    assert len(read_records(cluster, "app-eu-n-changelog")) == 6


def test_each_repartitioning_has_its_own_topic(cluster):
    def build(app, clicks):
        clicks.rekey(col.page).repartition().to("by-page")
        clicks.rekey(col.user).repartition().to("by-user")

    send(cluster)
    run(cluster, build)
    assert [record.key for record in read_records(cluster, "by-page")] == [b"/"] * 6
    assert sorted(record.key.decode() for record in read_records(cluster, "by-user")) == list(USERS)


def test_rows_that_no_longer_fit_the_type_of_their_table_stop_the_application(cluster):
    @dataclasses.dataclass
    class User:
        tier: str

    send(cluster, "users")
    run(cluster, lambda app, clicks: app.table("users", value="json"))
    with pytest.raises(StreamProcessingError, match=r"(?s)users.*tier"):
        run(cluster, lambda app, clicks: app.table("users", value=User))


# -- inputs and offsets --------------------------------------------------------------------------------------


def test_table_that_was_compacted_during_a_pause_retracts_its_old_rows(cluster):
    def by_page(app, clicks):
        app.table("users", key="str", value="json").group_by(col.page).count("n")

    send(cluster, "users")
    run(cluster, by_page)
    send(cluster, "users", page="/cart")
    cluster.clean()
    assert rows(run(cluster, by_page), "n") == {"/cart": 6}


def test_offsets_are_restored_after_a_clean_stop(cluster, caplog):
    send(cluster)
    run(cluster, counting)
    cluster.consumer_group("app").delete()
    send(cluster)
    assert rows(run(cluster, counting), "n") == each(2)
    assert "resumes from its last clean stop" in caplog.text


def test_offsets_that_are_lost_after_a_crash_stop_the_application(cluster, monkeypatch):
    send(cluster)
    with monkeypatch.context() as patched:
        patched.setattr("streamlog.streams.deployment.lifecycle.Deployment.on_stopped", lambda self: None)
        run(cluster, counting)
    cluster.consumer_group("app").delete()
    app, kinds = refused(cluster, counting)
    assert kinds == ["offsets lost"]
    app.reset()
    assert rows(run(cluster, counting), "n") == each(1)


def test_offsets_that_were_moved_back_need_a_decision(cluster):
    send(cluster)
    run(cluster, counting)
    cluster.consumer_group("app").reset_offsets("earliest", topics=["clicks"])
    app, kinds = refused(cluster, counting)
    assert kinds == ["offsets lost"]
    app.accept("clicks")
    assert rows(run(cluster, counting), "n") == each(2)


def test_accepting_deleted_input_does_not_allow_a_rebuild_that_forgets_more(cluster):
    send(cluster)
    run(cluster, counting)
    send(cluster)
    delete_clicks(cluster)
    app, kinds = refused(cluster, counting)
    assert kinds == ["input deleted"] and "would lack 6 records" in str(app.plan())
    app.accept("clicks")
    send(cluster)
    assert rows(run(cluster, counting), "n") == each(2)
    with pytest.raises(TopologyChangedError, match=r"no longer has.*app.accept\('clicks'\)"):
        app.reset("n")
    app.accept("clicks")
    app.reset("n")
    assert rows(run(cluster, counting), "n") == each(1)


def test_recreated_table_topic_needs_a_reset(cluster):
    def by_page(app, clicks):
        app.table("users", key="str", value="json").group_by(col.page).count("n")

    send(cluster, "users")
    run(cluster, by_page)
    cluster.delete_topic("users")
    cluster.create_topic("users", 2, cleanup_policy="compact")
    send(cluster, "users", page="/cart")
    app, kinds = refused(cluster, by_page)
    assert kinds == ["topic recreated"]
    app.accept("users"), app.reset()
    assert rows(run(cluster, by_page), "n") == {"/cart": 6}


def test_running_application_survives_added_partitions_and_a_reset_uses_them(cluster):
    send(cluster)
    app = built(cluster, counting)
    with app:
        until(lambda: rows(app, "n") == each(1))
        cluster.topic("clicks").add_partitions(5)
        send(cluster)
        until(lambda: rows(app, "n") == each(2))
    app.reset()
    assert rows(run(cluster, counting), "n") == each(2)
    assert len(cluster.topic("app-n-changelog")) == 5


def test_state_from_a_release_without_manifests_resumes(cluster):
    send(cluster)
    run(cluster, counting)
    write_recorded(cluster, "app", {MANIFEST: None, POSITION: None})
    send(cluster)
    assert rows(run(cluster, counting), "n") == each(2)
    write_recorded(cluster, "app", {MANIFEST: None, POSITION: None})
    cluster.consumer_group("app").delete()
    assert refused(cluster, counting)[1] == ["offsets lost"]


# -- rebuilds ------------------------------------------------------------------------------------------------


def test_rebuild_includes_later_stores_and_repeats_no_side_effects(cluster):
    seen = []

    def build(aggregate):
        def add(app, clicks):
            totals = clicks.peek(seen.append).group_by_key().aggregate("n", aggregate)
            totals.group_by(str).count("histogram").to("out")

        return add

    send(cluster)
    run(cluster, build(streamlog.count()))
    written = len(read_records(cluster, "out"))
    app, _ = refused(cluster, build(sum_(col.n)))
    app.reset("n", publish=False)
    app.run(stop_at_end=True)
    assert (rows(app, "n"), rows(app, "histogram")) == (each(2), {"2": 6})
    assert (len(seen), len(read_records(cluster, "out"))) == (6, written)


def test_rebuild_refuses_incomplete_input(cluster):
    send(cluster)
    app = run(cluster, counting)
    delete_clicks(cluster)
    with pytest.raises(TopologyChangedError, match="up to 6 of the records of 'clicks' have been deleted"):
        app.reset("n")
    assert rows(run(cluster, counting), "n") == each(1)


def test_rebuild_refuses_a_stream_that_compaction_has_thinned_out(cluster):
    def build(app, clicks):
        app.stream("users", key="str").group_by_key().count("n")

    for _ in range(3):
        send(cluster, "users")
    app = run(cluster, build)
    app.reset("n")
    cluster.clean()
    with pytest.raises(TopologyChangedError, match="compaction may have removed"):
        app.reset("n")
    assert rows(run(cluster, build), "n") == each(3)


def test_rebuild_refuses_a_store_that_a_timer_changes(cluster):
    def build(app, clicks):
        clicks.process(lambda record, state: None, store="due")
        app.every("1m", store="due")(lambda now_ms, state: None)

    send(cluster)
    with pytest.raises(TopologyChangedError, match="cannot be repeated"):
        run(cluster, build).reset("due")


# -- nothing stalls silently ---------------------------------------------------------------------------------


def test_retried_error_is_logged_and_shown_until_it_ends(cluster, monkeypatch, caplog):
    def fail(*_):
        raise NotEnoughReplicasError("too few replicas")

    monkeypatch.setattr(retries, "STALLED_MS", 0)
    send(cluster)
    with monkeypatch.context() as patched, built(cluster, counting) as app:
        patched.setattr(Engine, "_work", fail)
        send(cluster)
        until(lambda: "too few replicas" in json.dumps([node.error for node in cluster.flow().nodes]))
        assert "too few replicas" in str(app.error)
        patched.undo()
        until(lambda: rows(app, "n") == each(2) and app.error is None)
        until(lambda: not any(node.error for node in cluster.flow().nodes))
    assert any(
        record.levelno == logging.WARNING and "too few replicas" in record.message
        for record in caplog.records
    )


def test_refusal_is_shown_in_the_flow(cluster):
    send(cluster)
    run(cluster, counting)
    refused(cluster, lambda app, clicks: clicks.group_by_key().aggregate("n", sum_(col.n)))
    assert any("app.reset('n')" in (node.error or "") for node in cluster.flow().nodes)


def test_query_gets_advice_in_terms_of_sql(cluster):
    create = "CREATE TABLE totals AS SELECT id, COUNT(*) AS n FROM visits GROUP BY id"
    insert = "INSERT INTO visits VALUES " + ", ".join(f"('{user}', '/')" for user in USERS)
    cluster.sql("CREATE STREAM visits (id STRING KEY, page STRING) WITH (partitions=2)")
    for statement in (create, insert, "SELECT * FROM totals", "PAUSE totals"):
        cluster.sql(statement)
    cluster.topic(next(topic for topic in cluster.topics if topic.endswith("-changelog"))).add_partitions(5)
    cluster.sql(insert)
    with pytest.raises(StreamlogError, match="DROP its stream or table") as caught:
        cluster.sql("RESUME totals")
        cluster.sql("SELECT * FROM totals")
    assert "app." not in str(caught.value)
    cluster.sql("DROP TABLE totals DELETE TOPIC")
    cluster.sql(create)
    assert dict(map(tuple, cluster.sql("SELECT * FROM totals"))) == each(2)


# -- combinations --------------------------------------------------------------------------------------------


def joining(app, clicks):
    users = app.table("users", key="str", value="json")
    clicks.join(users, lambda click, user: user["n"]).group_by_key().aggregate("n", sum_())


def test_partitions_added_before_the_first_run_do_not_split_keys(cluster):
    send(cluster)
    cluster.topic("clicks").add_partitions(3)
    run(cluster, counting)
    send(cluster)
    assert rows(run(cluster, counting), "n") == each(2)


def test_rebuild_reads_a_new_input_that_is_joined(cluster):
    send(cluster, "users", n=5)
    send(cluster)
    run(cluster, counting)
    refused(cluster, joining)[0].reset("n")
    assert rows(run(cluster, joining), "n") == each(5)
    send(cluster)
    assert rows(run(cluster, joining), "n") == each(10)


def test_rebuild_needs_the_old_rows_that_a_stream_was_joined_with(cluster):
    for n in (1, 2, 3):
        send(cluster, "users", n=n)
        send(cluster)
        run(cluster, joining)
    cluster.clean()
    with pytest.raises(TopologyChangedError, match="compaction may have removed records of 'users'"):
        built(cluster, joining).reset("n")


def test_rebuild_cannot_repeat_an_idle_timeout(cluster):
    def build(app, clicks):
        hours = clicks.group_by_key().window(streamlog.tumbling("1h")).count("hours")
        hours.emit("final", idle="1s").to_stream().group_by_key().count("n")

    send(cluster)
    with pytest.raises(TopologyChangedError, match="cannot be repeated"):
        run(cluster, build).reset("n")


@pytest.mark.parametrize("has_grown", [False, True])
def test_rename_and_its_rollback(cluster, has_grown):
    def named(name):
        return lambda app, clicks: clicks.group_by(col.user).count(name)

    send(cluster)
    run(cluster, named("old"))
    if has_grown:
        cluster.topic("clicks").add_partitions(3)
    built(cluster, named("new")).accept("new", was="old")
    send(cluster)
    assert rows(run(cluster, named("new")), "new") == each(2)
    assert rows(run(cluster, named("old")), "old") == each(2)


def test_tombstones_that_were_compacted_unread_need_a_rebuild(cluster):
    def build(app, clicks):
        app.table("users", key="str", value="json").group_by(col.page).count("n")

    cluster.topic("users").alter_config({"delete.retention.ms": "0"})
    send(cluster, "users")
    run(cluster, build)
    with cluster.producer() as producer:
        producer.send("users", None, key=b"a")
    for _ in range(3):
        with cluster.producer() as producer:
            for user in USERS[1:]:
                producer.send("users", b'{"page": "/"}', key=user.encode())
        cluster.clean()
    app, kinds = refused(cluster, build)
    assert kinds == ["deletions compacted"]
    app.reset("users")
    assert rows(run(cluster, build), "n") == {"/": 5}


def test_changelog_without_offsets_or_records_of_a_deployment_is_refused(cluster):
    send(cluster)
    run(cluster, counting)
    cluster.delete_topic("app-stores")
    cluster.consumer_group("app").delete()
    assert refused(cluster, counting)[1] == ["offsets lost"]


def test_join_after_a_repartitioning_keeps_its_state_when_both_inputs_grow(cluster):
    def build(app, clicks):
        joining(app, clicks.rekey(col.user))

    send(cluster, "users", n=5)
    send(cluster)
    run(cluster, build)
    for topic in ("clicks", "users"):
        cluster.topic(topic).add_partitions(3)
    send(cluster)
    assert rows(run(cluster, build), "n") == each(10)


def test_query_that_copies_a_grown_table_has_the_latest_rows(cluster):
    cluster.sql("CREATE TABLE t (id STRING PRIMARY KEY, n INT) WITH (partitions=2)")
    for n in (1, 2):
        with cluster.producer(key_serializer="str", value_serializer="json") as producer:
            for user in USERS:
                producer.send("t", {"n": n}, key=user, timestamp=n)
        if n == 1:
            cluster.topic("t").add_partitions(3)
    cluster.sql("CREATE TABLE r AS SELECT * FROM t")
    assert dict(map(tuple, cluster.sql("SELECT * FROM r"))) == each(2)


def test_sql_function_cannot_change_a_stored_row(cluster):
    @cluster.sql.function(returns="INT")
    def popped_item(items):
        return items.pop()

    cluster.sql(
        "CREATE STREAM s (id STRING KEY, n INT) WITH (partitions=2);"
        "CREATE TABLE t (id STRING PRIMARY KEY, items ARRAY<INT>) WITH (partitions=2);"
        "INSERT INTO t VALUES ('a', ARRAY[1, 2, 3]);"
        "CREATE STREAM r AS SELECT s.id, popped_item(t.items) AS item FROM s JOIN t ON s.id = t.id;"
        "INSERT INTO s VALUES ('a', 1), ('a', 2)"
    )
    assert [tuple(row) for row in cluster.sql("SELECT item FROM r")] == [(3,), (3,)]


def test_rebuild_of_one_branch_reads_the_values_that_the_source_decodes(cluster):
    def build(app, clicks):
        clicks.group_by(col.page).count("pages")
        counting(app, clicks)

    send(cluster)
    run(cluster, build).reset("n")
    assert rows(run(cluster, build), "n") == each(1)


def test_store_can_be_added_and_rebuilt_after_partitions_were_added(cluster):
    def pages(app, clicks):
        clicks.group_by(col.page).count("pages")

    def both(app, clicks):
        pages(app, clicks)
        counting(app, clicks)

    for _ in range(2):
        send(cluster)
        run(cluster, pages)
        if len(cluster.topic("clicks")) == 2:
            cluster.topic("clicks").add_partitions(3)
    built(cluster, both).reset("n")
    app = run(cluster, both)
    assert (rows(app, "n"), rows(app, "pages")) == (each(2), {"/": 12})


def test_query_is_refused_if_tombstones_were_compacted_unread(cluster):
    cluster.topic("users").alter_config({"delete.retention.ms": "0"})
    send(cluster, "users")
    cluster.sql("CREATE TABLE users (id STRING PRIMARY KEY, page STRING)")
    cluster.sql("CREATE TABLE pages AS SELECT page, COUNT(*) AS n FROM users GROUP BY page")
    assert [tuple(row) for row in cluster.sql("SELECT * FROM pages")] == [("/", 6)]
    cluster.sql("PAUSE pages")
    for keys, value in (("a", None), *[("bcdef", b'{"page": "/"}')] * 3):
        with cluster.producer() as producer:
            producer.send_many("users", [(key.encode(), value) for key in keys])
        cluster.clean()
    with pytest.raises(StreamlogError, match="1 row whose deletion compaction removed"):
        list(cluster.sql("RESUME pages; SELECT * FROM pages"))


def test_query_does_not_silently_take_over_the_group_of_another_program(cluster):
    send(cluster)
    run(cluster, counting)
    cluster.sql("CREATE STREAM clicks (page STRING); CREATE TABLE users (id STRING PRIMARY KEY, page STRING)")
    with pytest.raises(StreamlogError, match="belongs to another program, which reads clicks"):
        cluster.sql("CREATE TABLE app AS SELECT * FROM users")
    cluster.sql("CREATE STREAM billing AS SELECT * FROM clicks")
    with pytest.raises(StreamlogError, match="the query billing uses clicks"):
        cluster.sql("CREATE OR REPLACE STREAM clicks (page STRING) WITH (kafka_topic='users')")


def test_changelog_that_was_created_again_counts_as_deleted(cluster):
    send(cluster)
    run(cluster, counting)
    cluster.delete_topic("app-n-changelog")
    cluster.create_topic("app-n-changelog", 2, cleanup_policy="compact")
    app, kinds = refused(cluster, counting)
    assert kinds == ["changelog deleted"]
    app.reset("n")
    assert rows(run(cluster, counting), "n") == each(1)


def test_partitions_added_to_the_internal_topics_are_refused(cluster):
    def build(app, clicks):
        clicks.group_by(col.user).count("n")

    send(cluster)
    run(cluster, build)
    for topic in cluster.topics:
        if topic.endswith(("-changelog", "-repartition")):
            cluster.topic(topic).add_partitions(3)
    assert refused(cluster, build)[1] == ["partitions added"]


def test_lost_internal_topics_are_computed_again(cluster):
    send(cluster)
    run(cluster, counting)
    for topic in ("app-n-changelog", "app-stores"):
        cluster.delete_topic(topic)
    assert rows(run(cluster, counting), "n") == each(1)


def test_replacement_with_other_constants_of_an_aggregate_is_rebuilt(cluster):
    cluster.sql("CREATE STREAM clicks (page STRING, n INT)")
    query = "CREATE OR REPLACE TABLE top AS SELECT page, TOPK(n, %d) AS best FROM clicks GROUP BY page"
    cluster.sql(query % 1)
    cluster.sql("INSERT INTO clicks VALUES ('/', 1), ('/', 2)")
    cluster.sql(query % 3)
    assert cluster.sql("SELECT best FROM top")[0].best == [2, 1]
