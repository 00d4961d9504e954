"""The options of `streamlog connect` that import the tables of a database."""

import argparse

from streamlog.cli.failures import UsageError
lazy from streamlog.connectors import tables
lazy from streamlog.connectors.settings.endpoints import TOPIC, Step, topic_of


def add_table_arguments(parser: argparse.ArgumentParser) -> None:
    """Add `--table`, `--all-tables` and `--poll`."""
    group = parser.add_mutually_exclusive_group()
    group.add_argument(
        "--table",
        metavar="NAME",
        action="append",
        help="import this table of a database, with its primary key; if repeated, into the topics TOPIC.NAME",
    )
    group.add_argument(
        "--all-tables", action="store_true", help="import each table of a database into a topic TOPIC.NAME"
    )
    parser.add_argument(
        "--poll",
        metavar="COLUMN",
        help="copy only the rows of a table in which this column has increased, such as id or updated_at",
    )


def with_tables(steps: list[Step], arguments: argparse.Namespace) -> list[Step]:
    """Give the first connector the chosen tables."""
    if names := ["*"] if arguments.all_tables else arguments.table:
        if "://" not in steps[0].source:
            raise UsageError("--table and --all-tables need a database as the first endpoint")
        steps[0].options["table"] = names[0] if len(names) == 1 else names
    return steps


def has_table_topics(step: Step) -> bool:
    """Return whether a connector imports each table into a topic of its own."""
    table = step.options.get("table")
    return "://" in step.source and (table == "*" or isinstance(table, list))


def with_table_topics(steps: list[Step]) -> list[Step]:
    """Make the sinks of such a connector's topic read the topics of its tables."""
    for step in filter(has_table_topics, steps):
        if any(other.source == step.target for other in steps):
            source = tables(str(step.source), step.options["table"])
            topics = [TOPIC + name for name in source.tables_by_topic(str(topic_of(step.target)))]
            steps = [
                other._replace(source=topics) if other.source == step.target else other for other in steps
            ]
    return steps
