"""The declarations of the named warnings about retention and mirroring."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "mirror-stops-at-keyless-record",
        "A compacted target topic rejects records without a key, so the mirror copies a partition only up to "
        "the first such record.",
        "Remove `compact` from the target topic's cleanup.policy and run the mirror again, or exclude the topic.",
    ),
)
