"""The share coordinator: it runs the rules of `core.share` and stores their state in `__share_group_state`.

Every change that makes records available writes to the group's partition of that topic. Members therefore
wait by watching it together with the partitions that they read, and no request is ever parked.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.broker.coordinators.coordinator import Coordinator
from streamlog.broker.requests.api import ShareRequest
from streamlog.broker.turns.pending import wait_until_processed
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.core.share.share_events import DropTopic, ShareFetch
from streamlog.core.share.share_machine import ShareChange, ShareMachine
from streamlog.core.share.share_records import decode_key
from streamlog.runtime.limited_log import LimitedLog

if TYPE_CHECKING:
    from streamlog.broker.broker import Broker
    from streamlog.broker.coordinators.coordinator_shard import CoordinatorShard, HostedMachine, MachineDraft
    from streamlog.broker.turns.pending import Pending, Turn
    from streamlog.core.machine import Decision


class ShareCoordinator(Coordinator):
    """The share groups that one broker coordinates."""

    topic = SHARE_STATE_TOPIC
    responses_await_replication = True

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker)
        self._logs: dict[str, LimitedLog] = {}

    def new_machine(self, name: str) -> ShareMachine:
        return ShareMachine(name)

    def name_of(self, key: bytes) -> str:
        return decode_key(key).group_id

    def on_loaded(self, shard: CoordinatorShard) -> None:
        broker = self._broker
        for hosted in shard.machines.values():
            hosted.machine.finish_loading(
                broker.clock.monotonic_ms(), broker.incarnation, broker.metadata.member_survives
            )
            hosted.publish()

    def decide_event(self, turn: Turn, staged: MachineDraft, pending: Pending, event: Any) -> object:
        if type(event) is ShareFetch:
            current = [log for log in event.ranges if log.topic_id == self._topic_id(log.partition[0])]
            event = replace(event, ranges=current)
        self.stage(turn, staged, staged.machine.handle(event, turn.now_ms, turn.wall_ms), pending)
        turn.effects.append(partial(self._drop_if_vacant, staged.hosted))
        return None

    def stage(
        self, turn: Turn, staged: MachineDraft, decision: Decision[Any], requester: Pending | None
    ) -> None:
        super().stage(turn, staged, decision, requester)
        for change in decision.changes:
            if change.warnings or change.losses:
                self._broker.after_turn(turn, partial(self._warn, staged.hosted.name, change))

    def forget_topic(self, topic: str) -> None:
        self.load_all()
        event = DropTopic(topic, self._topic_id(topic))
        groups = [hosted.name for hosted in self.all() if topic in hosted.machine.state.settings.topics]
        wait_until_processed(self._broker, [self._broker.post(ShareRequest(name, event)) for name in groups])

    def expire(self) -> None:
        logs = self._logs
        self._logs = {}
        for log in list(logs.values()):
            log.flush()

    def _topic_id(self, topic: str) -> str:
        image = self._broker.topics.get(topic)
        return "" if image is None else image.topic_id

    def _drop_if_vacant(self, hosted: HostedMachine) -> None:
        if hosted.machine.is_vacant:
            self.drop(hosted)

    def _warn(self, group_id: str, change: ShareChange) -> None:
        subject = f"share group {group_id!r}"
        for loss in change.losses:
            pitfalls.warn("records-missed", subject, loss.message, count=loss.count, remedy=loss.remedy)
        log = LimitedLog("streamlog.consumer", subject, self._broker.clock)
        for kind, text in change.warnings:
            self._logs.setdefault(group_id, log).warn(kind, "%s", text)
