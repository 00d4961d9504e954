"""If each input partition is in time order to within the grace period, the results equal the batch answer."""

import json
import random
from collections import Counter
from contextlib import contextmanager
from itertools import count as numbers
from unittest import mock

import pytest

import streamlog
from streamlog import Streams, col, hopping, session, sliding, tumbling
from streamlog.streams import collect
from streamlog.streams.running import engine as engine_module
from streamlog.streams.running.engine import Engine
from streamlog.testing import TopologyDriver

SIZE, GRACE, WITHIN, END = 20, 6, 9, 10_000


class Processes:
    """Several instances of an application that take turns in one thread, so that a seed determines the run."""

    def __init__(self, cluster, build, count, chance, **options):
        self.wall_ms = 1_000_000
        self.chance = chance
        self.engines = []
        for _ in range(count):
            app = Streams(cluster, "app", **options)
            build(app)
            engine = Engine(app.program, cluster)
            engine.wall_ms, engine.batch_size, engine.pause = lambda: self.wall_ms, None, lambda ms: None
            self.engines.append(engine)
        self.join()

    def join(self):
        """Complete a rebalance. A member that commits during one fails, and would restart forever."""
        for _ in range(4):
            for engine in self.engines:
                engine._reader.gather(0.0, engine.program.options.commit_records)

    def step(self, times):
        """Run one instance for a while, as if the others were stalled."""
        engine = self.chance.choice(self.engines)
        for _ in range(times):
            engine.step(0.0)

    def restart(self):
        self.chance.choice(self.engines).reopen()
        self.join()

    def finish(self):
        """Process everything, and let the idle timeout pass once for each stage of the program."""
        for _ in range(8):
            while sum(engine.step(0.0) for engine in self.engines * 2):
                pass
            self.wall_ms += 60_000
        assert not any(engine._reader.buffered for engine in self.engines)


@contextmanager
def running(cluster, build, count, chance, **options):
    ids = numbers()

    def producer(cluster, **options):
        if "transactional_id" in options:
            options["transactional_id"] += f"-{next(ids)}"
        return cluster.producer(**options)

    with mock.patch.object(engine_module, "processing_producer", producer):
        processes = Processes(cluster, build, count, chance, **options)
        try:
            yield processes
        finally:
            for engine in processes.engines:
                engine.close()


def output(cluster, topic="out"):
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign([(topic, number) for number in range(len(cluster.topic(topic)))])
        reader.seek_to_beginning()
        return [(record.key.decode(), record.value and json.loads(record.value)) for record in reader]


def latest(records):
    return {key: value for key, value in dict(records).items() if value is not None and key[:3] != "end"}


def once_each(records):
    assert len(dict(records)) == len(records)
    return latest(records)


# The batch answers ------------------------------------------------------------------------------------------


def fixed_windows(events, advance):
    return Counter(
        f"{event['k']}@{start}"
        for event in events
        for start in range(0, event["at"] + 1, advance)
        if event["at"] < start + SIZE
    )


def sessions(events):
    found = {}
    for key in {event["k"] for event in events}:
        runs = []
        for at in sorted(event["at"] for event in events if event["k"] == key):
            if runs and at - runs[-1][-1] <= SIZE:
                runs[-1].append(at)
            else:
                runs.append([at])
        found |= {f"{key}@{run[0]}-{run[-1]}": len(run) for run in runs}
    return found


def sliding_windows(events):
    found = {}
    for event in events:
        for start in event["at"] - SIZE, event["at"] + 1:
            inside = [one for one in events if one["k"] == event["k"] and start <= one["at"] <= start + SIZE]
            if inside:
                found[f"{event['k']}@{start}-{start + SIZE}"] = len(inside)
    return found


def pairs(lefts, rights, is_left_join):
    found = []
    for left in lefts:
        close = [one for one in rights if one["k"] == left["k"] and abs(one["at"] - left["at"]) <= WITHIN]
        found += [(left, right) for right in close or ([None] if is_left_join else [])]
    return found


def ids(left, right):
    return [left["id"], right and right["id"]]


WINDOWS = {
    "tumbling": (lambda: tumbling(size_ms=SIZE, grace_ms=GRACE), lambda events: fixed_windows(events, SIZE)),
    "hopping": (
        lambda: hopping(size_ms=SIZE, advance_ms=5, grace_ms=GRACE),
        lambda events: fixed_windows(events, 5),
    ),
    "session": (lambda: session(gap_ms=SIZE, grace_ms=GRACE), sessions),
    "sliding": (lambda: sliding(size_ms=SIZE, grace_ms=GRACE), sliding_windows),
}
KINDS = (*WINDOWS, "merge", "join", "left_join", "join and window", "self-join", "table", "collect")


