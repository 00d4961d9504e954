"""A function of `update` that forgets a `return` does not delete the row, whatever its generated source is."""

import runpy
from textwrap import indent

import pytest

from streamlog.errors import ConfigError
from tests.laws.cells import cells
from tests.laws.rivals import KEY, in_a_directory

HEADER = """
import contextlib, copy, dataclasses, functools, typing
from dataclasses import replace
from dataclasses import replace as changed
import msgspec, pydantic

@dataclasses.dataclass
class Row:
    items: list[int]
    note: str | None = "new"

    def replace(self):
        return None

class Model(pydantic.BaseModel):
    items: list[int]
    note: str | None = "new"

def helper(row, other=1):
    return None

def call(*arguments, **options):
    return arguments[-1]
"""

# The class of the row, and statements that return something other than None.
RESULTS = {
    "row": ("Row", "return row"),
    "rebound_row": ("Row", "row = replace(row, note=None)\nreturn row"),
    "variable": ("Row", "new: Row = copy.deepcopy(row)\nreturn new"),
    "literal": ("dict", "return {**row, 'note': None}"),
    "operator": ("dict", "return row | {'note': None}"),
    "dict_copy": ("dict", "return row.copy()"),
    "builtin": ("dict", "return dict(row, note=None)"),
    "constructor": ("Row", "return Row([], None)"),
    "own_class": ("Row", "return type(row)([], None)"),
    "replace": ("Row", "return replace(row, note=None)"),
    "renamed_replace": ("Row", "return changed(row, note=None)"),
    "qualified_replace": ("Row", "return dataclasses.replace(row, note=None)"),
    "struct_replace": ("Row", "return msgspec.structs.replace(row, note=None)"),
    "model_copy": ("Model", "return row.model_copy(update={'note': None})"),
    "conditional": ("Row", "return row if row.note is None else Row([])"),
}
DELETIONS = {
    "none": "return None",
    "helper": "return helper(row, None)",
    "conditional": "return None if row.items else row",
    "rebound_row": "row = helper(row, None)\nreturn row or None",
    "variable": "new = None\nnew = new and row\nreturn new if row is not None else row",
    "unpacked": "new = row\nnew, _ = None, 1\nreturn new if row is not None else row",
    "own_replace": "replace = helper\nreturn replace(row, None)",
    "own_method": "return row.replace() if row is not None else row",
    "field": "row.note = None\nreturn row.note if row is not None else row",
}
# Each runs the statements at RESULT only if FOUND is true.
ENDINGS = {
    "if": "if FOUND:\n    RESULT",
    "bare_return": "if not FOUND:\n    return\nRESULT",
    "for": "for _ in range(2):\n    if FOUND:\n        RESULT",
    "while": "while FOUND:\n    RESULT",
    "try": "try:\n    1 / FOUND\n    RESULT\nexcept ZeroDivisionError:\n    pass",
    "with": "with contextlib.suppress(ZeroDivisionError):\n    1 / FOUND\n    RESULT",
    "match": "match FOUND:\n    case True:\n        RESULT",
    "import": "if FOUND:\n    RESULT\nimport os",
}
DEFINITIONS = {
    "function": "def function(row):\n    BODY",
    "decorated": "@call\ndef function(\n    row,\n):\n    BODY",
    "nested": "def outer(Row):\n    def edit(row):\n        BODY\n# a comment\n    return edit\nfunction = outer(Row)",
    "method": "class Shop:\n    def edit(self, row):\n        '''Edit\na row.'''\n        BODY\nfunction = Shop().edit",
    "object": "class Editor:\n    def __call__(self, row):\n        BODY\nfunction = Editor()",
    "partial": "def edit(other, row):\n    BODY\nfunction = functools.partial(edit, None)",
}
LAMBDAS = {
    "one_line": "function = lambda row: BODY",
    "argument": "function = call(\n    1, lambda row: BODY, default=[]\n)",
    "own_line": "function = call(\n    1,\n    lambda row: BODY,\n    default=[],\n)",
    "last_line": "function = call(1,\n    lambda row: BODY)",
    "wrapped_body": "function = call(\n    lambda row: (\n        BODY\n    )\n)",
    "after_another": "function = call(lambda other: None, lambda row: BODY)",
    "in_dict": "function = {\n    'add': lambda row: BODY,\n}['add']",
}


def filled(template, name, statements):
    """Replace the line that has only a name with statements of the same indentation."""
    lines = template.splitlines()
    return "\n".join(
        indent(statements, line[: -len(name)]) if line.strip() == name else line for line in lines
    )


def prepare(cluster, tmp_path, source, class_name="Row"):
    """Run a generated module. Return a table with one row, that row, and the module's function."""
    path = tmp_path / "generated.py"
    path.write_text(HEADER + source)
    module = runpy.run_path(path)
    cls = module.get(class_name, dict)
    table = cluster.declare_topic("rows", key=int, value=cls, table=True, partitions=2)
    row = cls(items=[1])
    table.write(row, key=KEY)
    return table, row, module["function"]


@cells(result=RESULTS, ending=ENDINGS, definition=DEFINITIONS, where=in_a_directory, sample=40)
def test_forgotten_return_keeps_the_row(cluster, tmp_path, result, ending, definition):
    class_name, statements = result
    source = filled(definition, "BODY", filled(ending.replace("FOUND", "False"), "RESULT", statements))
    table, row, function = prepare(cluster, tmp_path, source, class_name)
    with pytest.raises(ConfigError, match="return the row"):
        table.update(KEY, function)
    assert table.get(KEY) == row


@cells(deletion=DELETIONS, ending=ENDINGS, definition=DEFINITIONS, where=in_a_directory, sample=24)
def test_result_that_may_be_none_deletes_the_row(cluster, tmp_path, deletion, ending, definition):
    source = filled(definition, "BODY", filled(ending.replace("FOUND", "True"), "RESULT", deletion))
    table, _, function = prepare(cluster, tmp_path, source)
    assert table.update(KEY, function) is None
    assert KEY not in table


@cells(layout=LAMBDAS, deletes={"appends": False, "deletes": True}, where=in_a_directory, sample=14)
def test_layout_of_a_lambda_makes_no_difference(cluster, tmp_path, layout, deletes):
    body = "helper(row.items.pop())" if deletes else "row.items.append(2)"
    table, row, function = prepare(cluster, tmp_path, layout.replace("BODY", body))
    if deletes:
        table.update(KEY, function)
    else:
        with pytest.raises(ConfigError, match="return the row"):
            table.update(KEY, function)
    assert table.get(KEY) == (None if deletes else row)
