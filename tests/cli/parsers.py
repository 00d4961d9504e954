"""Find the parsers of all commands."""

from argparse import _SubParsersAction
from collections.abc import Iterator

from streamlog.cli.arguments import (
    Parser,
)


def leaves(parser: Parser, words: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Parser]]:
    """Yield the words and the parser of every runnable command."""
    families = [action for action in parser._actions if isinstance(action, _SubParsersAction)]
    if not families:
        yield words, parser
    for name, child in [pair for family in families for pair in family.choices.items()]:
        yield from leaves(child, (*words, name))