class Scenario:
    """A random program, input and way of running them."""

    def __init__(self, kind, seed):
        self.kind = kind
        self.chance = chance = random.Random(f"{kind} {seed}")
        self.partitions = chance.randint(1, 4)
        self.processes = chance.randint(1, 3)
        self.batch = chance.choice([2, 7, 30, 10_000])
        self.topics = chance.sample("ab", 2)
        self.routes = {topic: chance.choice(["keyed", "rekey", "repartition", "twice"]) for topic in "ab"}
        self.uses_field, self.is_final, self.restarts, self.is_live = (
            chance.random() < 0.5 for _ in range(4)
        )
        # These two have no grace period. They wait for records that are not written yet only with a delay.
        self.is_strict = kind in ("table", "collect")
        self.input_delay = "1m" if self.is_strict and chance.random() < 0.5 else None
        times = iter(chance.sample(range(100, 700), 80))
        self.events = {
            topic: [{"id": f"{topic}{n}", "k": chance.choice("uvwxyz"), "at": next(times)} for n in range(40)]
            for topic in "ab"
        }

    def __repr__(self):
        return repr({name: value for name, value in vars(self).items() if name not in ("chance", "events")})

    def build(self, app):
        streams = {}
        for topic in self.topics:
            stream = app.stream(topic, value="json", timestamp=col.at if self.uses_field else None)
            if self.routes[topic] == "twice":
                stream = stream.rekey(col.id).repartition(3, name=f"{topic}-first")
            if self.routes[topic] != "keyed":
                stream = stream.rekey(col.k)
            if self.routes[topic] in ("repartition", "twice"):
                stream = stream.repartition(self.partitions, name=f"{topic}-last")
            streams[topic] = stream
        a, b = streams["a"], streams["b"]
        span = {"within": f"{WITHIN}ms", "grace": f"{GRACE}ms"}
        if self.kind in ("join", "left_join"):
            getattr(a, self.kind)(b, ids, **span).to("out")
        elif self.kind == "self-join":
            a.join(a.rekey(col.k).filter(col.at % 2 == 0), ids, **span).to("out")
        elif self.kind == "table":
            a.left_join(b.to_table("rows"), ids).to("out")
        elif self.kind == "collect":
            a.group_by_key().aggregate("ids", collect(col.id)).to("out")
        else:
            if self.kind == "merge":
                a = a.merge(b)
            elif self.kind == "join and window":
                a = a.left_join(b, lambda left, right: left, **span)
            windows = WINDOWS.get(self.kind, WINDOWS["tumbling"])[0]()
            counts = a.group_by_key().window(windows).count("n")
            counts.emit("final" if self.is_final else "updates").to("out")

    def check(self, records):
        a, b = self.events["a"], self.events["b"]
        if self.kind in ("join", "left_join", "self-join", "table"):
            if self.kind == "table":
                older = [[row for row in b if row["k"] == one["k"] and row["at"] <= one["at"]] for one in a]
                expected = zip(
                    a, [max(rows, key=lambda row: row["at"], default=None) for rows in older], strict=True
                )
            else:
                rights = [one for one in a if one["at"] % 2 == 0] if self.kind == "self-join" else b
                expected = pairs(a, rights, self.kind == "left_join")
            found = Counter(tuple(value) for key, value in records if key[:3] != "end")
            assert found == Counter(tuple(ids(*pair)) for pair in expected), self
        elif self.kind == "collect":
            ordered = sorted(a, key=lambda one: one["at"])
            expected = {one["k"]: [other["id"] for other in ordered if other["k"] == one["k"]] for one in a}
            assert latest(records) == expected, self
        else:
            if self.kind == "merge":
                a = a + b
            elif self.kind == "join and window":
                a = [
                    {"k": left["k"], "at": max(left["at"], (right or left)["at"])}
                    for left, right in pairs(a, b, True)
                ]
            expected = WINDOWS.get(self.kind, WINDOWS["tumbling"])[1](a)
            assert (once_each if self.is_final else latest)(records) == expected, self

    def writes(self, cluster):
        """Return the records in the order of writing, which is arbitrary across partitions."""
        chance, queues = self.chance, {}
        with cluster.producer() as producer:
            keys = [*"uvwxyz", *(f"end{number}" for number in range(12))]
            homes = {key: producer.send("probe", key=key.encode()).result().partition for key in keys}
        last_keys = {homes[key]: key for key in keys[6:]}
        for topic, events in self.events.items():
            is_keyed, disorder = self.routes[topic] == "keyed", 0 if self.is_strict else GRACE
            for event in sorted(events, key=lambda one: one["at"] + chance.uniform(0, disorder)):
                partition = homes[event["k"]] if is_keyed else chance.randrange(self.partitions)
                queues.setdefault((topic, partition), []).append((topic, partition, event))
            for partition in range(self.partitions if is_keyed else 1):
                for at in END, 2 * END:  # the first must get through a left join to close the next window
                    last = {"id": "end", "k": last_keys[partition], "at": at}
                    queues.setdefault((topic, partition), []).append((topic, partition, last))
        writes = []
        while queues:
            chosen, count = chance.choice(sorted(queues)), chance.randint(1, 25)
            writes += queues[chosen][:count]
            queues[chosen] = queues[chosen][count:]
            if not queues[chosen]:
                del queues[chosen]
        if self.is_strict and self.is_live and self.input_delay is None:
            writes.sort(key=lambda write: write[2]["at"])
        return writes

    def run(self):
        chance = self.chance
        with streamlog.open(":memory:", sync="off") as cluster, cluster.producer() as producer:
            for topic in ("a", "b", "probe"):
                cluster.create_topic(topic, partitions=self.partitions, retention_ms=-1)
            options = {"commit_records": self.batch, "input_delay": self.input_delay}
            with running(cluster, self.build, self.processes, chance, **options) as processes:

                def work():
                    processes.step(chance.randint(1, 6))
                    if self.restarts and chance.random() < 0.2:
                        processes.restart()

                for topic, partition, event in self.writes(cluster):
                    key = event["k"].encode() if self.routes[topic] == "keyed" else None
                    timestamp = None if self.uses_field else event["at"]
                    producer.send(topic, json.dumps(event).encode(), key, None, partition, timestamp).result()
                    if self.is_live and chance.random() < 0.15:
                        work()
                for _ in range(10):
                    work()
                processes.finish()
            self.check(output(cluster))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", KINDS)
