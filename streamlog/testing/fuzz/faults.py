"""Fault injection for a simulation run: `Adversary` starts and ends random faults, chosen by the seed.

    crash, crash that loses unsynced data, stop --> start
    outage (all brokers crash together)         --> start one by one
    last replica (its followers stop, then it   --> it starts first, and they follow
      crashes and loses unsynced data)
    pause                                       --> resume
    network partition, drop, delay              --> heal
    full disk, slow disk                        --> back to normal
    clock jump                                  (never undone)

A crash is allowed to lose unsynced data only if each ISR that contains the broker has another member, or
the partition has an eligible leader replica that has not crashed. In the second case, no broker crashes until
the partition has a leader again. Otherwise, losing committed records would be expected behavior.
"""

import random
from collections.abc import Callable
from typing import Any, Final

from streamlog.backends.local.admin import brokers_of
from streamlog.client.services.internals import end_faults
from streamlog.errors import StreamlogError
lazy from streamlog.core.cluster.cluster_image import ClusterImage
lazy from streamlog.testing.fuzz.workload import Workload

KINDS: Final = (
    "crash", "lose unsynced", "stop", "pause", "partition", "drop", "delay", "full disk", "slow disk", "clock jump",
    "outage",
)  # fmt: skip
LAST_REPLICA: Final = "last replica"
"""The additional kind of fault in runs with eligible leader replicas."""
CRASHES: Final = ("crash", "lose unsynced", "outage", LAST_REPLICA)
ACTIVE_FAULTS_MAX: Final = 3


