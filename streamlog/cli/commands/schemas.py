"""`streamlog schemas`: list, register, check and delete the schemas in the registry."""

import argparse
from typing import Any, Final

import msgspec

from streamlog.cli.arguments import Commands, add_command, add_family, add_kafka_config, add_sync
from streamlog.cli.failures import FAILED, UsageError
from streamlog.cli.opening import reading, writing
from streamlog.cli.records.schema_input import TYPES, read_schema
from streamlog.cli.terminal import Terminal
from streamlog.client.handles import OMITTED

REGISTER: Final = """\
Prints the id and version. Registering a schema that the subject already has changes nothing.

Examples:
  streamlog schemas register orders-value order.avsc
  streamlog schemas register orders-value order.proto --reference money.proto=money:1

For a Kafka cluster, put schema.registry.url=URL in the file given to --kafka-config."""
LEVELS: Final = """\
LEVEL is BACKWARD (the default), FORWARD or FULL, each optionally followed by _TRANSITIVE, or NONE.
DEFAULT removes the setting."""


def add_parser(commands: Commands) -> None:
    """Add `schemas` and its subcommands."""
    schemas = add_family(commands, "schemas", "manage the schema registry")

    def add(name: str, run: Any, help: str, description: str = "", **options: Any) -> argparse.ArgumentParser:
        parser = add_command(schemas, name, run, help, description, **options)
        add_kafka_config(parser)
        if run in (run_register, run_compatibility, run_delete):
            add_sync(parser)
        return parser

    listing = add("subjects", run_subjects, "list the subjects", aliases=["list"])
    versions = add("versions", run_versions, "list the versions of a subject")
    get = add("get", run_get, "print a schema")
    by_id = add("by-id", run_by_id, "print the schema with an id", aliases=["by_id"])
    register = add("register", run_register, "add a schema to a subject", REGISTER)
    check = add(
        "check", run_check, "test whether a subject would accept a schema", "Exits with 1 if it would not."
    )
    level = add(
        "set-compatibility",
        run_compatibility,
        "set the compatibility level",
        LEVELS,
        aliases=["set_compatibility"],
    )
    delete = add("delete", run_delete, "delete a subject or one version")
    for parser in (versions, get, register, check, delete):
        parser.add_argument("subject", metavar="SUBJECT")
    for parser in (listing, versions, get):
        parser.add_argument("--deleted", action="store_true", help="include soft-deleted versions")
    get.add_argument(
        "version", metavar="VERSION", nargs="?", default="latest", help="a number (default: the latest)"
    )
    by_id.add_argument("id", metavar="ID", help="the numeric id, or the GUID")
    for parser in (register, check):
        parser.add_argument("file", metavar="FILE", help="the schema; - is stdin")
        parser.add_argument("--type", type=str.upper, choices=TYPES, help="the format (default: detected)")
        parser.add_argument(
            "--reference",
            action="append",
            default=[],
            metavar="NAME=SUBJECT[:VERSION]",
            help="a registered schema that this one imports or refers to (may be repeated)",
        )
    level.add_argument("level", metavar="LEVEL")
    level.add_argument(
        "subject", metavar="SUBJECT", nargs="?", help="the subject (default: all without their own)"
    )
    delete.add_argument("version", metavar="VERSION", nargs="?", help="a number or latest (default: all)")
    delete.add_argument(
        "--permanent",
        action="store_true",
        help="remove what has been soft-deleted; records that were written with it can no longer be decoded",
    )


def _document(schema: Any) -> dict[str, Any]:
    return {
        **msgspec.structs.asdict(schema),
        "references": [reference._asdict() for reference in schema.references],
    }