def test_results_equal_the_batch_answer(kind, seed):
    Scenario(kind, seed).run()


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_results_equal_the_batch_answer_for_many_seeds(kind):
    for seed in range(3, 300):
        Scenario(kind, seed).run()


# Idle partitions --------------------------------------------------------------------------------------------


def counting(idle=None, **options):
    app = Streams(":memory:", "app", **options)
    counts = (
        app.stream("clicks", value="json").group_by(col.page).window(tumbling("1m"), late="late").count("n")
    )
    counts.emit("final", idle=idle).to("out")
    return app


def click(driver, second, partition=0, page="/"):
    driver.send("clicks", {"page": page}, timestamp=second * 1_000, partition=partition)


def test_idle_partition_delays_final_results_by_the_idle_timeout():
    with TopologyDriver(counting(idle_timeout="30s"), {"clicks": 2}) as driver:
        click(driver, 1)
        click(driver, 61, page="/other")
        driver.advance("20s")
        click(driver, 2, partition=1)
        driver.advance("29s")
        assert driver.read("out") == []
        driver.advance("1s")
        assert driver.read("out") == [("/@0", 2)]
        driver.restart()
        click(driver, 3, partition=1)
        assert driver.read("out") == []
        assert driver.read("late") == [(None, {"page": "/"})]


def test_partition_that_is_behind_but_active_holds_the_watermark():
    with TopologyDriver(counting(idle_timeout="30s"), {"clicks": 2}) as driver:
        click(driver, 600)
        for second in range(5):
            click(driver, second, partition=1)
            driver.advance("20s")
        assert driver.read("out") == []
        click(driver, 60, partition=1)
        assert driver.read("out") == [("/@0", 5)]


def test_window_without_a_final_result_accepts_records_of_a_partition_that_was_idle():
    app = Streams(":memory:", "app")
    app.stream("clicks", value="json").group_by(col.page).window(tumbling("1m"), late="late").count("n").to(
        "out"
    )
    with TopologyDriver(app, {"clicks": 2}) as driver:
        click(driver, 600)
        driver.advance("1h")
        click(driver, 1, partition=1)
        driver.restart()
        click(driver, 2, partition=0)  # late in its own partition
        assert dict(driver.read("out")) == {"/@600000": 1, "/@0": 1}
        assert len(driver.read("late")) == 1


