"""Run one program in every way that must not affect its results.

The ways differ in batch size, in compaction, in restarts from changelogs or checkpoints, and in where state is kept.
"""

import random
from contextlib import contextmanager, nullcontext
from unittest import mock

import streamlog
from streamlog.streams import Streams
from streamlog.streams.tasks import checkpoint, disk
from streamlog.testing.topology import TopologyDriver

WAYS = ("one by one", "random steps", "all at once", "restarts", "restarts from checkpoints")


@contextmanager
def small_limits(checkpoints):
    """Make disk stores miss their cache, and optionally write a checkpoint after almost every batch."""
    often = mock.patch.multiple(checkpoint, LEAST_RECORDS=1, BLOCK_RECORDS=2)
    with mock.patch.object(disk, "CACHED_MAX", 3), often if checkpoints else nullcontext():
        yield


def clean(driver, tables=()):
    """Compact a driver's changelogs, and the named inputs."""
    for name in tables:
        driver._cluster.topic(name).alter_config(cleanup_policy="compact")
    driver._cluster.clean()


def drive(build, script, way="one by one", partitions=None, seed=0, **options):
    """Run a program, and return a list of (key, value) for each of its output topics.

    Unless `store` is given, ways and seeds alternate between memory and disk, so that every test covers both.

    Args:
        build: A function that declares the program on an application and returns the topics to read.
        script: The input, as (topic, value, key, timestamp).
    """
    rng = random.Random(f"{way} {seed}")
    cleaning = random.Random(f"cleaning {way} {seed}")
    options.setdefault("store", ("memory", "disk")[(WAYS.index(way) + seed) % 2])
    with small_limits("checkpoints" in way), streamlog.open(":memory:") as cluster:
        app = Streams(cluster, "app", **options)
        topics = build(app)
        with TopologyDriver(app, partitions) as driver:
            for topic, value, key, timestamp in script:
                driver.send(topic, value, key=key, timestamp=timestamp, run=way == "one by one")
                if ("random" in way or "restarts" in way) and rng.random() < 0.3:
                    driver.run()
                    if cleaning.random() < 0.5:
                        clean(driver)
                    if "restarts" in way and rng.random() < 0.5:
                        driver.restart()
            driver.run()
            return {topic: driver.read(topic) for topic in topics}


def last_values(written):
    """Return the latest value of each key, without the keys that were deleted."""
    latest = {str(key): value for key, value in written}
    return {key: value for key, value in latest.items() if value is not None}


def same_in_every_way(build, script, seeds=3, partitions=None):
    """Check that every way gives the same last value for each key. Return the output of "one by one"."""
    expected = drive(build, script, partitions=partitions)
    for way in WAYS[1:]:
        # Without random steps, the seed only chooses between the two stores.
        for seed in range(min(seeds, 2) if way == "all at once" else seeds):
            found = drive(build, script, way, partitions, seed)
            for topic, written in expected.items():
                assert last_values(found[topic]) == last_values(written), (way, seed, topic)
    return expected
