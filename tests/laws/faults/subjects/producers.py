"""Scenarios about `acks`, the ISR, `min.insync.replicas` and retries."""

from tests.laws.faults.brokers import BROKERS, A, B, C
from tests.laws.faults.scenarios import scenario


def writers_for_each_acks(topic):
    """Return producers with acks 0, 1 and all that are connected to the leader. The log is then "abcd"."""
    writers = [topic.writer(acks) for acks in (0, 1, "all")]
    for records, (writer, letter) in enumerate(zip(writers, "bcd", strict=True), 2):
        assert writer.send(letter).result() == "ok"
        topic.wait_for_appends(records)
    return writers


def send_with_each_acks(topic, writers):
    """Send "xyz" in this order to a partition that has a running leader, or is about to get one."""
    unacknowledged, leader_only, replicated = writers
    yield "acks=0", unacknowledged.send("x").result()
    topic.view_when(lambda view: view.leader in topic.cluster.running)
    topic.wait_for_appends(5)
    yield "acks=1", leader_only.send("y").result()
    yield "acks=all", replicated.send("z").result()


@scenario()
def acks_with_a_paused_follower(cluster):
    """Only acks=all waits, and consumers see nothing until the follower has left the ISR."""
    topic = cluster.topic()
    unacknowledged, leader_only, replicated = writers_for_each_acks(topic)
    reader = topic.reader()
    reader.to_end("d")
    cluster.pause(B, wait=False)
    yield "acks=0", unacknowledged.send("x").result()
    topic.wait_for_appends(5)
    yield "acks=1", leader_only.send("y").result()
    yield "acks=all", replicated.send("z").early_result()
    yield "visible meanwhile", reader.watch()
    yield "state meanwhile", str(topic.view())
    topic.wait_until_dropped(B)
    yield "acks=all later", replicated.result()
    yield "visible later", reader.up_to("z")


@scenario()
def acks_with_a_crashed_follower(cluster):
    topic = cluster.topic()
    writers = writers_for_each_acks(topic)
    cluster.crash(C, wait=False)
    yield from send_with_each_acks(topic, writers)
    yield "state", topic.state()
    yield "records", topic.read()


@scenario()
def acks_with_a_paused_leader(cluster):
    """acks=0 reports success for a record that the next leader never gets."""
    topic = cluster.topic()
    unacknowledged, leader_only, replicated = writers_for_each_acks(topic)
    cluster.pause(A, wait=False)
    yield "acks=0", unacknowledged.send("x").result(cluster.brokers.blocked_seconds)
    yield "acks=1", leader_only.send("y").early_result()
    yield "acks=all", replicated.send("z").early_result()
    cluster.settle()
    yield "state", topic.state()
    cluster.resume(A)
    yield "state after the resume", topic.state()
    yield "acks=all later", replicated.result()
    yield "acks=1 later", leader_only.result()
    yield "acks=0 later", unacknowledged.result()
    records = topic.read()
    yield "copies of the acks=0 record", records.count("x")
    yield "copies of the acks=all record", records.count("z")


@scenario()
def acks_with_a_crashed_leader(cluster):
    """The crash closes idle connections, so even the acks=0 record reaches the new leader."""
    topic = cluster.topic()
    writers = writers_for_each_acks(topic)
    cluster.crash(A, wait=False)
    writers[0].notice_disconnection(A)
    yield from send_with_each_acks(topic, writers)
    yield "state", topic.state()
    yield "records", topic.read()


@scenario()
def acks_with_a_stopped_leader(cluster):
    topic = cluster.topic()
    writers = writers_for_each_acks(topic)
    cluster.stop(A)
    writers[0].notice_disconnection(A)
    yield from send_with_each_acks(topic, writers)
    yield "records", topic.read()


@scenario()
def acks_1_loses_a_record(cluster):
    topic = cluster.topic()
    writer = topic.writer(1)
    writer.send("b").result()
    topic.read("b")
    cluster.pause(B, C, wait=False)
    yield "acks=1", writer.send("x").result()
    cluster.crash_unnoticed(A)  # skipping its session now would end those of the paused brokers too
    cluster.resume(B, C)
    yield "send to the new leader", topic.send("c")
    cluster.start(A)
    yield "state", topic.state()
    yield "election", topic.elect("preferred")
    yield "state after the election", topic.state()
    yield "records", topic.read("c")


