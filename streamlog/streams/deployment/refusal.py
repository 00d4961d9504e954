"""Build the error that keeps a program from starting when its plan has unsafe findings."""

from typing import Final
lazy from collections.abc import Iterable

from streamlog.errors import TopologyChangedError
from streamlog.streams.deployment.findings import COMPUTED, Finding, Kind, Plan
lazy from streamlog.streams.program import Program

_OF_STORES: Final = (
    *(*COMPUTED, Kind.CHANGED, Kind.RENAMED, Kind.STALE),
    *(Kind.DELETED, Kind.UNFINISHED, Kind.UNDELETED),
)
"""The kinds of findings whose name is that of a store."""


def refusal(program: Program, findings: Iterable[Finding]) -> TopologyChangedError:
    """Return the error for the findings that keep a program from running."""
    refused = tuple(finding for finding in findings if not finding.is_safe)
    store = next((finding.name for finding in refused if finding.kind in _OF_STORES), None)
    return TopologyChangedError(program.hooks.explain_refusal(Plan(program.name, refused)), store=store)
