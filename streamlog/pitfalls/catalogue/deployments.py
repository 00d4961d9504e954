"""The declarations of the named warnings about changes to streams applications and persistent queries."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "query-differs",
        "IF NOT EXISTS keeps what it found: a different query, a terminated one, or one that cannot run in this "
        "process.",
        "To apply the edit, write CREATE OR REPLACE instead.",
    ),
    Pitfall(
        "windows-not-rebuilt",
        "A rebuild leaves the windows alone whose input is partly or wholly deleted.",
        "Keep the input that a rebuild may need with `alter_config(retention_ms=-1)`.",
    ),
)
