"""Statements that manage persistent queries: EXPLAIN, PAUSE, RESUME, TERMINATE, ACCEPT and REBUILD."""

import re
from collections.abc import Sequence
from itertools import count

from msgspec.structs import replace

from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import ScriptStatement
from streamlog.sql.persistent.catalogue.entries import CatalogueEntry, create_text, declared_in
from streamlog.sql.persistent.catalogue.rules import OPTION as RULES_OPTION
from streamlog.sql.persistent.catalogue.rules import split_rules
from streamlog.sql.persistent.planner import spelled
from streamlog.sql.persistent.workers.catch_up import describe_interruption
from streamlog.sql.statements.definitions import done
from streamlog.sql.typedefs import Parameters
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.options import SKIP_IDLE, split_skip_idle
lazy from streamlog.sql.persistent.edits.rebuilding import (
    ALLOW_LOSS,
    INCLUDE_LATE,
    StoredState,
    describe_loss,
    restoring_on_error,
)
lazy from streamlog.sql.persistent.edits.replacement import ON_CHANGE, split_decision
lazy from streamlog.sql.persistent.edits.stream_history import recreation_advice
lazy from streamlog.sql.persistent.upgrade.earlier_rules import explained
lazy from streamlog.sql.persistent.upgrade.steps import upgraded, without_earlier_rules
lazy from streamlog.sql.persistent.workers.error_policy import OPTIONS, split_policy
lazy from streamlog.streams.for_sql.deployment import ACCEPT, Kind, Plan

_DONE = {
    "PAUSE": "paused",
    "RESUME": "resumed",
    "TERMINATE": "terminated",
    "ACCEPT": "accepted",
    "REBUILD": "rebuilt",
}