class Adversary:
    """The source of faults in a run. An actor of the simulation calls `act` repeatedly."""

    def __init__(self, workload: Workload) -> None:
        self.rng = random.Random(f"adversary {workload.seed}")
        self.faults = 0
        self._workload = workload
        self._cluster = workload.cluster
        self._active: list[tuple[str, Callable[[], object]]] = []
        has_elr = brokers_of(self._cluster).config.eligible_leader_replicas
        self._kinds = (*KINDS, LAST_REPLICA, LAST_REPLICA) if has_elr else KINDS
        self._at_risk: list[tuple[str, int]] = []
        """The partitions whose last in-sync replica has lost data, until they have a new leader."""
        self.is_losing_data = False
        """Set during such a crash, when the administrator must not clear an ELR or reassign its members."""

    def act(self) -> None:
        """Start a new fault or end an active one."""
        if len(self._active) >= ACTIVE_FAULTS_MAX or (self._active and self.rng.random() < 0.45):
            self._end(self.rng.randrange(len(self._active)))
            return
        kind = self.rng.choice(self._kinds)
        if f"fault-{self.faults}" in self._workload.without:
            self.faults += 1
        elif self._inject(kind):
            self.faults += 1
            self._workload.counts[kind] += 1

    def end_all(self) -> None:
        """End all faults."""
        while self._active:
            self._end(0)
        end_faults(self._cluster)

    def _end(self, index: int) -> None:
        kind, undo = self._active.pop(index)
        self._note(f"ended: {kind}")
        try:
            undo()
        except StreamlogError as error:
            self._note(f"{kind} had already ended: {error}")

    def _note(self, text: str) -> None:
        self._workload.simulation.note(f"FAULT {text}")

    def _inject(self, kind: str) -> bool:
        rng, cluster = self.rng, self._cluster
        up = [broker for broker in cluster.brokers if broker.state == "running"]
        if kind == "clock jump":
            ms = rng.choice((-3_600_000, -5_000, 5_000, 3_600_000))
            self._note(f"the wall clock jumps by {ms} ms")
            self._workload.simulation.jump_wall_clock(ms)
            return True
        if kind in ("partition", "drop", "delay"):
            return self._inject_network_fault(kind)
        if not up or (kind in CRASHES and self._is_at_risk()):
            return False
        if kind == LAST_REPLICA:
            return self._crash_last_replica()
        if kind == "outage":
            self._note("all brokers crash simultaneously")
            for broker in up:
                broker.crash()
                self._active.append((f"outage of broker {broker.id}", broker.start))
            return True
        # Log deletion is rare and brief, so prefer brokers that are in the middle of it.
        busy = [broker.id for broker in brokers_of(self._cluster).brokers if broker.deletions.doomed]
        deleting = [broker for broker in up if broker.id in busy]
        broker = rng.choice(deleting if deleting and rng.random() < 0.7 else up)
        name = f"{kind} of broker {broker.id}"
        if kind == "lose unsynced" and not self._may_lose_data(broker.id):
            return False
        self._note(name)
        match kind:
            case "crash":
                broker.crash()
                self._active.append((name, broker.start))
            case "lose unsynced":
                self._lose_data(broker)
                self._active.append((name, broker.start))
            case "stop":
                broker.stop()
                self._active.append((name, broker.start))
            case "pause":
                broker.pause()
                self._active.append((name, broker.resume))
            case "full disk":
                broker.fill_disk()
                self._active.append((name, lambda: broker.fill_disk(False)))
            case "slow disk":
                broker.slow_disk(rng.choice((5, 50, 500)))
                self._active.append((name, lambda: broker.slow_disk(0)))
        return True

    def _crash_last_replica(self) -> bool:
        """Stop a partition's followers, then make its leader lose its unsynced data and start it first."""
        brokers = self._cluster.brokers
        partition = self.rng.choice(self._image().topic("orders").partitions)
        if partition.leader < 0:
            return False
        self._note(f"the followers of broker {partition.leader} stop")
        for broker_id in partition.replicas:
            if broker_id != partition.leader and brokers[broker_id].state == "running":
                brokers[broker_id].stop()
                self._active.append((f"stop of broker {broker_id}", brokers[broker_id].start))
        self._workload.simulation.sleep(self.rng.choice((0, 0.05, 1.0)))
        leader = brokers[partition.leader]
        if leader.state == "running" and self._may_lose_data(leader.id):
            self._note(f"lose unsynced of broker {leader.id}")
            self._lose_data(leader)
            self._active.append((f"lose unsynced of broker {leader.id}", leader.start))
            self._end(len(self._active) - 1)
        return True

    def _may_lose_data(self, broker_id: int) -> bool:
        alone = self._only_in_sync(broker_id)
        if alone and self._workload.is_administering:
            return False
        crashed = brokers_of(self._cluster).peers.crashed if alone else set()
        return not any(crashed.issuperset(self._image().partition(*key).elr) for key in alone)

    def _lose_data(self, broker: Any) -> None:
        self._at_risk = self._only_in_sync(broker.id)
        self._workload.counts["losses of the last in-sync replica"] += bool(self._at_risk)
        self.is_losing_data = bool(self._at_risk)
        broker.crash(lose_unsynced=True)
        self.is_losing_data = False

    def _only_in_sync(self, broker_id: int) -> list[tuple[str, int]]:
        """Return the partitions whose only in-sync replica is this broker, or was until the ISR became empty."""
        partitions = self._image().partitions()
        return [
            (topic.name, number)
            for topic, number, partition in partitions
            if partition.isr == (broker_id,) or partition.last_known_leader == broker_id
        ]

    def _is_at_risk(self) -> bool:
        self._at_risk = [key for key in self._at_risk if self._image().partition(*key).leader < 0]
        return bool(self._at_risk)

    def _image(self) -> ClusterImage:
        return brokers_of(self._cluster).metadata.image

    def _inject_network_fault(self, kind: str) -> bool:
        rng, network = self.rng, self._cluster.network
        nodes: list[Any] = [broker.id for broker in self._cluster.brokers]
        nodes.append("metadata")
        if kind == "partition":
            rng.shuffle(nodes)
            cut = rng.randint(1, len(nodes) - 1)
            groups = [nodes[:cut], nodes[cut:]]
            self._note(f"partition {groups}")
            network.partition(*groups)
            self._active.append((kind, network.heal))
            return True
        a, b = rng.sample(nodes, 2)
        if kind == "drop":
            share = rng.choice((0.1, 0.5, 1.0))
            self._note(f"drop {share} between {a} and {b}")
            network.drop(a, b, share)
            self._active.append((f"drop {a}-{b}", lambda: network.drop(a, b, 0)))
        else:
            ms = rng.choice((5, 50, 500, 2_000))
            self._note(f"delay {ms} ms between {a} and {b}")
            network.delay(a, b, ms)
            self._active.append((f"delay {a}-{b}", lambda: network.delay(a, b, 0)))
        return True
