"""The life of a random application: after every event it is right, or it refuses and its advice makes it right.

The model knows nothing about manifests. A store must equal a plain Python function of all records that were ever
written, except those whose loss the user has accepted.
"""

import json
import os
import random
import re
from collections import Counter
from contextlib import contextmanager, suppress
from typing import NamedTuple

import pytest

import streamlog
from streamlog import Streams, col
from streamlog.errors import GroupIdNotFoundError, TopologyChangedError
from streamlog.streams import sum_
from streamlog.streams.deployment import changelog_swap
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.run_state import close_engine, give_back, open_engine
from streamlog.testing import Simulation, read_records

SEEDS = range(int(os.environ.get("STREAMLOG_LIFE_STORIES", "10")))
EVENTS = 12
DAY_MS = 86_400_000


class Version(NamedTuple):
    """A program. `per_user` and `per_page` are the limits of their filters, or None if they are absent."""

    per_user: int | None
    per_page: int | None
    histogram: bool
    per_country: bool
    moved: int | None

    def app(self, cluster):
        app = Streams(cluster, "shop")
        clicks = app.stream("clicks", key="str", value="json")
        clicks.to("copies")
        if self.per_user is not None:
            clicks.filter(col.n >= self.per_user).group_by_key().aggregate("per-user", sum_(col.n))
        if self.per_page is not None:
            pages = clicks.filter(col.n >= self.per_page).group_by(col.page).count("per-page")
            if self.histogram:
                pages.group_by(parity).count("histogram")
        if self.per_country:
            app.table("users", key="str", value="json").group_by(col.country).count("per-country")
        if self.moved is not None:  # all records pass, but the generated name of the topic changes
            clicks.filter(col.n > -1 - self.moved).rekey(col.page).repartition().to("moved")
        return app

    @property
    def stream_stores(self):
        limits = {"per-user": self.per_user, "per-page": self.per_page}
        return {name: limit for name, limit in limits.items() if limit is not None}


def parity(count):
    return "odd" if count % 2 else "even"


class Killed(BaseException):
    pass