@pytest.mark.parametrize("partitions", [1, 3])
def test_idle_closes_the_last_window_once(partitions):
    with TopologyDriver(counting(idle="30s"), {"clicks": partitions}) as driver:
        click(driver, 1)
        driver.advance("29s")
        click(driver, 2)
        driver.restart()
        driver.advance("29s")
        assert driver.read("out") == []
        driver.advance("1s")
        assert driver.read("out") == [("/@0", 2)]
        driver.restart()
        click(driver, 3)
        click(driver, 61)
        assert (driver.read("out"), len(driver.read("late"))) == ([], 1)
        driver.advance("30s")
        assert driver.read("out") == [("/@60000", 1)]


def test_idle_closes_the_last_session_also_after_a_restart():
    app = Streams(":memory:", "app")
    app.stream("clicks").group_by_key().window(session("1h")).count("n").emit("final", idle="30s").to("out")
    with TopologyDriver(app) as driver:
        driver.send("clicks", b"", key="ann", timestamp=5)
        driver.restart()
        driver.advance("30s")
        assert driver.read("out") == [("ann@5-5", 1)]
        driver.restart()
        driver.advance("30s")
        assert driver.read("out") == []


def test_join_finds_pairs_whose_sides_are_loaded_in_separate_runs():
    with streamlog.open(":memory:") as cluster, cluster.producer() as producer:
        for topic in "ab":
            cluster.create_topic(topic, retention_ms=-1)
        for topic in "ab":
            for minute in range(50):
                producer.send(topic, b"1", b"k%d" % minute, timestamp=minute * 60_000).result()
            app = Streams(cluster, "app", idle_timeout="1h")
            app.stream("a", value="json").join(app.stream("b", value="json"), within="1s").to("out")
            app.run(stop_at_end=True)
        assert len(output(cluster)) == 50


def test_input_delay_lets_a_table_update_overtake_a_later_record():
    app = Streams(":memory:", "app", input_delay="2s")
    app.stream("clicks", value="json").left_join(app.table("users", value="json")).to("out")
    with TopologyDriver(app) as driver:
        driver.send("clicks", 1, key="ann", timestamp=20)
        driver.advance("1s")
        driver.send("users", "Ann", key="ann", timestamp=10)
        driver.advance("1s")
        assert driver.read("out") == []
        driver.advance("1s")
        assert driver.read("out") == [("ann", [1, "Ann"])]


def test_fast_process_pauses_while_a_slow_one_holds_the_readers_back():
    def build(app):
        app.stream("a").repartition(2, name="r").to("out")

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("a", partitions=2, retention_ms=-1)
        with running(cluster, build, 2, random.Random(0), commit_records=10) as processes:
            with cluster.producer() as producer:
                for n in range(1_000):
                    producer.send("a", b"%d" % n, b"k%d" % (n % 7), partition=n % 2, timestamp=n)
            for _ in range(100):
                processes.engines[0].step(0.0)
            assert (
                sum(len(partition.read(0, 1_000)) for partition in cluster.topic("app-r-repartition")) <= 50
            )
            processes.finish()
        found = output(cluster)
        assert sorted(found, key=lambda record: record[0]) == sorted((f"k{n % 7}", n) for n in range(1_000))


def test_repartitioning_keeps_the_order_and_headers_of_records_that_are_out_of_order():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("a", retention_ms=-1)
        with cluster.producer() as producer:
            for at in (5, 9, 2, 7):
                producer.send("a", b"", b"k", [("trace", b"t")] if at == 2 else None, timestamp=at)
        app = Streams(cluster, "app")
        app.stream("a").repartition(2).to("out", partitions=1)
        app.run(stop_at_end=True)
        found = [(record.timestamp, tuple(record.headers)) for record in cluster.topic("out")[0].read()]
        assert found == [(5, ()), (9, ()), (2, (("trace", b"t"),)), (7, ())]


# Invalid event times ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("bad", [1_700_000_000_000_000, -1, None, "soon", "1969-12-31", float("1e300"), [1]])
def test_invalid_event_time_is_a_dead_letter_and_makes_no_record_late(bad):
    app = Streams(":memory:", "app", dead_letters="dead")
    app.stream("a", value="json", timestamp=col.at).group_by_key().window(tumbling("1m")).count().to("out")
    with TopologyDriver(app) as driver:
        for at in (1, bad, "1970-01-01T00:00:00.002Z"):
            driver.send("a", {"at": at}, key="k", run=False)
        driver.send("a", b"{", key="k")
        assert driver.read("out") == [("k@0", 2)]
        assert driver.read("dead") == [("k", {"at": bad}), ("k", "{")]


