"""Controller decisions in any order preserve the image's invariants and lose no committed record.

A model alongside the image tracks which replica has which records. A leader commits a record once its whole
ISR has it. A broker joins the ISR through `alter_partition` once it has caught up with its leader.

With eligible leader replicas, a broker can also crash and lose its records, and the minimum ISR can change.
"""

import msgspec
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, initialize, invariant, rule

from streamlog.core.cluster import topic_changes
from streamlog.core.cluster.broker_states import (
    add_broker,
    clear_elrs,
    controlled_shutdown,
    elect_leaderless,
    fence,
    register,
    unfence,
)
from streamlog.core.cluster.cluster_image import (
    CONSUMER_OFFSETS_TOPIC,
    NO_LEADER,
    ClusterImage,
    MetadataRecord,
    PartitionImage,
    TopicImage,
)
from streamlog.core.cluster.elections import elect_leaders, imbalanced_partitions
from streamlog.core.cluster.isr_changes import Proposal, alter_partition
from streamlog.core.cluster.partition_changes import ElectionRules
from streamlog.core.cluster.reassignment import reassign
from streamlog.core.cluster.stored_records import from_stored
from streamlog.errors import StreamlogError
from tests.core.clusters import take

BROKERS_MAX = 6
TOPICS = ["clean", "unclean", CONSUMER_OFFSETS_TOPIC]
brokers = st.integers(0, BROKERS_MAX - 1)
broker_sets = st.sets(brokers, min_size=1, max_size=3)
numbers = st.integers(0, 2)
topics = st.sampled_from(TOPICS)


def allows(topic: TopicImage) -> bool:
    return topic.name == "unclean"


