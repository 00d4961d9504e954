"""The program whose file operations are recorded: sends, transactions, offset commits, topic changes and streams.

It writes each acknowledgement to an events file, so the journal shows what had been promised at any point. It runs
in four phases, each with a new owner process. The second and the third owner are killed at a random write. With
guests, the steps of those phases run in a guest, which takes over.
"""

import ctypes
import json
import os
import random
import signal
import subprocess
import sys
from contextlib import suppress

import streamlog
from streamlog.storage import journal, partial_sync

EVENTS_FILE = "EVENTS"
LAYOUTS = {"one": (1, 0), "three": (3, 0), "grown": (1, 2)}
"""The number of brokers at creation, and the number added with `add_broker`."""
OPTIONS = {"offsets_topic_num_partitions": 3, "transaction_state_log_num_partitions": 3}
TOPICS = ["replicated", "unreplicated"]
PARTITIONS = [(topic, number) for topic in TOPICS for number in range(3)]
RECORDS_PER_TRANSACTION = 3
ROWS = 120
COUNTERS = 6
PHASES = ["create", "killed", "killed", "closed"]


def word_count(cluster):
    app = streamlog.Streams(cluster, "count")
    app.stream("words").group_by_key().count("n").to("counts")
    return app


def declare_rows(cluster):
    factor = len(cluster.brokers)
    return cluster.declare_topic(
        "rows", key=int, value=str, table=True, partitions=2, replication_factor=factor, index=True
    )


def declare_counters(cluster):
    counters = cluster.declare_topic("counters", key=int, value=int, table=True, partitions=3)
    return counters, cluster.declare_topic("counted", value=str)


class Abort(Exception):
    pass


