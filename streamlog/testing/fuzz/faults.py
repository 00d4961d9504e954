"""Fault injection for a simulation run: `Adversary` starts and ends random faults, chosen by the seed.

    crash, crash that loses unsynced data, stop --> start
    outage (all brokers crash together)         --> start one by one
    pause                                       --> resume
    network partition, drop, delay              --> heal
    full disk, slow disk                        --> back to normal
    clock jump                                  (never undone)

A crash is allowed to lose unsynced data only if each ISR that contains the broker has another member.
Otherwise, losing committed records would be expected behavior.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from streamlog.backends.local.admin import brokers_of
from streamlog.client.services.internals import end_faults
from streamlog.errors import StreamlogError

if TYPE_CHECKING:
    from streamlog.testing.fuzz.workload import Workload

KINDS: Final = (
    "crash", "lose unsynced", "stop", "pause", "partition", "drop", "delay", "full disk", "slow disk", "clock jump",
    "outage",
)  # fmt: skip
ACTIVE_FAULTS_MAX: Final = 3


class Adversary:
    """The source of faults in a run. An actor of the simulation calls `act` repeatedly."""

    def __init__(self, workload: Workload) -> None:
        self.rng = random.Random(f"adversary {workload.seed}")
        self.faults = 0
        self._workload = workload
        self._cluster: Any = workload.cluster
        self._active: list[tuple[str, Callable[[], object]]] = []

    def act(self) -> None:
        """Start a new fault or end an active one."""
        if len(self._active) >= ACTIVE_FAULTS_MAX or (self._active and self.rng.random() < 0.45):
            self._end(self.rng.randrange(len(self._active)))
            return
        kind = self.rng.choice(KINDS)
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
        if not up:
            return False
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
        if kind == "lose unsynced" and not self._others_in_sync(broker.id):
            return False
        self._note(name)
        match kind:
            case "crash":
                broker.crash()
                self._active.append((name, broker.start))
            case "lose unsynced":
                broker.crash(lose_unsynced=True)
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

    def _others_in_sync(self, broker_id: int) -> bool:
        image = brokers_of(self._cluster).metadata.image
        return all(
            len(partition.isr) > 1 for _, _, partition in image.partitions() if broker_id in partition.isr
        )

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
