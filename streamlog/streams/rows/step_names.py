"""Name steps for reports, with the file and line of each lambda.

These names change whenever a program is edited, so signatures and store names never use them.
"""

import os
import re
from types import FunctionType
from typing import Final

from streamlog.streams.rows.topology import Node, RepartitionNode

_UNNAMED: Final = re.compile(r"""'[^']*'|"[^"]*"|(<lambda>|(?<![\w.])function(?![\w=]))""")
"""Matches strings, which are kept, and captures the placeholder of a lambda in `Node.detail`."""


def step_name(node: Node) -> str:
    """Return a name such as `map(parse)` or `map(lambda at app.py:12)`."""
    if isinstance(node, RepartitionNode):
        return f"repartition({node.name!r})"
    names = filter(None, map(lambda_name, node.functions))
    return _UNNAMED.sub(lambda match: next(names, match[0]) if match[1] else match[0], repr(node))


def lambda_name(function: object) -> str | None:
    """Return a name with the file and line of a lambda, or None for anything else."""
    for _ in range(2):  # a column function can hold the wrapper for `with_key`
        function = getattr(function, "given", function)
    if not isinstance(function, FunctionType) or function.__code__.co_name != "<lambda>":
        return None
    return f"lambda at {os.path.basename(function.__code__.co_filename)}:{function.__code__.co_firstlineno}"
