"""CREATE OR REPLACE ... AS, which replaces a query while keeping its offsets.

The state is compared as that of any streams application, and is kept wherever that would keep it. A table that is
only looked up is read again if other columns are needed. A table whose rows would change is rebuilt, so that it
equals its new SELECT. The option `on_change` overrides that, and decides about the state of a stream: 'accept' keeps
the state, and 'rebuild' computes it and the query's table again. ksqlDB's dialect keeps the rows, as ksqlDB does.
"""

from typing import Final, NamedTuple, NoReturn

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.sql import syntax
from streamlog.sql.functions.types import UNKNOWN
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import fingerprint, parts_of
from streamlog.sql.persistent.common.volatility import is_deterministic
from streamlog.sql.persistent.edits.rebuilding import (
    ALLOW_LOSS,
    StoredState,
    describe_deleted_input,
    describe_loss,
    restoring_on_error,
)
from streamlog.sql.persistent.edits.results import (
    column_definitions,
    describe_edit,
    latest_records,
    rename_fields,
    renamed_columns,
    repeat_unchanged,
    row_clauses,
)
from streamlog.sql.persistent.edits.stream_history import (
    ALL_COLUMNS,
    dependents,
    describe_gap,
    drop_statement,
    has_history,
    may_have_values,
)
from streamlog.sql.persistent.nested.query import NestedQuery
from streamlog.sql.persistent.planner import query_of
from streamlog.streams.for_sql.deployment import (
    ACCEPT,
    REBUILD,
    Finding,
    Kind,
    has_other_columns_only,
    known_manifest,
    note_outdated,
    note_unknown_groups,
)
from streamlog.streams.for_sql.running import rebuild
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

ON_CHANGE: Final = "on_change"
_OF_EDITS: Final = (Kind.CHANGED, Kind.RENAMED, Kind.OVER_TABLE, Kind.STALE, Kind.UNFINISHED, Kind.PARTITIONS)
"""The findings that an edit can cause. The others affect the old query just as much."""
_POSITIONAL_FORMATS: Final = ("DELIMITED", "KAFKA")


class Decision(NamedTuple):
    """The options that say what to do with state that does not fit the new query."""

    on_change: str | None = None
    allow_loss: bool = False


def split_decision(text: str, node: syntax.Node, options: syntax.Options) -> tuple[Decision, syntax.Options]:
    """Separate `on_change` and `allow_loss` from the other options. Raise SqlError if one is invalid."""
    given = dict(options)
    on_change = given.get(ON_CHANGE)
    allow_loss = given.get(ALLOW_LOSS, False)
    on_change = on_change.lower() if isinstance(on_change, str) else on_change
    if on_change not in (None, ACCEPT, REBUILD):
        message = f"invalid {ON_CHANGE}={on_change!r:.80}: expected {ACCEPT!r} or {REBUILD!r}"
        raise error_at(text, node.at, node.width, message)
    if not isinstance(allow_loss, bool):
        message = f"invalid {ALLOW_LOSS}={allow_loss!r:.80}: expected true or false"
        raise error_at(text, node.at, node.width, message)
    others = tuple(option for option in options if option[0] not in (ON_CHANGE, ALLOW_LOSS))
    return Decision(on_change, allow_loss), others


