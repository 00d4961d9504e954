"""The child processes of a trial: one runs the workload until it is killed, the last one reads the final state."""

import logging
import os
import random
import sys
import threading
import time
import traceback
from pathlib import Path

import msgspec

import streamlog
from streamlog.errors import StreamlogError
from tests.acceptance.history import workload
from tests.acceptance.history.events import Crashed, Failed, FinalState, PartitionLog, Recorder, Started
from tests.acceptance.history.faults import inject_fault

FAST_FAILOVER = {
    "broker_session_timeout_ms": 600,
    "broker_heartbeat_interval_ms": 100,
    "replica_lag_time_max_ms": 800,
}


class Job(msgspec.Struct, frozen=True):
    """The arguments of a child process."""

    folder: str
    brokers: int
    sync: str
    profile: str = "final"
    seed: int = 0
    faults: tuple[str, ...] = ()

    @property
    def data_path(self):
        return Path(self.folder, "data")

    @property
    def history_path(self):
        return Path(self.folder, "history")

    @property
    def final_path(self):
        return Path(self.folder, "final")

    def open(self, **options):
        return streamlog.open(
            self.data_path,
            sync=self.sync,
            offsets_topic_num_partitions=3,
            transaction_state_log_num_partitions=3,
            min_insync_replicas=min(2, self.brokers),
            **options,
        )


def run_workload(job):
    parent, rng = os.getppid(), random.Random(job.seed)
    record = Recorder(job.history_path).record
    cluster = job.open(shared=job.profile == "guests", **FAST_FAILOVER)
    record(Started())
    actors = workload.Workload(cluster, record, job.seed).actors(job.profile, rng)

    def disturb(rng):
        inject_fault(cluster, record, job.faults, rng)

    if job.faults:
        actors.append(disturb)
    sys.setswitchinterval(1e-5 if job.profile == "fresh" else rng.choice([5e-3, 5e-3, 1e-4]))
    for number, actor in enumerate(actors):
        arguments = (actor, random.Random(f"{job.seed}.{number}"), record)
        threading.Thread(target=repeat, args=arguments, daemon=True).start()
    while os.getppid() == parent:
        time.sleep(0.5)
    os._exit(0)  # the parent died without killing this process


def repeat(actor, rng, record):
    while True:
        try:
            actor(rng)
        except StreamlogError as error:
            record(Failed(actor.__name__, type(error).__name__))
            time.sleep(0.05)
        except BaseException:
            record(Crashed(traceback.format_exc()))
            time.sleep(0.05)


def write_final_state(job):
    """Open the directory without faults, finish all pending work, and save what consumers can read."""
    with job.open() as cluster:
        for transactional_id in workload.TRANSACTIONAL_IDS:
            cluster.producer(
                transactional_id=transactional_id
            ).close()  # ends the transaction that was left open
        places = [(name, number) for name in cluster.topics for number in range(len(cluster.topic(name)))]
        with cluster.producer() as producer:
            # Once these are acknowledged, the high watermarks cover every earlier record.
            for topic, partition in places:
                if topic != workload.COPY_TOPIC:
                    producer.send(topic, f"p:last.{topic}.{partition}:0".encode(), partition=partition)
        workload.copy(cluster, stop_at_end=True)
        wait_for_transactions(cluster, places)
        uncommitted, committed = (
            read(cluster, places, level) for level in ("read_uncommitted", "read_committed")
        )
        logs = [PartitionLog(*place, uncommitted[place], committed[place]) for place in places]
        offsets = [(*place, offset) for place, offset in workload.group_of(cluster).offsets().items()]
    job.final_path.write_bytes(msgspec.json.encode(FinalState(logs, offsets)))


def wait_for_transactions(cluster, places):
    with cluster.consumer() as everything, cluster.consumer(isolation_level="read_committed") as stable:
        while stable.end_offsets(places) != everything.end_offsets(places):
            time.sleep(0.01)


def read(cluster, places, level):
    values = {place: {} for place in places}
    with cluster.consumer(isolation_level=level, stop_at_end=True) as consumer:
        consumer.assign(places)
        for record in consumer:
            values[record.topic, record.partition][record.offset] = record.value.decode()
    return values


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    given = msgspec.json.decode(sys.argv[1], type=Job)
    if given.profile == "final":
        write_final_state(given)
    else:
        run_workload(given)
