"""The declarations of the named warnings about retention and mirroring."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "mirror-repeats-jobs",
        "A mirror cannot always record in the target which jobs of a queue are finished.",
        "Let the workers finish their jobs and retries, stop them on both sides, and run the mirror again.",
    ),
    Pitfall(
        "mirror-omits-schemas",
        "Records name their schema by ID, so a copy is readable only with a registry that has the source's IDs.",
        "Read the copy with the source's registry (schema_registry_url=), or import the schemas with their IDs.",
    ),
    Pitfall(
        "mirror-target-was-used",
        "If programs have run on both sides since the last mirror, their output is duplicated and their state is mixed.",
        "After a rehearsal, delete the copied topics, groups and queues from the target, and mirror again.",
    ),
    Pitfall(
        "mirror-stops-at-keyless-record",
        "A compacted target topic rejects records without a key, so the mirror copies a partition only up to "
        "the first such record.",
        "Remove `compact` from the target topic's cleanup.policy and run the mirror again, or exclude the topic.",
    ),
)