@pytest.mark.parametrize("timestamp", [None, col.at])
def test_max_ahead_rejects_records_from_the_future(timestamp):
    app = Streams(":memory:", "app")
    app.stream("a", value="json", timestamp=timestamp, max_ahead="1m").to("out")
    with TopologyDriver(app, now_ms=1_000) as driver:
        driver.send("a", {"at": 61_000}, timestamp=61_000)
        assert len(driver.read("out")) == 1
        with pytest.raises(streamlog.errors.StreamProcessingError, match="max_ahead=1m"):
            driver.send("a", {"at": 61_001}, timestamp=61_001)


def test_timestamp_function_is_called_once_per_record():
    calls = []
    app = Streams(":memory:", "app", commit_records=2)
    app.stream("a", value="json", timestamp=lambda value: calls.append(value) or value).to("out")
    with TopologyDriver(app) as driver:
        for value in range(5):
            driver.send("a", value, timestamp=99, run=False)
        driver.run()
        assert [record.timestamp for record in driver.records("out")] == calls == [0, 1, 2, 3, 4]


def test_records_polled_just_before_a_revocation_are_read_again():
    """On Kafka, one poll can fetch records and then run a rebalance."""
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("a", retention_ms=-1)
        with running(cluster, lambda app: app.stream("a").to("out"), 1, random.Random(0)) as processes:
            cluster.producer().send_many("a", [(b"k", b"%d" % n) for n in range(5)]).result()
            reader = processes.engines[0]._reader
            reader._read(0.0, 2)
            reader._revoked.update(reader.buffers)
            processes.finish()
        assert output(cluster) == [("k", n) for n in range(5)]


def test_partition_added_while_running_counts_toward_the_watermark():
    with TopologyDriver(counting(idle_timeout="30s"), {"clicks": 2}) as driver:
        click(driver, 1)
        driver._cluster.topic("clicks").add_partitions(3)
        click(driver, 2, partition=2)
        click(driver, 61, partition=0)
        click(driver, 61, partition=1)
        assert driver.read("out") == []
        click(driver, 61, partition=2)
        assert driver.read("out") == [("/@0", 2)]


@pytest.mark.parametrize("partitions", [1, 3])
def test_chained_final_results_close_in_order_when_idle(partitions):
    app = Streams(":memory:", "app")
    minutes = app.stream("clicks", value="json").group_by(col.page).window(tumbling("1m")).count("minutes")
    totals = minutes.emit("final", idle="30s").to_stream().group_by(lambda _: "all").window(tumbling("1h"))
    totals.reduce(lambda one, other: one + other, "hours").emit("final", idle="30s").to("out")
    with TopologyDriver(app, {"clicks": partitions}) as driver:
        for second in (1, 61, 121):
            click(driver, second)
            driver.advance("20s")
        for _ in range(3):
            driver.advance("30s")
        assert driver.read("out") == [("all@0", 3)]


@pytest.mark.parametrize(("partitions", "rekeys"), [(1, False), (3, False), (3, True)])
def test_replayed_events_find_the_rows_of_a_table_that_was_loaded_today(partitions, rekeys):
    app = Streams(":memory:", "app", commit_records=4)
    flights = app.stream("flights", value="json", timestamp=col.at)
    (flights.rekey(col.k) if rekeys else flights).join(app.table("airports", value="json")).to("out")
    with TopologyDriver(
        app, dict.fromkeys(["flights", "airports"], partitions), now_ms=1_700_000_000_000
    ) as driver:
        for number in range(20):
            driver.send("airports", number, key=f"k{number}", run=False)
        for number in range(20):
            driver.send("flights", {"k": f"k{number}", "at": number}, key=f"k{number}", run=False)
        driver.run()
        assert len(driver.read("out")) == 20


def test_copies_of_a_lambda_are_one_event_time():
    app = Streams(":memory:", "app")
    first = app.stream("a", value="json", timestamp=lambda value: value["at"])
    first.join(app.stream("a", value="json", timestamp=lambda value: value["at"]), within="1s").to("out")
    TopologyDriver(app).close()
