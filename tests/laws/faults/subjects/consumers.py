"""Scenarios about consumers and their groups while a leader or the coordinator fails."""

from itertools import chain

from tests.laws.faults.brokers import BROKERS, A, B, C
from tests.laws.faults.clusters import GROUPS
from tests.laws.faults.scenarios import scenario


def shares(cluster, members, partitions=2):
    """Poll the members until each has a partition and none is left over. Return how many each one has."""

    def is_balanced():
        for member in members:
            member.keep_polling()
        owned = [member.partitions() for member in members]
        return all(owned) and sorted(chain(*owned)) == list(range(partitions))

    cluster.brokers.within(cluster.brokers.patience_seconds, is_balanced)
    return [len(member.partitions()) for member in members]


def commit_across(fault, cluster, **options):
    """The offsets and the membership survive a change of the coordinator, so there is no rebalance."""
    topic = cluster.topic()
    topic.send("bc")
    member = topic.member(**options)
    yield "before", member.up_to("c")
    yield "first commit", member.commit(1)
    fault(cluster.coordinator(GROUPS))
    yield "second commit", member.commit(2)
    cluster.settle()
    topic.send("d")
    yield "after", member.up_to("d") + member.watch()
    yield "committed", topic.reader().committed()
    yield "assignments", member.assignments


@scenario()
def consumer_follows_a_crashed_leader(cluster):
    topic = cluster.topic()
    reader = topic.reader(auto_offset_reset="none")
    topic.send("bc")
    yield "before", reader.up_to("c")
    cluster.crash(A, wait=False)
    yield "send", topic.send("de")
    yield "after", reader.up_to("e")
    yield "offsets", reader.offsets()


@scenario()
def consumer_follows_a_reassignment(cluster):
    topic = cluster.topic(A)
    reader = topic.reader(auto_offset_reset="none")
    yield "before", reader.up_to("a")
    yield "reassignment", topic.reassign(B, C)
    yield "state", str(topic.view_when(lambda view: view.replicas == (B, C)))
    topic.send("b")
    yield "after", reader.up_to("b")
    yield "records", topic.read()


@scenario()
def consumer_never_sees_a_record_that_is_lost(cluster):
    """The record reaches only the leader, and the next leader gives its offset to another one."""
    topic = cluster.topic(A, B)
    writer, reader = topic.writer(1), topic.reader(auto_offset_reset="none")
    writer.send("b").result()
    yield "before", reader.up_to("b")
    cluster.pause(B, wait=False)
    yield "acks=1", writer.send("x").result()
    yield "meanwhile", reader.watch()
    cluster.crash(A, wait=False)
    cluster.resume(B)
    topic.send("c")
    yield "after", reader.up_to("c")
    yield "offsets", reader.offsets()


@scenario()
def group_commits_while_its_coordinator_crashes(cluster):
    yield from commit_across(lambda broker: cluster.crash(broker, wait=False), cluster)


@scenario()
def group_commits_after_its_coordinator_stops(cluster):
    yield from commit_across(cluster.stop, cluster)


@scenario(needs_protocol=True)
def kip_848_group_commits_after_its_coordinator_stops(cluster):
    yield from commit_across(cluster.stop, cluster, group_protocol="consumer")


@scenario()
def group_commits_after_its_coordinator_was_paused(cluster):
    """The resumed broker must not accept the commit as if it still were the coordinator."""

    def pause_for_a_session(broker):
        cluster.pause(broker)
        cluster.resume(broker)

    yield from commit_across(pause_for_a_session, cluster)


@scenario()
def group_rebalances_on_its_new_coordinator(cluster):
    topic = cluster.topic(partitions=2)
    first = topic.member()
    yield "alone", shares(cluster, [first])
    cluster.crash(cluster.coordinator(GROUPS))
    second = topic.member()
    yield "after a join", shares(cluster, [first, second])
    first.close()
    yield "after a leave", shares(cluster, [second])


@scenario()
def static_member_returns_to_a_new_coordinator(cluster):
    """The new coordinator knows the instance, and gives it its partition without a rebalance."""
    topic = cluster.topic(partitions=2)
    staying = topic.member(group_instance_id="staying")
    restarting = topic.member(group_instance_id="restarting")
    yield "before", shares(cluster, [staying, restarting])
    partitions, assignments = restarting.partitions(), staying.assignments
    restarting.close()
    cluster.stop(cluster.coordinator(GROUPS))
    restarted = topic.member(group_instance_id="restarting")
    yield "after", shares(cluster, [staying, restarted])
    yield "has the same partition", restarted.partitions() == partitions
    staying.watch()
    yield "rebalances of the other member", staying.assignments - assignments


@scenario(falls_below_min_isr=True)
def group_resumes_after_all_brokers_stop(cluster):
    """The last commit is stored on one broker only."""
    topic = cluster.topic()
    topic.send("bcd")
    member = topic.member()
    member.up_to("d")
    cluster.stop(A, B)
    yield "commit with one broker left", member.commit(2)
    member.close()
    cluster.stop(C)
    cluster.start(*BROKERS)
    yield "the next member reads", topic.member().up_to("d")


@scenario(falls_below_min_isr=True)
def group_offset_is_past_the_end_after_an_unclean_election(cluster):
    """The group has committed offset 3 with its leader epoch, and the new leader's log ends at offset 2."""
    topic = cluster.topic(A, B, unclean=True)
    cluster.stop(B)
    topic.send("bc")
    member = topic.member()
    member.up_to("c")
    yield "commit", member.commit()
    member.close()
    cluster.stop(A)
    cluster.start(B)
    yield "state", topic.state()
    yield "committed", topic.reader().committed()
    topic.send("x")
    strict = topic.member(auto_offset_reset="none")
    yield "without a reset", strict.up_to("x")
    strict.close()
    yield "with a reset", topic.member().up_to("x")
