"""The declarations of the named warnings about topics and clusters."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "description-unavailable",
        "A topic's description or a subject of its schemas cannot be read or stored. Its formats, column types and "
        "kind are then inferred, or versions of its schemas are not compared.",
        "Allow this user to read the topic `_streamlog_flow`, and allow writers to create and write it.",
    ),
)
