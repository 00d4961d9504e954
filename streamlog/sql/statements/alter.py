"""The statements ALTER STREAM and ALTER TABLE, which add columns to a declaration."""

from collections.abc import Sequence

from msgspec.structs import replace

from streamlog.client.rows import Rows
from streamlog.sql import syntax
from streamlog.sql.lexer import error_at, words_of
from streamlog.sql.parsing.parser import ScriptStatement, parse
from streamlog.sql.statements.definitions import done, find_declared
from streamlog.sql.typedefs import Parameters
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.declaration_checks import check_options
lazy from streamlog.sql.persistent.catalogue.declarations import declared


def alter(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute ALTER ... ADD COLUMN. Existing queries keep their result columns."""
    statement = part.statement
    assert isinstance(statement, syntax.Alter)
    name = statement.name
    before = find_declared(context, text, statement, name)
    entry = context.catalogue.find(name)
    assert entry is not None and entry.create is not None
    problem = None
    if before.kind != statement.kind:
        problem = f"{name} is a {before.kind.lower()}; use ALTER {before.kind}"
    elif entry.query:
        problem = f"the columns of {name} come from its query; use CREATE OR REPLACE ... AS SELECT"
    elif before.columns is None:
        problem = f"the columns of {name} are inferred; use CREATE OR REPLACE to declare them"
    if problem:
        raise error_at(text, statement.at, statement.width, problem)
    create = _with_columns(entry.create, statement.columns)
    (parsed,) = parse(create)
    assert isinstance(parsed, syntax.Create)
    check_options(create, parsed, declared(create, parsed, entry.key_forms.is_plain))
    context.catalogue.put(name, replace(entry, create=create))
    return done(f"altered {before.kind.lower()} {name}")


def _with_columns(create: str, columns: Sequence[str]) -> str:
    """Append column definitions to the column list, which is the first parenthesis of a CREATE statement."""
    depth = 0
    for word in words_of(create):
        depth += (word.upper == "(") - (word.upper == ")")
        if word.upper == ")" and not depth:
            break
    return f"{create[: word.at]}, {', '.join(columns)}{create[word.at :]}"
