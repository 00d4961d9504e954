"""Run the month, and check every result at the end of each day."""

import random
import signal
import subprocess
import sys
import time
from collections import Counter
from copy import deepcopy

import streamlog
from tests.acceptance.month import results, rules, schedule
from tests.acceptance.month.clock import SharedClock
from tests.acceptance.month.fleet import NAMES, ROLES, SECONDS_MAX, Fleet, role_of
from tests.acceptance.month.model import Model
from tests.acceptance.queue_worker import is_drained

EXPIRING_TOPICS = {"orders": 0, "invoices": 2, "picks": 3}
"""The days by which a topic's records can be written late, after the restore or the stop of the join."""
TOMBSTONES_MAX = 5
"""There is one a day. It normally stays for two cleanings, but the stopped readers hold it for three more."""
RESTORE_WARNING = "sink-topic-restored"
HELD_JOBS_WARNING = r"a process died while it held \d+ jobs?"
LOST_BATCH_WARNING = "a batch failed and will be processed again: .* no longer a group member"


def require_none(problems):
    assert not problems, "\n".join(problems)


class Trial:
    def __init__(self, folder, seed):
        self.folder = folder
        self.rng = random.Random(seed)
        self.clock = SharedClock(folder)
        self.fleet = Fleet(folder)
        self.model = Model()
        self.archive = results.Archive()
        self.tails = results.Tails()
        self.reader = None
        self.day = 0
        self.measured = {}
        """The long-lived process of each role."""
        self.unanswered = []
        """The web process of each request whose response has not been read."""
        self.backed_up = None
        self.discarded_orders = Counter()
        self.mails_may_repeat = False
        self.expected_warnings = []

    @property
    def web(self):
        return self.fleet.running["web-0"]

    def run(self):
        try:
            self.start_service()
            for topic in EXPIRING_TOPICS:
                self.web.call("set_retention", topic, f"{schedule.RETENTION_DAYS * 24 + 12}h")
            for day, incidents in schedule.incidents(self.rng).items():
                print(f"day {day}:", ", ".join(map(" ".join, incidents)), flush=True)
                self.day = day
                self.run_day(incidents)
            # Each day's checks also find the late duplicates of the day before. These find the last day's.
            self.fleet.stop(*NAMES)
            for topic in self.model.events:
                self.check_events(topic)
            self.check_sinks()
            self.check_mails()
            self.check_warnings()
        finally:
            self.fleet.close()
            if self.reader is not None:
                self.reader.close()

    def start_service(self):
        self.fleet.start(*NAMES)
        self.reader = streamlog.open(self.folder / "data", mode="r")

    def run_day(self, incidents):
        if self.day == schedule.MEASURED_DAYS[0]:
            self.measured = {role_of(name): self.fleet.running[name] for name in [*NAMES, self.fleet.owner()]}
        if self.day == schedule.RESTORE_DAY:
            self.restore()
        for name, shelf in schedule.product_moves(self.rng, self.day):
            self.rng.choice(self.fleet.with_role("web")).call("move_product", name, shelf)
            self.model.move_product(name, shelf)
        self.clock.skip(hours=1)

        baskets = list(schedule.baskets(self.rng, self.day))
        shares = len(incidents) + 1
        for number, (action, target) in enumerate(incidents, 1):
            self.run_incident(action, self.resolve(target), baskets[number::shares])
        self.send_orders(baskets[::shares], self.fleet.with_role("web"))
        self.await_responses()
        if self.day == schedule.BACKUP_DAY:  # The workers have yet to finish the last orders.
            self.fleet.running[self.resolve("web")].call("back_up")
            self.backed_up = deepcopy((self.model, self.archive))

        self.check_results()
        self.clock.skip(hours=23)
        self.web.call("clean")
        self.check_retention()
        self.check_compaction()
        self.check_warnings()
        if self.day in schedule.MEASURED_DAYS:
            for child in self.measured.values():
                child.usage.append(child.call("measure"))
        if self.day == schedule.MEASURED_DAYS[-1]:
            self.check_usage()

    def send_orders(self, baskets, webs):
        """Divide orders among web processes, whose updates then compete for the same rows."""
        for number, web in enumerate(webs):
            share = baskets[number :: len(webs)]
            for product, orders in share:
                for order_id, fields in orders.items():
                    if web.release == 1:
                        del fields["gift"]
                    self.model.place_order(self.day, order_id, product, **fields)
            web.submit("place_orders", share)
        self.unanswered = [webs[number % len(webs)] for number in range(len(baskets))]

    def await_responses(self, count=None):
        for web in self.unanswered[:count]:
            web.result()
        del self.unanswered[:count]

    # -- incidents -------------------------------------------------------------------------------------------

    def resolve(self, target):
        if target == schedule.OWNER:
            return self.fleet.owner()
        if target in ROLES:
            return next(
                child.name for child in self.fleet.with_role(target) if child is not self.measured[target]
            )
        return target

    def run_incident(self, action, name, baskets):
        """Apply an action to a process while orders are being placed."""
        webs = self.fleet.with_role("web")
        if action in ("kill", "stop", "restart", "deploy"):
            # A web process that ends gets no orders, since the model could not know which of them it has stored.
            webs = [web for web in webs if web.name != name]
            if name == self.fleet.owner() or (action == "kill" and role_of(name) == "mailer"):
                self.mails_may_repeat = True
                self.expected_warnings.append(HELD_JOBS_WARNING)
        self.send_orders(baskets, webs)
        self.await_responses(self.rng.randrange(1, len(baskets) // 2))
        getattr(self, action)(name)
        self.await_responses()

    def start(self, name):
        self.fleet.start(name)

    def stop(self, name):
        self.fleet.stop(name)

    def kill(self, name):
        self.fleet.kill(name)
        self.start(name)

    def restart(self, name):
        self.stop(name)
        self.start(name)

    def deploy(self, name):
        self.fleet.releases[name] = 2
        self.restart(name)

    def pause(self, name):
        process = self.fleet.running[name].process
        process.send_signal(signal.SIGSTOP)
        time.sleep(self.rng.uniform(0.1, 1))  # This is the fault itself. No check depends on its length.
        process.send_signal(signal.SIGCONT)

    def pause_past_session(self, name):
        """Pause a process of the join until the other one has done its work."""
        # If the pause falls within a batch, the process cannot commit that batch afterwards.
        self.expected_warnings.append(f"^{name}: .*{LOST_BATCH_WARNING}")
        process = self.fleet.running[name].process
        process.send_signal(signal.SIGSTOP)
        self.await_responses()
        self.check_events("picks")
        process.send_signal(signal.SIGCONT)

    def restore(self):
        """Follow docs/how-to/back-up-and-restore.md. The sink's orders stay, and its two tables are rebuilt."""
        self.fleet.stop(*NAMES)
        self.reader.close()
        command = ["streamlog", "restore", "backup", "--dir", "data", "--force"]
        subprocess.run([sys.executable, "-m", *command], cwd=self.folder, check=True, timeout=SECONDS_MAX)
        for topic in ("products", "demand"):
            with results.open_database(self.folder, topic) as database:
                database.execute(f"DROP TABLE {topic}")
        all_orders = self.model.events["orders"]
        self.model, self.archive = self.backed_up
        self.discarded_orders = all_orders - self.model.events["orders"]
        self.expected_warnings += [RESTORE_WARNING, HELD_JOBS_WARNING]
        self.start_service()
        # Only the mails that were unfinished at the backup are sent again.
        self.check_events("invoices")
        repeated = Counter(self.new_mails())
        require_none(rules.differences("mails after the restore", [], repeated - self.model.mails))
        self.model.mails.clear()
        self.check_results()

    # -- checks ----------------------------------------------------------------------------------------------

    def await_rows(self, subject, expected, read, *arguments):
        self.fleet.wait(lambda: rules.differences(subject, expected, read(*arguments)))

    def current_topics(self):
        """Return the topics of events whose writers are running."""
        return [topic for topic in self.model.events if topic != "picks" or self.fleet.with_role("picking")]

    def check_results(self):
        for web in self.fleet.with_role("web"):
            self.check_tables(web)
            self.await_rows(f"totals in {web.name}", self.model.sold(), web.call, "sold")
        for topic in self.current_topics():
            self.check_events(topic)
        self.check_mails()
        if self.fleet.with_role("report"):
            self.check_sinks()

    def check_tables(self, web):
        """Compare without waiting, because a table shows every write that has returned."""
        shelves = self.model.shelves.items()
        units = self.model.units.items()
        require_none(
            rules.differences(
                f"get in {web.name}", shelves, web.call("shelves", schedule.PRODUCTS + schedule.OFFERS)
            )
            + rules.differences(f"items in {web.name}", units, web.call("units"))
            + rules.differences(
                f"SQL in {web.name}", units, web.call("query", "SELECT key, units FROM demand")
            )
        )

    def check_events(self, topic):
        self.await_rows(topic, self.model.events[topic], self.archive.rows, self.reader, topic)

    def check_sinks(self):
        expected = {
            "products": self.model.shelves.items(),
            "demand": self.model.demand(),
            "orders": self.model.events["orders"] + self.discarded_orders,
        }
        for topic, rows in expected.items():
            self.await_rows(f"sink of {topic}", rows, results.sink_rows, self.folder, topic)

    def new_mails(self):
        queue = self.reader.share_group("mailers")
        self.fleet.wait(lambda: [] if is_drained(queue) else [f"unfinished mails: {queue.status()}"])
        assert queue.status().dead == 0
        return self.tails.new_lines(self.folder / "mails")

    def check_mails(self):
        require_none(rules.differences("mails", self.model.mails, self.new_mails(), self.mails_may_repeat))
        self.model.mails.clear()
        self.mails_may_repeat = False

    def check_retention(self):
        for topic, late_days in EXPIRING_TOPICS.items():
            if topic not in self.current_topics():
                continue
            newest_first = [self.model.daily_counts[topic, day] for day in range(self.day, 0, -1)]
            least = sum(newest_first[: schedule.RETENTION_DAYS])
            most = sum(newest_first[: schedule.RETENTION_DAYS + late_days])
            stored = len(results.stored_records(self.reader, topic))
            assert least <= stored <= most, f"retention has left {stored} {topic}, not {least} to {most}"

    def check_compaction(self):
        """Check that replaced rows and old tombstones are removed, unless the stopped readers hold them."""
        for topic in ("demand", "products") if self.fleet.with_role("picking") else ("demand",):
            records = results.stored_records(self.reader, topic)
            replaced = len(records) - len({record.key for record in records})
            # The newest batch of each partition is never compacted.
            assert replaced <= len(self.reader.topic(topic)), (
                f"compaction has left {replaced} rows in {topic}"
            )
            tombstones = [record.key for record in records if record.value is None]
            assert len(tombstones) <= TOMBSTONES_MAX, f"compaction has left the tombstones {tombstones}"

    def check_warnings(self):
        lines = [
            f"{name}: {line}" for name in NAMES for line in self.tails.new_lines(self.folder / f"{name}.log")
        ]
        require_none(rules.unexpected_warnings(lines, self.expected_warnings))
        if self.day == schedule.RESTORE_DAY:
            assert any(RESTORE_WARNING in line for line in lines), "the sink has not reported the restore"
        self.expected_warnings.clear()

    def check_usage(self):
        problems = []
        for child in self.measured.values():
            for resource, allowed in rules.GROWTH_ALLOWED.items():
                values = [usage[resource] for usage in child.usage]
                print(f"{resource} of {child.name}:", *values)
                problems += rules.growth(f"{resource} of {child.name}", values, allowed)
        require_none(problems)
