"""The declarations of the named warnings about producers."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "expired-on-arrival",
        "A record that is older than its topic's retention is acknowledged and then deleted.",
        "To keep old records, call `alter_config(retention_ms=-1)` on the topic. To date them by their arrival, "
        "omit the timestamp.",
    ),
)