class Life:
    def __init__(self, seed, cluster, simulation, monkeypatch):
        self.random, self.cluster, self.simulation, self.monkeypatch = (
            random.Random(seed),
            cluster,
            simulation,
            monkeypatch,
        )
        self.story, self.versions = [], []
        self.clicks, self.users = {}, {}
        self.unread = set()
        self.excluded = {}
        """For each store over the stream, the clicks that it is not expected to include."""
        self.given_up = set()
        """The clicks that were deleted when the user last allowed an incomplete rebuild, or reset everything."""
        self.copies, self.moved = Counter(), Counter()
        self.create_clicks()
        cluster.create_topic("users", 2, cleanup_policy="compact")
        for topic in ("copies", "moved"):
            cluster.create_topic(topic, 2, retention_ms=-1)
        self.version = self.previous = self.random_version()

    def create_clicks(self):
        self.cluster.create_topic("clicks", self.random.choice((2, 3)), retention_ms=DAY_MS)

    def random_version(self):
        choice = self.random.choice
        limits = (None, 0, 0, 3)
        return Version(
            choice(limits), choice(limits), choice((True, False)), choice((True, False)), choice((None, 0, 1))
        )

    def write(self):
        self.simulation.sleep(0.01)
        choice = self.random.choice
        with self.cluster.producer(key_serializer="str", value_serializer="json") as producer:
            for _ in range(self.random.randint(4, 12)):
                number = len(self.clicks)
                click = {
                    "id": number,
                    "user": choice("abcdef"),
                    "page": choice("uvwxyz"),
                    "n": choice(range(1, 7)),
                }
                self.clicks[number] = click
                self.unread.add(number)
                producer.send("clicks", click, key=click["user"])
            for _ in range(4):
                user, country = choice("abcdefgh"), choice(("FI", "NO", "SE", None))
                self.users[user] = country
                if country is not None:
                    producer.send("users", {"country": country}, key=user)
                    continue
                for partition in self.cluster.topic("users").partitions:  # the key may have moved
                    producer.send("users", None, key=user, partition=partition.number)
                self.simulation.sleep(0.01)  # Only timestamps order a key's records in different partitions.

    def ids(self, topic):
        return Counter(json.loads(record.value)["id"] for record in read_records(self.cluster, topic))

    @property
    def deleted(self):
        return self.clicks.keys() - self.ids("clicks").keys()

    # -- events ----------------------------------------------------------------------------------------------

    def edit(self):
        field = self.random.choice(Version._fields)
        self.version = self.version._replace(**{field: getattr(self.random_version(), field)})

    def rewrite(self):
        self.version = self.random_version()

    def roll_back(self):
        self.version = self.random.choice(self.versions)

    def start_beside_the_old_version(self):
        old = self.version.app(self.cluster)
        engine = open_engine(old.program)
        give_back(old.program, self.cluster)  # as if it ran in another process
        try:
            while not engine.tasks:
                engine.step(0.05)
            self.version = self.version._replace(per_country=not self.version.per_country)
            with pytest.raises(TopologyChangedError, match="another version"):
                self.version.app(self.cluster).run(stop_at_end=True)
        finally:
            close_engine(old.program)

    def pause(self):
        self.write()
        self.simulation.jump_wall_clock(40 * DAY_MS)
        self.simulation.sleep(3)
        self.cluster.clean()
        assert not self.cluster.consumer_group("shop").offsets()

    def compact(self):
        self.write()
        self.write()
        self.cluster.clean()

    def add_partitions(self):
        topic = self.cluster.topic(self.random.choice(("clicks", "users")))
        topic.add_partitions(len(topic) + 1)

    def recreate(self):
        self.cluster.delete_topic("clicks")
        self.create_clicks()

    def delete_group(self):
        with suppress(GroupIdNotFoundError):
            self.cluster.consumer_group("shop").delete()

    def stop_with_waiting_records(self):
        self.write()
        app = self.version.app(self.cluster)
        engine = open_engine(app.program)
        try:
            while not engine.batches_sent:
                engine.step(0.05)
        finally:
            close_engine(app.program)
        self.note_read(
            self.version, {number for number, n in self.ids("copies").items() if n > self.copies[number]}
        )
        self.edit()

    def kill_a_rebuild(self):
        stores = list(self.version.stream_stores)
        if stores:
            store = self.random.choice(stores)
            with suppress(Killed, TopologyChangedError), self.killing():
                self.rebuild(self.version.app(self.cluster), store)

    @contextmanager
    def killing(self):
        """Raise at a random batch or write of a rebuild."""
        left = [self.random.randint(0, 7)]

        def fatal(function):
            def call(*args, **options):
                left[0] -= 1
                if left[0] < 0:
                    raise Killed
                return function(*args, **options)

            return call

        places = [
            (Engine, "_work"),
            (changelog_swap, "write_recorded"),
            (changelog_swap, "_copy"),
        ]
        with self.monkeypatch.context() as patched:
            for owner, name in places:
                patched.setattr(owner, name, fatal(getattr(owner, name)))
            yield

    # -- running, and following the advice ---------------------------------------------------------------------

    def deploy(self, version):
        for _ in range(12):
            app = version.app(self.cluster)
            plan = app.plan()
            try:
                app.run(stop_at_end=True)
            except TopologyChangedError as error:
                assert not plan.can_run and str(error).count("refused:") == str(plan).count("refused:")
                self.follow(app, next(finding for finding in plan.findings if not finding.is_safe))
            else:
                assert plan.can_run
                self.note_read(version, self.unread - self.deleted)
                self.previous = version
                return app
        raise AssertionError("the advice does not lead to a start")

    def note_read(self, version, numbers):
        for store in version.stream_stores:
            self.excluded.setdefault(store, self.deleted - self.unread)
        self.unread -= numbers
        self.copies.update(numbers)
        self.moved.update(numbers if version.moved is not None else ())
        if not version.stream_stores:  # only a warning is due, because no state depends on these records
            self.unread -= self.deleted

    def follow(self, app, finding):
        self.story.append(f"  {finding.kind.value}: {finding.name}")
        can_accept = finding.kind in ("input deleted", "topic recreated") and "accept" in finding.remedies
        if finding.kind == "records waiting":
            self.deploy(self.previous)
        elif can_accept and self.random.random() < 0.6:
            self.accept_loss(app, finding.name)
        elif finding.kind == "store added" and self.random.random() < 0.5:
            app.accept(finding.name)
            self.excluded[finding.name] = self.clicks.keys() - self.unread
        elif "rebuild" in finding.remedies or (
            finding.remedies == ("accept",) and "To rebuild it" in finding.problem
        ):
            self.rebuild(app, finding.name)
        else:
            assert "reset" in finding.remedies
            self.reset(app)

    def accept_loss(self, app, topic):
        app.accept(topic)
        if topic == "clicks":
            for excluded in self.excluded.values():
                excluded |= self.deleted & self.unread
            self.unread -= self.deleted

    def rebuild(self, app, store):
        try:
            app.reset(store)
        except TopologyChangedError as error:
            self.story.append(f"  {error}")
            if "app.accept('clicks')" in str(error):
                if not any(finding.name == "clicks" for finding in app.plan().findings):
                    self.given_up = self.deleted
                self.accept_loss(app, "clicks")
                self.rebuild(app, store)
            else:
                assert "app.reset()" in str(error)
                self.reset(app)
            return
        rebuilt = "per-page" if store == "histogram" else store
        if rebuilt in ("per-user", "per-page"):
            lost = self.deleted - self.excluded.get(rebuilt, self.deleted) - self.unread
            assert lost <= self.given_up, "the rebuild has lost records without asking"
            self.excluded[rebuilt] = self.deleted

    def reset(self, app):
        self.story.append("  reset")
        if self.previous.moved is not None:  # what waits is lost, and is written again if it still exists
            self.moved = self.ids("moved")
        while True:
            try:
                app.reset()
                break
            except TopologyChangedError as error:
                app.accept(re.search(r"app.accept\('(.*?)'", str(error))[1])
        self.given_up, self.excluded = self.deleted, {}
        self.unread = self.clicks.keys() - self.given_up

    def check(self, app):
        def rows(store):
            return {key: value for key, value in app.store(store).items() if value}

        for store, limit in self.version.stream_stores.items():
            expected = Counter()
            for number in self.clicks.keys() - self.excluded[store]:
                if (click := self.clicks[number])["n"] >= limit:
                    expected += {click["user"]: click["n"]} if store == "per-user" else {click["page"]: 1}
            assert rows(store) == dict(expected), store
            if store == "per-page" and self.version.histogram:
                assert rows("histogram") == dict(Counter(map(parity, expected.values())))
        if self.version.per_country:
            assert rows("per-country") == dict(Counter(filter(None, self.users.values())))
        assert self.ids("copies") == self.copies
        assert self.ids("moved") == self.moved

    def live(self):
        events = [self.edit] * 3 + [self.rewrite, self.roll_back, self.roll_back, self.pause, self.compact]
        events += [self.start_beside_the_old_version, self.add_partitions, self.recreate, self.delete_group]
        events += [self.stop_with_waiting_records, self.kill_a_rebuild]
        for _ in range(EVENTS):
            self.write()
            self.story.append(str(self.version))
            self.check(self.deploy(self.version))
            self.versions.append(self.version)
            event = self.random.choice(events)
            self.story.append(event.__name__)
            event()
            if self.random.random() < 0.3:
                self.edit()


@pytest.mark.parametrize("seed", SEEDS)
def test_application_is_right_or_refuses_with_advice_that_works(seed, monkeypatch):
    simulation = Simulation(seed)
    options = {"offsets_retention_minutes": 7 * 24 * 60, "offsets_retention_check_interval_ms": 1_000}
    with streamlog.open(":memory:", sync="off", runtime=simulation, **options) as cluster:
        life = Life(seed, cluster, simulation, monkeypatch)
        try:
            life.live()
        finally:
            print("\n".join(life.story))
