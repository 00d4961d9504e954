"""`Plan`, the result of `Streams.plan`, and the advice that goes with its findings."""

from enum import StrEnum
from shlex import quote
from typing import Final

import msgspec

REBUILD: Final = "rebuild"
FULL_RESET: Final = "reset"
ACCEPT: Final = "accept"


class Kind(StrEnum):
    """The kinds of findings."""

    ADDED = "store added"
    REMOVED = "store removed"
    RESTORED = "offsets restored"
    UPGRADED = "store upgraded"
    EXTENDED = "aggregate added"
    GROWN = "input repartitioned"
    EDITED = "function edited"
    OUTDATED = "output outdated"
    UNFILLED = "output lacks rows"
    CHANGED = "store changed"
    RENAMED = "store renamed"
    OVER_TABLE = "store added over a table"
    STALE = "store returned"
    DELETED = "changelog deleted"
    UNFINISHED = "reset interrupted"
    WAITING = "records waiting"
    GAP = "input deleted"
    UNDELETED = "deletions compacted"
    RECREATED = "topic recreated"
    PARTITIONS = "partitions added"
    POSITION = "offsets lost"
    MIRRORED = "mirrored while running"
    RUNNING = "another version running"
    OWNER = "topic of another application"


COMPUTED: Final = (Kind.ADDED, Kind.EXTENDED, Kind.OVER_TABLE, Kind.UNFILLED)
"""The kinds of findings that a start resolves by a rebuild, if they are safe."""
_EFFECTS: Final = {
    Kind.ADDED: "start it with the next records",
    Kind.EXTENDED: "keep the state and start the aggregate with the next records",
    Kind.UNFILLED: "write only the next changes",
    Kind.CHANGED: "keep the state as it is",
    Kind.RENAMED: "start it empty",
    Kind.STALE: "continue with the state as it is",
    Kind.DELETED: "start it empty",
    Kind.WAITING: "give up those that this version does not read",
    Kind.GAP: "continue without them",
    Kind.RECREATED: "keep the state and add the new records",
    Kind.POSITION: "continue from the offsets that the group has now",
}
"""The effect of `accept` for each kind of finding."""


class Finding(msgspec.Struct, frozen=True):
    """One difference between a program and what its earlier versions have stored.

    Attributes:
        kind: A short label, such as `"store changed"`.
        name: The store or topic that it is about, or the application.
        problem: A description.
        remedies: The calls that resolve it, any one of which is enough: `"rebuild"` is `app.reset(name)`,
            `"reset"` is `app.reset()`, and `"accept"` is `app.accept(name)`. A safe finding can have remedies too.
        is_safe: Whether the application can run regardless.
        was: For a store whose name has changed, the probable previous name.
    """

    kind: Kind
    name: str
    problem: str
    remedies: tuple[str, ...] = ()
    is_safe: bool = False
    was: str | None = None

    def __str__(self) -> str:
        return "\n    ".join([self.problem, *self.advice])

    @property
    def advice(self) -> list[str]:
        """A sentence for each remedy, with its call and its command."""
        name, word = self.name, quote(self.name)
        advice = {
            REBUILD: ("rebuild it from its inputs", f"reset({name!r})", f"reset PROGRAM --store {word}"),
            FULL_RESET: ("recompute everything and write all output again", "reset()", "reset PROGRAM"),
            ACCEPT: (_EFFECTS.get(self.kind, ""), f"accept({name!r})", f"accept PROGRAM {word}"),
        }
        options = [advice[remedy] for remedy in self.remedies]
        if self.was is not None:
            call, command = (
                f"accept({name!r}, was={self.was!r})",
                f"accept PROGRAM {word} --was {quote(self.was)}",
            )
            options.insert(0, ("keep the state", call, command))
        return [
            f"To {effect}: app.{call}, or streamlog streams {command}" for effect, call, command in options
        ]


class Plan(msgspec.Struct, frozen=True):
    """The outcome if an application started now. Print it for the findings and their remedies.

    Attributes:
        application: The name of the application.
        findings: The differences from what its earlier versions have stored.
    """

    application: str
    findings: tuple[Finding, ...]

    @property
    def can_run(self) -> bool:
        """Whether all findings are safe."""
        return all(finding.is_safe for finding in self.findings)

    def __str__(self) -> str:
        verdict = "can run" if self.can_run else "refuses to run"
        lines = [
            f"  {'refused' if not finding.is_safe else 'warning' if finding.remedies else 'safe'}: {finding}"
            for finding in self.findings
        ]
        return "\n".join([f"application {self.application!r} {verdict}{':' if lines else ''}", *lines])
