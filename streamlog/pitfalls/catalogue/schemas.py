"""The declarations of the named warnings about schemas."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "mixed-event-types",
        "Records of several event types are copied to one topic, whose subject describes only one.",
        "Write each event type to its own topic.",
    ),
)