class Workload:
    def __init__(self, root, seed, phase, has_index):
        self.has_index = has_index
        self.rng = random.Random(f"{seed} {phase}")
        self.events = os.open(os.path.join(root, EVENTS_FILE), os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self.step_number = 1000 * phase

    def report(self, *event):
        os.write(self.events, json.dumps(event).encode())

    def create_topic(self, cluster, name, partitions=1, replicas=None):
        cluster.create_topic(name, partitions, replicas or len(cluster.brokers), index=self.has_index)
        self.report("created", name)

    def run_steps(self, cluster):
        steps = [self.send] * 12 + [self.transact] * 8 + [self.commit_offsets] * 5
        steps += [self.create_and_delete_topic] * 2 + [self.count_words, cluster.clean]
        steps += [self.update_rows, self.update_rows, cluster.clean] * self.has_index
        steps += [*[self.count_atomically] * 6, *[self.copy_counts] * 3] * (len(cluster.brokers) == 1)
        self.rng.shuffle(steps)
        self.cluster = cluster
        with (
            cluster.producer() as self.producer,
            cluster.producer(transactional_id="t") as self.transactional,
            cluster.consumer_group("g", TOPICS, enable_auto_commit=False).consumer() as self.consumer,
        ):
            for step in steps:
                self.step_number += 1
                step()

    def send(self):
        (topic, partition), name = self.rng.choice(PARTITIONS), f"p{self.step_number}"
        value = name.ljust(self.rng.choice([10, 10, 900, 9_000, 20_000]), ".").encode()
        if self.step_number % 2:
            offset = self.producer.send(topic, value, partition=partition).result().offset
        else:
            offset = self.cluster.topic(topic).write(value, partition=partition).offset
        self.report("sent", topic, partition, offset, name)

    def transact(self):
        name, commits = f"t{self.step_number}", self.rng.random() < 0.7
        self.report("begun", name, commits)
        with suppress(Abort):
            with self.transactional.transaction():
                for topic, partition in self.rng.sample(PARTITIONS, RECORDS_PER_TRANSACTION):
                    self.transactional.send(topic, name.encode(), partition=partition)
                self.transactional.flush()
                self.report("ending")
                if not commits:
                    raise Abort
            self.report("committed", name)
        self.report("ended")

    def commit_offsets(self):
        offsets = {(record.topic, record.partition): record.offset + 1 for record in self.consumer.poll(0.2)}
        if offsets:
            self.consumer.commit(offsets)
            for (topic, partition), offset in offsets.items():
                self.report("offset", topic, partition, offset)

    def create_and_delete_topic(self):
        name = f"temporary{self.step_number}"
        self.create_topic(self.cluster, name)
        self.producer.send(name, b"x").result()
        self.report("deleting", name)
        self.cluster.delete_topic(name)
        self.report("deleted", name)

    def update_rows(self):
        rows = declare_rows(self.cluster)
        self.producer.send_many(rows, [(key, f"{self.step_number:040}") for key in range(ROWS)]).result()
        self.report("rows", self.step_number)

    def count_atomically(self):
        counters, log = declare_counters(self.cluster)

        def count(transaction):
            for key in range(COUNTERS):
                total = transaction.get(counters, key, 0) + 1
                transaction.write(counters, total, key=key)
            transaction.write(log, str(total).ljust(self.rng.choice([10, 9_000, 20_000])))
            return total

        self.report("counted", self.cluster.transact(count))

    def copy_counts(self):
        copy_counts(self.cluster)

    def count_words(self):
        words = [
            (b"w%d" % self.rng.randrange(3000), b"") for _ in range(2000)
        ]  # enough keys for a checkpoint
        self.producer.send_many("words", words).result()
        word_count(self.cluster).run(stop_at_end=True)


def copy_counts(cluster):
    """Copy the new records of the counters' log with `process`, and return all copies."""
    log = declare_counters(cluster)[1]
    copies = cluster.declare_topic("count-copies", value=str, partitions=2)
    group = cluster.consumer_group("count-copier", [log], max_poll_records=1)
    cluster.process(group, lambda record: record.value, copies, stop_at_end=True)
    return [record.value for record in copies.read()]


def command(root, options, *role):
    return [
        sys.executable,
        "-m",
        "tests.acceptance.power_loss.workload",
        root,
        json.dumps(options),
        *map(str, role),
    ]


def configure_journal(options):
    """Make the journal so small that this workload fills it, wraps around and bypasses it many times.

    Background checkpoints are allowed to sync partially, although they cover so few commits.
    """
    if options["journal"] == "small":
        journal.CHECKPOINT_COMMITS = 16
        journal.CHECKPOINT_BYTES = 24 * 1024
        journal.RING_END = journal.RING_START + 40 * 1024
        journal.ENTRY_BYTES_MAX.update(full=16 * 1024, normal=16 * 1024)
        partial_sync.EXTENTS_PER_COMMIT_MAX = 3
        partial_sync.GAP_BYTES_MAX = 0  # otherwise one range would cover most of these small stores
        partial_sync.SAVED_US_PER_COMMIT = 10**6


def opened(root, options, **more):
    path = os.path.join(root, "data")
    return streamlog.open(path, sync=options["sync"], shared=options["guests"], **OPTIONS, **more)


def create(root, options, workload):
    initial_brokers, added_brokers = LAYOUTS[options["layout"]]
    with opened(root, options, brokers=initial_brokers) as cluster:
        for _ in range(added_brokers):
            cluster.add_broker()
        workload.report("opened")
        workload.create_topic(cluster, "replicated", partitions=3)
        workload.create_topic(cluster, "unreplicated", partitions=3, replicas=1)
        workload.create_topic(cluster, "words")
        workload.run_steps(cluster)


def run_phase(root, options, number, is_guest):
    workload = Workload(root, options["seed"], number, options["index"])
    if PHASES[number] == "create":
        return create(root, options, workload)
    with opened(root, options) as cluster:
        if PHASES[number] == "killed" and not is_guest:
            ctypes.CDLL(None).kill_after(workload.rng.randrange(1, 200 * len(cluster.brokers)))
            if options["guests"]:
                print("ready", flush=True)
                sys.stdin.read()
            else:
                workload.run_steps(cluster)
            os.kill(os.getpid(), signal.SIGKILL)
        workload.run_steps(cluster)


def run_phases(root, options):
    for number, phase in enumerate(PHASES):
        pipe = subprocess.PIPE
        with subprocess.Popen(command(root, options, "owner", number), stdin=pipe, stdout=pipe) as owner:
            if phase == "killed" and options["guests"]:
                assert owner.stdout.readline() == b"ready\n"
                subprocess.run(command(root, options, "guest", number), check=True)
            owner.stdin.close()
            owner.wait()
        assert owner.returncode == (-signal.SIGKILL if phase == "killed" else 0)


def main(root, options, role="all", number=0):
    options = json.loads(options)
    configure_journal(options)
    if options["without_pin"] and PHASES[int(number)] != "killed":  # the next phase must be able to recover
        journal.Journal._pin = lambda self, store: None
    if role == "all":
        run_phases(root, options)
    elif role == "recovery":
        opened(root, options).close()
    else:
        run_phase(root, options, int(number), role == "guest")


if __name__ == "__main__":
    main(*sys.argv[1:])
