"""The declarations of the named warnings about connectors."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "sink-topic-restored",
        "A sink's target has records that its topic has lost, usually in a restore. The sink resumes where the "
        "two differ, or earlier if the directory was copied without `backup`.",
        "Check the target: it keeps the lost records, and may receive older ones twice.",
    ),
)