def control(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute a `syntax.Control` for one query or for ALL, in every process of the cluster."""
    statement = part.statement
    assert isinstance(statement, syntax.Control)
    if statement.name is None:
        chosen = [entry for entry in context.catalogue.entries().values() if entry.query]
    else:
        chosen = [find_query(context, text, statement, statement.name)]
    notes: list[str] = []
    for entry in list(chosen):
        if statement.what in ("RESUME", "ACCEPT") and entry.unfinished_query is not None:
            raise error_at(text, statement.at, statement.width, describe_interruption(entry))
        if statement.what == "PAUSE":
            context.pause(entry)
        elif statement.what == "RESUME":
            _resume(context, text, statement, entry)
        elif statement.what in ("ACCEPT", "REBUILD"):
            if not _repair(context, text, statement, entry):
                chosen.remove(entry)
                notes.append(f"{entry.name} has no state or no input to compute again")
            elif statement.what == "REBUILD" and (entry.into or entry.declared.kind == "STREAM"):
                notes.append(f"the records that {entry.name} has written stay as they are")
        else:
            context.end(entry)
            entry.is_ksqldb = context.planner.is_ksqldb(entry)
            entry.query = entry.unfinished_query = None
            entry.parameters = []
            context.catalogue.put(entry.name, entry if entry.create else None)
    names = ", ".join(entry.name for entry in chosen) or "nothing: there are no queries"
    outcome = [f"{_DONE[statement.what]} {names}"] if chosen or not notes else []
    return done("; ".join([*outcome, *notes]))


def _resume(context: Context, text: str, statement: syntax.Control, entry: CatalogueEntry) -> None:
    """Restart a query in the processes that ran it before, and start it in this one."""
    policy, others = split_policy(text, statement, statement.options)
    skips_idle, others = split_skip_idle(text, statement, others)
    if others:
        raise _unknown_option(text, statement, others[0][0], (*OPTIONS, SKIP_IDLE))
    resumed = replace(entry, is_paused=False)
    if skips_idle is not None:
        resumed.skip_idle_partitions = skips_idle
    if any(option in OPTIONS for option, _ in statement.options):
        context.set_policy(text, statement, resumed, policy)
    if statement.options:
        context.pause(entry)
    if statement.options or context.state_of(entry) != "running":
        context.catalogue.put(entry.name, resumed)
    try:
        context.workers.start([entry])
    except SqlError:
        # The query may call a function that only the process which ran it has registered.
        if not context.workers.is_remote or not context.group(entry).wait_until_started():
            raise


def _repair(context: Context, text: str, statement: syntax.Control, entry: CatalogueEntry) -> bool:
    """Accept the findings that stop a query, or compute its state again. It then runs unless it is paused.

    Return False if a rebuild had nothing to compute.
    """
    allowed = [ALLOW_LOSS, INCLUDE_LATE] if statement.what == "REBUILD" else [ALLOW_LOSS]
    for option, _ in statement.options:
        if option not in allowed:
            raise _unknown_option(text, statement, option, allowed)
    include_late = dict(statement.options).get(INCLUDE_LATE)
    if include_late is not None and not isinstance(include_late, bool):
        message = f"invalid {INCLUDE_LATE}={include_late!r:.80}: expected true or false"
        raise error_at(text, statement.at, statement.width, message)
    decision, _ = split_decision(text, statement, statement.options)
    entry = before = upgraded(context, entry)
    # The stores of the join get other signatures, so a crash cannot mix the two.
    if statement.what == "REBUILD":
        entry = without_earlier_rules(context, entry)
    state = StoredState(context, entry)
    problem = None
    if statement.what == "ACCEPT":
        refusals = state.refusals()
        if any(ACCEPT not in finding.remedies for finding in refusals):
            problem = state.program.hooks.explain_refusal(Plan(entry.name, tuple(refusals)))
    elif not state.program.topology.stores and not state.owns_table:
        if statement.name is None:
            return False
        problem = f"query {entry.name} has no state, and the records that it has written cannot be replaced"
        problem += "" if entry.into else f". {recreation_advice(context, entry)}"
    elif (obstacle := state.obstacle()) is not None and not (obstacle.topic and decision.allow_loss):
        problem = f"query {entry.name} was not rebuilt. {describe_loss(obstacle)}"
        problem += f". To rebuild it regardless, add WITH ({ALLOW_LOSS}=true)" if obstacle.topic else ""
    if problem is not None:
        raise error_at(text, statement.at, statement.width, problem)
    context.pause(before)
    is_done = True
    with restoring_on_error(context, before):
        if statement.what == "ACCEPT":
            state.accept(*Kind)
        else:
            if include_late:
                state.prepare_backfill(decision.allow_loss)
            is_done = state.rebuild(decision.allow_loss, include_late)
            is_paused = entry.is_paused and entry.unfinished_query is None
            entry = replace(entry, has_earlier_rows=False, is_paused=is_paused, unfinished_query=None)
    context.catalogue.put(entry.name, entry)
    context.workers.start([entry])
    return is_done


def insert_query_name(
    context: Context, text: str, statement: syntax.InsertQuery, options: syntax.Options
) -> str:
    """Return the name of a new INSERT query: the option `query_id`, or the first unused default name.

    Raises:
        SqlError: An option is unknown, or the name is invalid or in use.
    """
    entries = context.catalogue.entries()
    for option, _ in options:
        if option != "query_id":
            raise _unknown_option(
                text, statement, option, ("query_id", ON_CHANGE, RULES_OPTION, *OPTIONS, SKIP_IDLE)
            )
    if not options:
        names = (f"insert-{statement.name}-{number}" for number in count(1))
        return next(name for name in names if name.upper() not in entries)
    name = options[-1][1]
    if not isinstance(name, str) or not re.fullmatch("[A-Za-z0-9_.-]{1,100}", name):
        message = f"invalid query_id={name!r:.120}: expected up to 100 letters, digits, '.', '_' and '-'"
        raise error_at(text, statement.at, statement.width, message)
    if name.upper() in entries or spelled(name, context.cluster.topics) is not None:
        message = f"query_id={name!r} is already the name of a query, stream, table or topic"
        raise error_at(text, statement.at, statement.width, message)
    return name


def _unknown_option(text: str, node: syntax.Node, option: str, allowed: Sequence[str]) -> SqlError:
    return error_at(text, node.at, node.width, f"unknown option {option!r}; expected {', '.join(allowed)}")


def find_query(context: Context, text: str, node: syntax.Node, name: str) -> CatalogueEntry:
    """Return the catalogue entry of a persistent query.

    Raises:
        SqlError: The query does not exist.
    """
    entry = context.catalogue.find(name)
    if entry is None or not entry.query:
        names = (
            ", ".join(entry.name for entry in context.catalogue.entries().values() if entry.query) or "none"
        )
        raise error_at(text, node.at, node.width, f"there is no query {name!r}; existing queries: {names}")
    return entry


def explain(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute EXPLAIN, which lists a query's steps, state topics and repartitioning, and then its rules."""
    statement = part.statement
    assert isinstance(statement, syntax.Explain)
    notes: list[str] = []
    if statement.query is None:
        entry = find_query(context, text, statement, statement.name or "")
        persistent = context.planner.query(entry)
        app = context.planner.application(entry)
        notes = explained(context, entry)
    else:
        rules, _ = split_rules(text, statement, statement.options)
        persistent = context.planner.persistent_query(
            text,
            statement.query,
            parameters,
            kind=statement.kind,
            rules=rules,
            fills_table=statement.kind == "TABLE",
        )
        kind = "TABLE" if persistent.is_table else "STREAM"
        target = declared_in(create_text(kind, "result", persistent.columns, [], "result"))
        app = persistent.application(context.cluster, "explain", target)
    lines = [
        *str(app.describe()).removesuffix("\n").split("\n"),
        f"planner: {'simple' if persistent.options.is_simple else 'nested'}",
        f"semantics: {persistent.rules}",
        *(f"  {rule}" for rule in persistent.departures),
        *notes,
    ]
    return Rows(["plan"], [[line] for line in lines])
