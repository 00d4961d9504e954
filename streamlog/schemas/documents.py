"""The JSON in which registries describe a schema, in their responses and in the topic `_schemas`.

Sources: the classes Schema, RuleSet and QualifiedSubject of confluentinc/schema-registry.
"""

from typing import Final

import msgspec

from streamlog.client.schema_registry import RegisteredSchema, SchemaReference

DEFAULT_CONTEXT: Final = "."


class _Reference(msgspec.Struct):
    name: str
    subject: str
    version: int


class _Rule(msgspec.Struct):
    name: str | None = None
    type: str | None = None
    mode: str | None = None
    kind: str | None = None
    disabled: bool | None = None


class _RuleSet(msgspec.Struct, rename="camel"):
    domain_rules: list[_Rule] | None = None
    encoding_rules: list[_Rule] | None = None
    migration_rules: list[_Rule] | None = None
    enable_at: str | None = None

    def for_clients(self) -> list[tuple[str, ...]]:
        """Describe the rules that a client must apply when it writes, those only for readers, and all transforms."""
        if self.enable_at in ("GATEWAY", "SERVER", "NONE"):
            return []
        rules = [*(self.domain_rules or ()), *(self.encoding_rules or ())]
        writing = [rule for rule in rules if rule.mode != "READ"]
        reading = [rule for rule in rules if rule.mode == "READ"] + (self.migration_rules or [])
        # A rule for writers has done its work, unless readers must undo it, as they do an encryption.
        transforms = [
            rule for rule in (*writing, *reading) if rule.kind != "CONDITION" and rule.mode != "WRITE"
        ]
        return [_described(writing), _described(reading), _described(transforms)]


def _described(rules: list[_Rule]) -> tuple[str, ...]:
    return tuple(f"{rule.name} ({rule.type})" for rule in rules if not rule.disabled)


class SchemaDocument(msgspec.Struct, rename="camel"):
    """A schema. Which of the optional fields are present depends on the registry and the endpoint."""

    schema: str
    id: int | None = None
    guid: str | None = None
    subject: str | None = None
    version: int | None = None
    schema_type: str | None = None
    references: list[_Reference] | None = None
    rule_set: _RuleSet | None = None
    deleted: bool | None = None

    def registered(
        self, id: int, context: str, subject: str | None = None, version: int | None = None
    ) -> RegisteredSchema:
        """Return the schema, given its place in the registry."""
        return RegisteredSchema(
            id,
            self.guid or None,
            self.schema_type or "AVRO",
            self.schema,
            tuple(
                SchemaReference(reference.name, reference.subject, reference.version)
                for reference in self.references or ()
            ),
            subject,
            version,
            subject is not None and bool(self.deleted),
            context,
            *(self.rule_set.for_clients() if self.rule_set else ()),
        )


def context_of(subject: str | None, default: str = DEFAULT_CONTEXT) -> str:
    """Return the context that a subject such as `:.staging:orders-value` names, or else `default`."""
    return subject[1:].partition(":")[0] if subject and subject.startswith(":.") else default