class Decisions(RuleBasedStateMachine):
    proposals = Bundle("proposals")
    min_isr: int | None = None

    def __init__(self) -> None:
        super().__init__()
        self.image = ClusterImage()
        self.records: list[MetadataRecord] = []
        self.committed: dict[int, int] = {}  # number of acknowledged records, by log ID
        self.copies: dict[int, dict[int, int]] = {}  # number of stored records, by log ID and broker
        self.lost: set[int] = set()  # IDs of logs that have had an unclean election
        self.crashed: set[int] = set()  # the brokers that the current decision registers after a crash
        self.topic_ids = 0
        self.rules = ElectionRules(allows, lambda topic: self.min_isr)

    def decide(self, records: list[MetadataRecord]) -> None:
        before = {p.log_id: (t, p) for t, _, p in self.image.partitions()}
        self.records += take(self.image, records)
        for topic, _, after in self.image.partitions():
            if after.log_id in before and after is not before[after.log_id][1]:
                self.watch(topic, before[after.log_id][1], after)

    def watch(self, topic: TopicImage, before: PartitionImage, after: PartitionImage) -> None:
        """Check a partition change that no leader proposed (`propose` checks the proposed ones)."""
        complete = {*before.isr, *before.elr}
        if not complete.issuperset(after.isr):
            # The last known leader is elected only if every replica that had all records has crashed.
            is_last_resort = complete <= self.crashed and after.leader in (
                *before.isr,
                before.last_known_leader,
            )
            assert allows(topic) or is_last_resort, (before, after)
            assert after.is_recovering, (before, after)
            self.lost.add(after.log_id)
        if after.last_known_leader not in (NO_LEADER, *complete, before.last_known_leader):
            assert allows(topic) and after.is_recovering, (before, after)
            self.lost.add(after.log_id)
        if after.leader != before.leader and any(
            map(self.image.is_active, set(before.isr) & set(after.replicas))
        ):
            assert after.leader in before.isr, (before, after)
        gone = set(before.replicas) - set(after.replicas)
        for broker_id in gone:
            self.copies.get(after.log_id, {}).pop(broker_id, None)

    def attempt(self, decide: object, *args: object) -> None:
        try:
            result = decide(*args)  # type: ignore[operator]
        except StreamlogError:
            return
        self.decide(result if isinstance(result, list) else result.records)

    # -- brokers and topics ----------------------------------------------------------------------------------

    @initialize(count=st.integers(1, 4))
    def begin(self, count: int) -> None:
        for broker_id in range(count):
            self.decide(register(self.image, broker_id, "first"))
        self.decide(unfence(self.image, range(count)))
        for name in TOPICS:
            self.create(name, 3, min(count, 3))

    @rule()
    def add(self) -> None:
        if len(self.image.brokers) < BROKERS_MAX:
            self.decide(add_broker(self.image, "added", self.rules))

    @rule(broker_id=brokers)
    def restart(self, broker_id: int) -> None:
        if broker_id in self.image.brokers:
            self.decide(register(self.image, broker_id, "again", self.rules))

    @rule(broker_ids=broker_sets)
    def fence(self, broker_ids: set[int]) -> None:
        self.attempt(fence, self.image, broker_ids, self.rules)

    @rule(broker_ids=broker_sets)
    def unfence(self, broker_ids: set[int]) -> None:
        self.attempt(unfence, self.image, broker_ids, self.rules)

    @rule()
    def unfence_all(self) -> None:
        self.decide(unfence(self.image, self.image.brokers, self.rules))

    @rule(broker_id=brokers)
    def shut_down(self, broker_id: int) -> None:
        if broker_id not in self.image.brokers:
            return
        in_sync = {p.log_id for _, _, p in self.image.partitions() if broker_id in p.isr}
        shutdown = controlled_shutdown(self.image, broker_id, self.rules)
        self.decide(shutdown.records)
        assert shutdown.remaining == [
            (topic.name, number)
            for topic, number, p in self.image.partitions()
            if p.leader == NO_LEADER and p.log_id in in_sync
        ]

    @rule(name=topics, partitions=numbers, factor=st.integers(1, 3))
    def create(self, name: str, partitions: int, factor: int) -> None:
        self.topic_ids += 1
        try:
            created = topic_changes.decide_create_topic(
                self.image, name, f"id-{self.topic_ids}", partitions, factor, {}
            )
        except StreamlogError:
            return
        self.decide([created])

    @rule(name=topics)
    def delete(self, name: str) -> None:
        if name in self.image.topics and name != CONSUMER_OFFSETS_TOPIC:
            self.decide([topic_changes.decide_delete_topic(self.image, name)])

    @rule(name=topics)
    def grow(self, name: str) -> None:
        if name in self.image.topics and len(self.image.topics[name].partitions) < 4:
            self.attempt(lambda: [topic_changes.decide_add_partitions(self.image, name, 4)])

    # -- leaders ---------------------------------------------------------------------------------------------

    @rule(election=st.sampled_from(["preferred", "unclean"]))
    def elect(self, election: str) -> None:
        if election == "preferred":
            self.decide(elect_leaders(self.image, None, election, self.rules).records)
        else:
            wanted = [("unclean", number) for number in range(4)]
            self.decide(elect_leaders(self.image, wanted, election, self.rules).records)

    @rule()
    def rebalance(self) -> None:
        wanted = imbalanced_partitions(self.image, 10)
        outcome = elect_leaders(self.image, wanted, "preferred", self.rules)
        assert not outcome.errors
        self.decide(outcome.records)
        assert imbalanced_partitions(self.image, 10) == []

    @rule()
    def elect_leaderless(self) -> None:
        self.decide(elect_leaderless(self.image, self.rules))

    @rule(name=topics, number=numbers, to=st.none() | st.lists(brokers, unique=True, max_size=3))
    def reassign(self, name: str, number: int, to: list[int] | None) -> None:
        if name in self.image.topics:
            self.decide(reassign(self.image, name, {number: to}, self.rules).records)

    # -- replicas --------------------------------------------------------------------------------------------

    @rule(name=topics, number=numbers)
    def commit(self, name: str, number: int) -> None:
        """Replicate a record to all in-sync replicas and acknowledge it."""
        try:
            p = self.image.partition(name, number)
        except StreamlogError:
            return
        if p.leader != NO_LEADER and len(p.isr) >= min(self.min_isr or 1, len(p.replicas)):
            self.committed[p.log_id] = self.committed.get(p.log_id, 0) + 1
            for broker_id in p.isr:
                self.copies.setdefault(p.log_id, {})[broker_id] = self.committed[p.log_id]

    @rule(target=proposals, name=topics, number=numbers, joins=brokers, leaves=st.none() | brokers)
    def prepare(self, name: str, number: int, joins: int, leaves: int | None) -> Proposal | None:
        """Prepare a leader's proposal. The cluster may change before `propose` submits it."""
        try:
            p = self.image.partition(name, number)
        except StreamlogError:
            return None
        if p.leader == NO_LEADER:
            return None
        isr = tuple(b for b in p.isr if b != leaves or b == p.leader)
        if joins not in isr:
            isr = (*isr, joins)
        return Proposal(
            p.leader,
            self.image.brokers[p.leader].broker_epoch,
            self.image.topics[name].topic_id,
            number,
            p.leader_epoch,
            p.partition_epoch,
            isr,
            broker_epochs={b: self.image.brokers[b].broker_epoch for b in isr if b in self.image.brokers},
        )

    @rule(proposal=consumes(proposals))
    def propose(self, proposal: Proposal | None) -> None:
        if proposal is None:
            return
        try:
            alteration = alter_partition(self.image, proposal, self.rules)
        except StreamlogError:
            return
        # The proposal was accepted, so nothing changed since it was prepared and the joining broker has
        # caught up.
        name = self.image.topic_names[proposal.topic_id]
        before = self.image.partition(name, proposal.number)
        copies = self.copies.setdefault(before.log_id, {})
        for broker_id in set(proposal.isr) - set(before.isr):
            copies[broker_id] = copies.get(proposal.broker_id, 0)
        self.records += take(self.image, alteration.records)
        after = self.image.partition(name, proposal.number)
        assert alteration.partition == after
        assert set(after.isr) <= set(proposal.isr)
        assert (alteration.error is None) == (after.leader == proposal.broker_id)
        for broker_id in set(before.replicas) - set(after.replicas):
            copies.pop(broker_id, None)

    # -- invariants ------------------------------------------------------------------------------------------

    @invariant()
    def nothing_committed_is_lost(self) -> None:
        for topic, number, p in self.image.partitions():
            if p.log_id not in self.lost and self.committed.get(p.log_id):
                for broker_id in p.isr + p.elr:
                    copies = self.copies[p.log_id].get(broker_id, 0)
                    assert copies == self.committed[p.log_id], (topic.name, number, p)

    def teardown(self) -> None:
        replayed, restored = ClusterImage(), ClusterImage()
        for record in self.records:
            replayed.apply(record)
        stored = msgspec.msgpack.encode(self.image.checkpoint())
        restored.apply(from_stored(msgspec.msgpack.decode(stored, type=MetadataRecord)))  # type: ignore[arg-type]
        assert replayed.checkpoint() == self.image.checkpoint() == restored.checkpoint()


class DecisionsWithElr(Decisions):
    min_isr = 2

    @rule(broker_id=brokers)
    def crash_and_restart(self, broker_id: int) -> None:
        if broker_id in self.image.brokers:
            for copies in self.copies.values():
                copies.pop(broker_id, None)
            self.crashed = {broker_id}
            self.decide(register(self.image, broker_id, "crashed", self.rules, has_crashed=True))
            self.crashed = set()

    @rule(min_isr=st.integers(1, 4))
    def change_minimum(self, min_isr: int) -> None:
        self.min_isr = min_isr
        self.decide(clear_elrs(self.image.topics.values()))


TestDecisions = Decisions.TestCase
TestDecisions.settings = settings(max_examples=60, stateful_step_count=60, deadline=None)
TestDecisionsWithElr = DecisionsWithElr.TestCase
TestDecisionsWithElr.settings = TestDecisions.settings
