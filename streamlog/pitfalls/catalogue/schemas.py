"""The declarations of the named warnings about schemas."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "schema-change-misreads",
        "A new version of a schema passes the compatibility check, but can change the meaning of existing "
        "records.",
        "Check that existing records are still read correctly, or use a new field.",
    ),
    Pitfall(
        "mixed-event-types",
        "Records of several event types are copied to one topic, whose subject describes only one.",
        "Write each event type to its own topic.",
    ),
    Pitfall(
        "unrelated-key-schemas",
        "A topic's keys have similar schemas that share no subject, so equal keys can count as different.",
        "If they are versions of one schema, register them under the topic's key subject.",
    ),
    Pitfall(
        "schema-rules-ignored",
        "A schema has rules, such as field encryption or migrations, that streamlog does not apply.",
        "Read these records with Confluent's deserializers if the rules change their values.",
    ),
    Pitfall(
        "subject-in-other-context",
        "A subject exists only in another context of the schema registry.",
        "Add that context to `schema_registry_url`.",
    ),
    Pitfall(
        "subject-not-accessible",
        "The registry denies access to a subject, so its versions cannot be checked or compared.",
        "Give the registry's user access to the subject.",
    ),
    Pitfall(
        "naive-datetime",
        "An Avro or Protobuf timestamp takes a naive `datetime` for UTC, so a local time is stored some hours off.",
        "Pass `value.astimezone()` for a local time, or `value.replace(tzinfo=timezone.utc)` for one in UTC.",
    ),
)