class Replacement:
    """One validated replacement. Creating it changes nothing.

    Attributes:
        changes_rows: Whether the new query could give other rows for the input that has been processed.
        affects_readers: Whether other queries have planned with a declaration that the edit changes.
        rebuilds: Whether the state and the table are computed again.
        earlier_rules: That field of the old entry.
        keeps_earlier_rows: Whether the table still has rows of an earlier query afterwards.
        notes: The effects on state that is kept.
    """

    def __init__(
        self,
        context: Context,
        text: str,
        statement: syntax.CreateAs,
        entries: tuple[CatalogueEntry, CatalogueEntry],
        decision: Decision,
    ) -> None:
        """Raise SqlError, with the possible remedies, if the second entry cannot replace the first."""
        self._context = context
        self._text = text
        self._statement = statement
        self._decision = decision
        self._before, self._after = before, after = entries
        self.earlier_rules = before.earlier_rules
        self.is_edited = (before.query, repr(before.parameters)) != (after.query, repr(after.parameters))
        self.affects_readers = before.create != after.create and bool(context.readers_of(before))
        self._check_target()
        self._old = StoredState(context, before)
        self._new = StoredState(context, after)
        if dropped := sorted(set(self._old.program.topology.inputs) - set(self._new.program.topology.inputs)):
            self._reject(f"the query of {statement.name} must keep reading {', '.join(dropped)}")
        self._reloaded: list[str] = []
        self.notes: list[str] = []
        self._old_names: dict[str, str] = {}
        """The columns to rename in the table's topic, by their new names."""
        self.changes_rows = self.is_edited
        conflicts = [*self._column_conflicts(), *self._state_conflicts(), *self._compare_results()]
        conflicts = self._semantics_conflicts() + self._unfinished_conflicts() + conflicts
        self._is_implied = self._decision.on_change is None
        if self._is_implied:
            self._decision = self._decision._replace(on_change=self._implied_decision(conflicts))
        self.rebuilds = self._should_rebuild(conflicts)
        is_outdated = self.changes_rows or before.has_earlier_rows
        self.keeps_earlier_rows = after.declared.kind == "TABLE" and is_outdated and not self.rebuilds
        if conflicts or self.rebuilds:
            self._check_decision(conflicts)
        # A conflict has needed a decision.
        is_accepted = self._decision.on_change == ACCEPT or bool(conflicts)
        if after.declared.kind == "STREAM" and not is_accepted and not context.planner.is_ksqldb(after):
            after.edited_columns = sorted({*before.edited_columns, *self._edited_columns()})
        if self.is_edited and decision.on_change != ACCEPT and (gap := describe_gap(context, after)):
            self._fail(gap)

    def _edited_columns(self) -> list[str]:
        """Return the columns in which the earlier records of a stream differ from those of its new query."""
        context, before, after = self._context, self._before, self._after
        if not self.changes_rows or not has_history(context, before):
            return []
        queries = query_of(before), query_of(after)
        if row_clauses(queries[0]) != row_clauses(queries[1]) or repr(before.parameters) != repr(
            after.parameters
        ):
            return [ALL_COLUMNS]
        old, new = (
            column_definitions(query, plan.columns)
            for query, plan in zip(queries, self._queries, strict=True)
        )
        old = {name.upper(): definition for name, definition in old.items()}
        # The earlier records already have the fields that `*` has passed on.
        is_passed_on = before.later_fields is not None and after.later_fields is not None
        return [
            name.upper()
            for name, definition in new.items()
            if old.get(name.upper()) != definition
            and (name.upper() in old or (not is_passed_on and may_have_values(context, after, name)))
        ]

    def _implied_decision(self, conflicts: list[Finding]) -> str | None:
        """Return the value of `on_change` for a statement that lacks it."""
        changes_table = self._after.declared.kind == "TABLE" and (self.changes_rows or conflicts)
        if not changes_table and not any(note.endswith("starts empty") for note in self.notes):
            return None
        if not self._context.planner.is_ksqldb(self._after):
            return REBUILD
        # ksqlDB rejects other groups, whose keys would be mixed with the old ones.
        old, new = (fingerprint(query_of(entry).group_by) for entry in (self._before, self._after))
        return ACCEPT if old == new else None

    def _should_rebuild(self, conflicts: list[Finding]) -> bool:
        if self._decision.on_change != REBUILD:
            return False
        if conflicts or self.changes_rows:
            return True
        if self._before.has_earlier_rows:
            obstacle = self._new.obstacle()
            return obstacle is None or (self._decision.allow_loss and obstacle.topic is not None)
        return self.is_edited and self._new.obstacle() is None

    def _reason_to_ask(self) -> str | None:
        """Return the reason why a rebuild needs the option `on_change`, if there is one."""
        inputs = map(self._context.cluster.topic, self._old.program.topology.inputs)
        if not self._is_implied or not any(part.high_watermark for topic in inputs for part in topic):
            return None
        if self._after.declared.kind == "TABLE" and not self._new.owns_table:
            return "A rebuild cannot correct its rows, because an INSERT query fills the table too"
        if not is_deterministic(query_of(self._after)):
            return "It is not rebuilt by default, because a volatile or user-defined function would be called again"
        return None

    def apply(self) -> bool:
        """Stop the old query, and prepare its state for the new one. Return whether anything was computed again."""
        self._context.finish(self._before)
        if not self.is_edited and not self.rebuilds and not self._reloaded:
            return False
        with restoring_on_error(self._context, self._before):
            if any(finding.kind is Kind.WAITING for finding in self._new.refusals()):
                self._old.drain()
            self._new.note_shorter_grace(self._before)
            program = self._new.program
            if self.changes_rows and self._new.owns_table:
                note_outdated(program, program.cluster, program.topology.stores)
            elif self.changes_rows:
                note_unknown_groups(program, program.cluster)
            if self.rebuilds:
                return self._rebuild()
            if self._old_names:
                program.hooks.on_publish()
                rename_fields(self._context.cluster, self._before.declared.topic, self._old_names)
            if self._reloaded:
                rebuild(self._new.program, self._reloaded, is_alone=True)
            if self._decision.on_change == ACCEPT:
                self._new.accept(Kind.CHANGED, Kind.RENAMED, Kind.STALE)
                if self._is_implied:
                    message = "it keeps the results of its earlier query"
                    remedy = f"To compute them again, run REBUILD {self._after.name}"
                    pitfalls.warn("ksqldb-dialect", program.subject, message, count=0, remedy=remedy)
        return False

    def _rebuild(self) -> bool:
        cluster, topic = self._context.cluster, self._before.declared.topic
        if not (self.affects_readers and self._new.owns_table):
            return self._new.rebuild(self._decision.allow_loss)
        # A rebuild writes only the records that differ, but the same bytes can now mean another window or column.
        earlier = latest_records(cluster, topic)
        has_input = self._new.rebuild(self._decision.allow_loss)
        self._new.program.hooks.on_publish()
        repeat_unchanged(cluster, topic, earlier)
        return has_input

    def _fail(self, message: str) -> NoReturn:
        raise error_at(self._text, self._statement.at, self._statement.width, message)

    def _reject(self, message: str) -> NoReturn:
        """Raise the error for a change that no option makes possible."""
        statement = self._statement
        before = self._before
        inputs = self._context.planner.inputs(self._after)
        if before.declared.is_source or before.declared.topic in inputs:
            self._fail(f"{message}. Give the new query another name")
        drop = f"DROP {before.declared.kind} {statement.name} DELETE TOPIC"
        if not before.query:  # its records may be original data, not the results of a terminated query
            drop += f", which deletes all records of the topic {before.declared.topic},"
        others = [entry for entry in dependents(self._context, before) if entry.name != before.name]
        drop = "; ".join([*map(drop_statement, others), drop])
        message += (
            f". Run {drop} and create {'those' if others else 'it'} again, or give the new query another name"
        )
        planner = self._context.planner
        outputs = {before.declared.topic, *map(planner.output, others)}
        inputs += [topic for entry in others for topic in planner.inputs(entry) if topic not in outputs]
        self._fail(message + describe_deleted_input(self._context, inputs))

    def _check_target(self) -> None:
        name = self._statement.name
        old = self._before.declared
        new = self._after.declared
        if old.kind != new.kind:
            self._reject(f"{name} is a {old.kind.lower()}")
        if not self._before.query:
            self._reject(f"{name} is a {old.kind.lower()} that no query fills")
        if (old.topic, old.value_format) != (new.topic, new.value_format):
            self._reject(f"{name} is stored in the topic {old.topic}, as {old.value_format}")
        self._queries = [self._context.planner.query(entry) for entry in (self._before, self._after)]
        old_rules, new_rules = (query.rules for query in self._queries)
        if old_rules != new_rules and old.keys != new.keys:
            self._reject(
                f"the existing rows have semantics={old_rules!r}, and the new query has {new_rules!r}"
            )

    def _semantics_conflicts(self) -> list[Finding]:
        """Return a conflict if the same input gives a table other rows than before, because of its semantics."""
        old, new = (
            (
                query.rules,
                "earlier" if query.options.is_earlier else query.is_ksqldb,
                query.options.reads_tombstones or not query.options.is_simple,
            )
            for query in self._queries
        )
        if self._before.declared.kind != "TABLE" or old == new:
            return []
        self.is_edited = self.changes_rows = True
        self._decision = self._decision._replace(on_change=self._decision.on_change or REBUILD)
        return [Finding(Kind.CHANGED, "", "its rows were computed with other semantics", (REBUILD,))]

    def _unfinished_conflicts(self) -> list[Finding]:
        """Return a conflict if an interrupted statement has left rows of two versions. A rename can be repeated."""
        unfinished = self._before.unfinished_query
        if unfinished is None or (
            unfinished == self._after.query and self._old_names and not self.changes_rows
        ):
            return []
        self._decision = self._decision._replace(on_change=REBUILD)
        return [Finding(Kind.UNFINISHED, "", "its last edit or rebuild was interrupted", (REBUILD,))]

    def _column_conflicts(self) -> list[Finding]:
        """Reject changes to the columns that readers cannot follow, and return those that need a rebuild."""
        old = self._before.declared
        planner = self._context.planner
        columns = {name.upper(): type for name, type in (self._after.declared.columns or {}).items()}
        others = [
            e for e in self._context.catalogue.entries().values() if e.query and e.name != self._before.name
        ]
        conflicts = []
        for name, type in (old.columns or {}).items():
            if (new_type := columns.get(name.upper())) in (type, UNKNOWN):
                continue
            now = "is missing in the new query" if new_type is None else f"would be {new_type}"
            problem = f"the existing rows have a column {name} {type}, which {now}"
            for other in others:
                names = {
                    part.name.upper() for part in parts_of(query_of(other)) if isinstance(part, syntax.Name)
                }
                if planner.output(other) == old.topic or (
                    old.topic in planner.inputs(other) and name.upper() in names
                ):
                    self._reject(f"{problem}, and the query {other.name} uses it")
            if name == old.key_column:
                self._reject(problem)
            if new_type is not None or old.value_format in _POSITIONAL_FORMATS:
                if not self._new.owns_table:
                    self._reject(problem)
                conflicts.append(Finding(Kind.CHANGED, name, problem, (REBUILD,)))
        return conflicts

    def _compare_results(self) -> list[Finding]:
        """Note how the edit affects the existing rows. Return a conflict if they would lose a renamed column."""
        target = self._before.declared
        old_query = query_of(self._before)
        new_query = query_of(self._after)
        old = column_definitions(old_query, self._queries[0].columns)
        new = column_definitions(new_query, self._queries[1].columns)
        old_names = renamed_columns(old, new)
        is_final = new_query.emit == "FINAL"  # Its readers expect each result once.
        if target.value_format == "JSON" and target.is_wrapped and self._new.owns_table and not is_final:
            self._old_names = old_names
            new = {old_names.get(name, name): definition for name, definition in new.items()}
        self.changes_rows = (
            old != new
            or (target.value_format in _POSITIONAL_FORMATS and list(old) != list(new))
            or row_clauses(old_query) != row_clauses(new_query)
            or repr(self._before.parameters) != repr(self._after.parameters)
        )
        if self._old_names or not (target.is_wrapped and self._new.owns_table):
            return []
        problem = "the column {} would be NULL in the existing rows, which call it {}"
        return [
            Finding(Kind.CHANGED, name, problem.format(name, was), (REBUILD, ACCEPT))
            for name, was in old_names.items()
            if name.upper() != was.upper()
        ]

    def _state_conflicts(self) -> list[Finding]:
        """Return the reasons why the state cannot simply be kept."""
        if not self.is_edited and self._new.deployment().parts == self._old.deployment().parts:
            return []
        deployment = self._new.deployment()
        old_parts = self._old.deployment().parts
        parts = deployment.parts
        known = known_manifest(deployment.parts, deployment.facts).stores
        before = self._before
        after = self._after
        edit = describe_edit(query_of(before), query_of(after), (before.parameters, after.parameters))
        conflicts = []
        for finding in deployment.plan().findings:
            name = finding.name
            if finding.kind is Kind.UPGRADED:
                self.notes += finding.problem.split("; ")[1:]
            elif (
                finding.kind is Kind.CHANGED
                and parts.stores[name].layout.startswith("to_table ")
                and has_other_columns_only(known[name], parts.stores[name])
                and not any(name in tables for tables in parts.tables.values())
                and self._new.can_reload(name)
            ):
                self._reloaded.append(name)
            elif finding.kind in _OF_EDITS and not finding.is_safe:
                is_edit = edit and finding.kind in (Kind.CHANGED, Kind.RENAMED, Kind.OVER_TABLE)
                _, mark, effect = finding.problem.partition(". If the state is kept")
                conflicts.append(replace(finding, problem=edit + mark + effect) if is_edit else finding)
        if self.notes and (column := self._redefined_column()):
            problem = f"the column {column} has another aggregate ({'; '.join(self.notes)})"
            conflicts.append(Finding(Kind.CHANGED, column, problem, (REBUILD, ACCEPT)))
        for name, store in parts.stores.items():
            if name not in old_parts.stores and not old_parts.inputs.isdisjoint(store.inputs):
                conflicts.append(Finding(Kind.ADDED, name, edit or f"the step {name!r} is new", (REBUILD,)))
        old_state, new_state = (
            query.state if isinstance(query, NestedQuery) else None for query in self._queries
        )
        if old_state != new_state or (old_parts.stores.keys() - parts.stores.keys() and self._new.owns_table):
            is_readable = parts.stores.keys() == parts.widths.keys() == old_parts.stores.keys()
            remedies = (REBUILD, ACCEPT) if is_readable else (REBUILD,)
            conflicts.append(
                Finding(Kind.CHANGED, "", edit or "the steps before the result differ", remedies)
            )
        return conflicts

    def _redefined_column(self) -> str | None:
        """Return an existing column that is computed by a function call that the old query lacks."""
        old = query_of(self._before)
        new = query_of(self._after)
        calls = {fingerprint(part) for part in parts_of(old) if isinstance(part, syntax.Call)}
        existing = {name.upper() for name in self._queries[0].columns}
        for name, selected in zip(self._queries[1].columns, new.select, strict=False):
            column = selected.alias or name
            parts = parts_of(selected.expression)
            is_new = any(isinstance(part, syntax.Call) and fingerprint(part) not in calls for part in parts)
            if is_new and column.upper() in existing:
                return column
        return None

    def _check_decision(self, conflicts: list[Finding]) -> None:
        """Raise SqlError unless `on_change` resolves all conflicts."""
        old = self._before.declared
        new = self._after.declared
        problem = "the existing state is incompatible with the new query"
        problem += f": {conflicts[0].problem}" if conflicts else ""
        layouts = [
            (len(keys.columns), None if keys.window_ms is None else keys.window_ms > 0)
            for keys in (old.keys, new.keys)
        ]
        if conflicts and old.kind == "TABLE" and layouts[0] != layouts[1]:
            self._reject(f"{problem}, and its rows have other keys")
        can_accept = all(ACCEPT in conflict.remedies for conflict in conflicts)
        if self._decision.on_change == ACCEPT and can_accept:
            return
        obstacle = self._new.obstacle()
        can_rebuild = all(REBUILD in conflict.remedies for conflict in conflicts)
        can_rebuild = can_rebuild and (obstacle is None or obstacle.topic is not None)
        reason = self._reason_to_ask() if self.rebuilds else None
        if self.rebuilds and can_rebuild and not reason and (obstacle is None or self._decision.allow_loss):
            return
        sentences = [problem if conflicts else "the existing results were computed by another query"]
        sentences += filter(None, [reason])
        if can_accept:
            sentences.append(
                f"To keep the state and apply the change to later records, add WITH ({ON_CHANGE}='accept')"
            )
        if obstacle is not None:
            sentences.append(describe_loss(obstacle))
        if can_rebuild:
            deployment = self._new.deployment()
            if misfit := deployment.misfit(deployment.parts.stores):
                sentences.append(misfit)
            options = f"{ON_CHANGE}='rebuild'" + (f", {ALLOW_LOSS}=true" if obstacle else "")
            sentences.append(f"To compute it again from its input, add WITH ({options})")
        (self._fail if can_accept or can_rebuild else self._reject)(". ".join(sentences))
