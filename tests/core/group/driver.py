"""Drive the state machine of a group with exact times."""

from typing import Any

from streamlog.core.group import group_events as events
from streamlog.core.group.group_machine import GroupMachine
from streamlog.core.group.group_state import GroupLimits


class Driver:
    def __init__(self, **limits: int) -> None:
        self.ids = 0
        self.token = 0
        self.now_ms = 0
        self.replies: dict[int, object] = {}
        self.machine = GroupMachine("g", GroupLimits(session_timeout_min_ms=1, **limits), "x", self.new_id)

    def new_id(self, prefix: str) -> str:
        self.ids += 1
        return f"m{self.ids}"

    def post(self, event: events.GroupEvent | None) -> None:
        machine = self.machine
        decision = machine.on_deadline(self.now_ms) if event is None else machine.handle(event, self.now_ms)
        machine.apply(decision)
        self.replies.update(decision.replies)

    def at(self, now_ms: int) -> Driver:
        self.now_ms = now_ms
        self.post(None)
        return self

    def join(
        self, member_id: str = "", session_ms: int = 1000, rebalance_ms: int = 500, **fields: Any
    ) -> int:
        self.token += 1
        self.post(
            events.JoinGroup(
                token=self.token,
                member_id=member_id,
                session_timeout_ms=session_ms,
                rebalance_timeout_ms=rebalance_ms,
                protocols=(("range", b""),),
                **fields,
            )
        )
        return self.token

    def sync(self, member_id: str, generation: int) -> int:
        self.token += 1
        self.post(events.SyncGroup(token=self.token, member_id=member_id, generation=generation))
        return self.token