@scenario()
def isr_shrinks_by_lag_and_expands(cluster):
    """A lagging follower leaves the ISR while its session is still valid."""
    topic = cluster.topic()
    witness = cluster.topic(C)
    writer = topic.writer()
    writer.send("b").result()
    cluster.pause(C, wait=False)
    writer.send("c")
    topic.wait_for_appends(3)
    state = topic.wait_until_dropped(C)
    yield "acks=all", writer.result()
    yield "state", state
    yield "state of a partition that the follower leads", str(witness.view())
    cluster.resume(C)
    yield "state after the resume", topic.state()


@scenario(falls_below_min_isr=True)
def min_isr_before_the_append(cluster):
    """Below the minimum, acks=1 and acks=0 are accepted, but consumers must wait for their records."""
    topic = cluster.topic(A, B, min_isr=2)
    cluster.stop(B)
    yield "acks=all", topic.send("x", retries=0)
    yield "acks=1", topic.send("b", acks=1)
    yield "acks=0", topic.send("c", acks=0)
    topic.wait_for_appends(3)
    yield "records meanwhile", topic.read()
    yield "offsets meanwhile", topic.reader().offsets()
    cluster.start(B)
    yield "state", topic.state()
    yield "records", topic.read("c")


@scenario(falls_below_min_isr=True)
def min_isr_after_the_append(cluster):
    """The ISR falls below the minimum while a record waits for replication."""
    topic = cluster.topic(min_isr=3)
    timeout_seconds = cluster.brokers.lag_seconds * 2
    writer = topic.writer(retries=0, request_timeout_ms=timeout_seconds * 1000)
    writer.send("b").result()
    cluster.pause(C, wait=False)
    writer.send("x")
    topic.wait_for_appends(3)
    yield "state meanwhile", topic.wait_until_dropped(C)
    cluster.brokers.skip(timeout_seconds)
    yield "acks=all", writer.result()
    yield "records meanwhile", topic.read()
    yield "state later", str(topic.view())
    yield "the next acks=all", writer.send("y").result()
    cluster.resume(C)
    yield "state", topic.state()
    yield "records", topic.read("x")


@scenario(falls_below_min_isr=True)
def min_isr_above_the_replicas(cluster):
    topic = cluster.topic(A, B)
    yield "change", cluster.alter(topic.name, "min.insync.replicas", 3)
    yield "acks=all", topic.send("b", retries=0)
    yield "acks=1", topic.send("c", acks=1)
    yield "records", topic.read("c")


@scenario(falls_below_min_isr=True)
def min_isr_is_lowered(cluster):
    topic = cluster.topic(min_isr=3)
    cluster.stop(C)
    topic.send("b", acks=1)
    yield "records before", topic.read()
    yield "change", cluster.alter(topic.name, "min.insync.replicas", 2)
    yield "records after the change", topic.reader().up_to("b", cluster.brokers.blocked_seconds)
    yield "acks=all", topic.send("c", retries=0)
    yield "records", topic.read()


@scenario(falls_below_min_isr=True)
def min_isr_and_a_new_leader(cluster):
    """A leader that is elected below the minimum still serves the committed records."""
    topic = cluster.topic(A, B, min_isr=2)
    cluster.stop(A)
    yield "state", topic.state()
    yield "records before", topic.read("a")
    yield "acks=all", topic.send("x", retries=0)
    yield "acks=1", topic.send("b", acks=1)
    yield "records", topic.read()


@scenario()
def idempotent_retries_after_a_timeout(cluster):
    """A paused follower makes requests time out after the append. Only the plain producer writes duplicates."""
    topic = cluster.topic()
    idempotent = topic.writer(enable_idempotence=True, request_timeout_ms=200)
    plain = topic.writer(enable_idempotence=False, request_timeout_ms=200)
    idempotent.send("b").result()
    plain.send("c").result()
    records_before = cluster.brokers.log_end_offset(topic.name, A)
    cluster.pause(C, wait=False)
    idempotent.send("x")
    topic.wait_for_appends(records_before + 1)
    plain.send("y")
    topic.wait_for_appends(records_before + 4)
    cluster.resume(C)
    yield "results", [idempotent.result(), plain.result()]
    records = topic.read()
    yield "copies from the idempotent producer", records.count("x")
    yield "duplicates from the plain producer", records.count("y") > 1


@scenario()
def idempotent_producer_during_a_rolling_restart(cluster):
    topic = cluster.topic(min_isr=2)
    writer = topic.writer(enable_idempotence=True)
    for broker, letters in zip(BROKERS, ("bcd", "efg", "hij"), strict=True):
        writer.send(letters[0])
        cluster.stop(broker)
        writer.send(letters[1])
        cluster.start(broker)
        writer.send(letters[2])
        topic.state()
    yield "result", writer.result()
    yield "state", topic.state()
    yield "records", topic.read("j")
