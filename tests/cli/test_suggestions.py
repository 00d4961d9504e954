"""Suggestions for users of other tools name real commands and options, and shadow none."""

import shlex

import pytest

from streamlog.cli.arguments import build_parser
from streamlog.cli.suggestions import COMMANDS, OPTIONS, option_hint
from tests.cli.parsers import leaves

PARSERS = {" ".join(words): parser for words, parser in leaves(build_parser())}


@pytest.mark.parametrize(("word", "suggestion"), COMMANDS.items())
def test_suggested_commands_exist(word: str, suggestion: str) -> None:
    parser = build_parser()
    assert word not in parser.subcommands
    first, *rest = shlex.split(suggestion)
    if first.startswith("--"):
        assert first in parser._option_string_actions
        return
    assert first in parser.subcommands
    names = [word for word in rest if not word.startswith("--")]
    command = PARSERS.get(" ".join([first, *names]))
    assert command is not None or not rest
    assert all(word in command._option_string_actions for word in rest if word.startswith("--"))


@pytest.mark.parametrize(
    ("command", "option"), [(name, option) for name, own in OPTIONS.items() for option in own]
)
def test_suggested_options_exist(command: str, option: str) -> None:
    known = PARSERS[command]._option_string_actions
    assert option not in known
    suggestion = OPTIONS[command][option]
    assert not suggestion.startswith("-") or all(
        word in known for word in suggestion.split() if word.startswith("--")
    )
    assert suggestion in (option_hint(command, option) or "")


def test_unknown_option_has_no_suggestion() -> None:
    assert option_hint("consume", "--colour") is None