def run_subjects(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        registry, deleted = cluster.schemas, arguments.deleted
        latest = [registry.get(name, deleted=deleted) for name in registry.subjects(deleted=deleted)]
        rows = [
            (schema.subject, schema.version, schema.id, schema.type, registry.compatibility(schema.subject))
            for schema in latest
        ]
    columns = ("subject", "version", "id", "type", "compatibility")
    if terminal.json:
        terminal.document([dict(zip(columns, row, strict=True)) for row in rows])
    elif rows:
        terminal.table(columns, rows)
    else:
        terminal.note(
            f"{arguments.dir} has no schemas; add one with `streamlog schemas register SUBJECT FILE`"
        )
    return 0


def run_versions(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        numbers = cluster.schemas.versions(arguments.subject, deleted=arguments.deleted)
        found = [
            cluster.schemas.get(arguments.subject, number, deleted=arguments.deleted) for number in numbers
        ]
    if terminal.json:
        terminal.document(list(map(_document, found)))
    else:
        rows = [
            (schema.version, schema.id, schema.type, "deleted" if schema.deleted else "live")
            for schema in found
        ]
        terminal.table(("version", "id", "type", "state"), rows)
    return 0


def run_get(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        return _print(
            cluster.schemas.get(arguments.subject, arguments.version, deleted=arguments.deleted), terminal
        )


def run_by_id(arguments: argparse.Namespace, terminal: Terminal) -> int:
    is_number = arguments.id.isdecimal() and len(arguments.id) < 20
    with reading(arguments) as cluster:
        return _print(cluster.schemas.by_id(int(arguments.id) if is_number else arguments.id), terminal)


def _print(schema: Any, terminal: Terminal) -> int:
    if terminal.json:
        terminal.document(_document(schema))
        return 0
    try:
        terminal.json_text(msgspec.json.format(schema.schema.encode(), indent=2))
    except msgspec.DecodeError:  # Protobuf
        terminal.data(schema.schema.rstrip("\n").encode() + b"\n")
    return 0


def _references(arguments: argparse.Namespace) -> list[tuple[str, str, int]]:
    references = []
    for given in arguments.reference:
        name, _, target = given.partition("=")
        if not name or not target:
            raise UsageError(f"invalid --reference {given}: expected NAME=SUBJECT or NAME=SUBJECT:VERSION")
        subject, _, version = target.rpartition(":")
        references.append(
            (name, subject, int(version)) if subject and version.isdecimal() else (name, target, -1)
        )
    return references


def run_register(arguments: argparse.Namespace, terminal: Terminal) -> int:
    schema = (*read_schema(arguments.file, arguments.type), _references(arguments))
    with writing(arguments, create=True) as cluster:
        registered = cluster.schemas.register(arguments.subject, *schema)
    if terminal.json:
        terminal.document(_document(registered))
    elif not terminal.quiet:
        terminal.line(f"{registered.subject} version {registered.version} has id {registered.id}")
    return 0


def run_check(arguments: argparse.Namespace, terminal: Terminal) -> int:
    schema = (*read_schema(arguments.file, arguments.type), _references(arguments))
    with reading(arguments) as cluster:
        verdict, level = (
            cluster.schemas.check(arguments.subject, *schema),
            cluster.schemas.compatibility(arguments.subject),
        )
    if terminal.json:
        terminal.document(verdict)
    else:
        terminal.line(f"{'compatible' if verdict else 'incompatible'} with {arguments.subject} ({level})")
        for line in (*verdict.messages, *(f"warning: {warning}" for warning in verdict.warnings)):
            terminal.line(f"  {line}")
    return 0 if verdict else FAILED


def run_compatibility(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments, create=True) as cluster:
        level = None if arguments.level.upper() == "DEFAULT" else arguments.level
        cluster.schemas.set_compatibility(level, arguments.subject or OMITTED)
        level = cluster.schemas.compatibility(arguments.subject)
    if terminal.json:
        terminal.document({"subject": arguments.subject, "compatibility": level})
    elif not terminal.quiet:
        terminal.line(
            f"the compatibility level of {arguments.subject or 'subjects without their own'} is {level}"
        )
    return 0


def run_delete(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster:
        versions = cluster.schemas.delete(
            arguments.subject, arguments.version or OMITTED, permanent=arguments.permanent
        )
    if terminal.json:
        terminal.document(
            {"subject": arguments.subject, "versions": versions, "permanent": arguments.permanent}
        )
    elif not terminal.quiet:
        how = "permanently deleted" if arguments.permanent else "soft-deleted"
        terminal.line(
            f"{how} version{'s' * (len(versions) > 1)} {', '.join(map(str, versions))} of {arguments.subject}"
        )
    return 0
