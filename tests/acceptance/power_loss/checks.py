"""Open a directory after a power loss and compare it with what the workload had been promised.

Each check yields anomalies as (kind, details).
"""

from collections import Counter, defaultdict

import streamlog
from tests.acceptance.power_loss.workload import (
    COUNTERS,
    OPTIONS,
    PARTITIONS,
    RECORDS_PER_TRANSACTION,
    ROWS,
    TOPICS,
    copy_counts,
    declare_counters,
    declare_rows,
    word_count,
)

LOSSES = {"lost record", "lost transaction", "lost offset"}
"""The kinds that sync="normal" allows, since it may lose the last commits."""


def find_anomalies(path, events, sync, reads_first=False):
    """Yield the anomalies. With `reads_first`, a read-only process is the first to open the directory."""
    for kind, details in _check_directory(path, events, sync, reads_first):
        if sync == "full" or kind not in LOSSES:
            yield kind, details


def _check_directory(path, events, sync, reads_first):
    reported = defaultdict(list)
    for name, *arguments in events:
        reported[name].append(arguments)
    if reads_first and reported["sent"]:
        yield from _check_as_reader(path, reported)
    with streamlog.open(path, sync=sync, **OPTIONS) as cluster:
        topics = set(cluster.topics)
        yield from _check_topics(topics, reported)
        partitions = [partition for partition in PARTITIONS if partition[0] in topics]
        # A new transaction ends the interrupted one, and shows whether each partition still makes progress.
        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            for topic, number in partitions:
                producer.send(topic, b"after", partition=number)
        logs = {partition: _values(cluster, partition, "read_uncommitted") for partition in partitions}
        visible = Counter()
        for partition in partitions:
            values = list(_values(cluster, partition, "read_committed").values())
            if values[-1:] != ["after"]:
                yield "hanging transaction", f"{partition} does not show a new commit"
            visible.update(values)
        yield from _check_records(logs, visible, reported)
        yield from _check_transactions(visible, reported)
        if topics.issuperset(TOPICS):
            yield from _check_offsets(cluster.consumer_group("g", TOPICS).offsets(), logs, reported)
        if "words" in topics:
            yield from _check_word_count(cluster)
        if "counted" in topics:
            yield from _check_counters(cluster, reported)
        if "rows" in topics:
            yield from _check_rows(cluster, reported)
    with streamlog.open(path, mode="r") as reader:
        for problem in reader.verify().problems:
            yield "verify", str(problem)


def _check_as_reader(path, reported):
    """Without an owner, a reader shows only the records that all in-sync replicas have."""
    with streamlog.open(path, mode="r") as reader:
        logs = {partition: _values(reader, partition, "read_uncommitted") for partition in PARTITIONS}
        problems = reader.verify().problems
    yield from _check_records(logs, Counter(), reported)
    for problem in problems:
        yield "verify before a writer has opened it", str(problem)


def _check_topics(topics, reported):
    for [name] in reported["created"]:
        if name not in topics and [name] not in reported["deleting"]:
            yield "lost topic", name
    for [name] in reported["deleted"]:
        if name in topics:
            yield "deleted topic reappeared", name


def _check_records(logs, visible, reported):
    with_losses = set()
    for topic, number, offset, value in reported["sent"]:
        if logs.get((topic, number), {}).get(offset) != value:
            with_losses.add((topic, number))
            yield "lost record", f"{topic}-{number} at offset {offset}"
        elif (topic, number) in with_losses:
            yield "gap", f"{topic}-{number} before offset {offset}"
        if visible[value] > 1:
            yield "duplicate", value


def _check_transactions(visible, reported):
    for name, commits in reported["begun"]:
        if visible[name] and not commits:
            yield "aborted read", name
        elif visible[name] not in (0, RECORDS_PER_TRANSACTION):
            yield "partial transaction", f"{visible[name]} of the {RECORDS_PER_TRANSACTION} records of {name}"
        elif not visible[name] and [name] in reported["committed"]:
            yield "lost transaction", name


def _check_offsets(offsets, logs, reported):
    for partition, offset in offsets.items():
        if offset > max(logs[partition]):  # the last record was written after the power loss
            yield "offset beyond the log", f"{partition} at offset {offset}"
    for topic, number, offset in reported["offset"]:
        if offsets.get((topic, number), 0) < offset:
            yield "lost offset", f"{topic}-{number} at offset {offset}"


def _check_rows(cluster, reported):
    """A lookup by the index must find the row that a scan finds, and no older one than was acknowledged."""
    rows = declare_rows(cluster)
    scanned = dict(rows.items())
    newest = max([step for [step] in reported["rows"]], default=-1)
    for key in range(ROWS):
        if (found := rows.get(key)) != scanned.get(key):
            yield "wrong lookup", f"row {key} is {found}, not {scanned.get(key)}"
        if int(found or -1) < newest:
            yield "lost record", f"row {key} of step {newest}"


def _check_counters(cluster, reported):
    """Each `transact` has counted in all rows and in the log, or in none."""
    counters, log = declare_counters(cluster)
    logged = [int(record.value) for record in log.read()]
    totals = [counters.get(key, 0) for key in range(COUNTERS)]
    if logged != list(range(1, len(logged) + 1)) or set(totals) != {len(logged)}:
        yield "partial transact", f"the rows are {totals}, and the log has {logged}"
    if sorted(copied := copy_counts(cluster)) != sorted(record.value for record in log.read()):
        yield "wrong copies", f"process() has made {len(copied)} copies of {len(logged)} records"
    if max(reported["counted"], default=[0]) > [len(logged)]:
        yield "lost transaction", f"the transact after number {len(logged)}"


def _check_word_count(cluster):
    expected = Counter(record.key for record in _read(cluster, ("words", 0), "read_committed"))
    if not expected:
        return
    app = word_count(cluster)
    app.run(stop_at_end=True)
    state = dict(app.store("n").items())
    if state != expected:
        yield "wrong streams state", f"{sum(state.values())} of {expected.total()} words were counted"
    output = {record.key: int(record.value) for record in _read(cluster, ("counts", 0), "read_committed")}
    if output != expected:
        yield "wrong streams output", f"{sum(output.values())} of {expected.total()} words were counted"


def _read(cluster, partition, isolation_level):
    with cluster.consumer(isolation_level=isolation_level, stop_at_end=True) as consumer:
        consumer.assign([partition])
        return list(consumer)


def _values(cluster, partition, isolation_level):
    """Return the values of a partition by offset, without their padding."""
    records = _read(cluster, partition, isolation_level)
    return {record.offset: record.value.decode().rstrip(".") for record in records}
