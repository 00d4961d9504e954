"""The argument parser: the list of commands, their shared options, and usage errors with suggestions.

The shared options may appear before or after the command name.
"""

import argparse
import os
import re
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from itertools import takewhile
from typing import Any, Final, NoReturn

from streamlog.cli.failures import UsageError
from streamlog.errors.wording import closest, did_you_mean
lazy from streamlog._native import speedups
lazy from streamlog.cli.suggestions import COMMANDS as COMMAND_ALIASES
lazy from streamlog.cli.suggestions import option_hint
lazy from streamlog.cli.terminal import Terminal
lazy from streamlog.version import VERSION

DIRECTORY_DEFAULT: Final = "./streamlog-data"
SYNC_MODES: Final = ("full", "normal", "off")

# The commands, as `--help` groups and orders them, each with the module that defines its `add_parser`.
TIERS: Final = {
    "core commands": {
        "demo": "demo.log_demo",
        "demo cluster": "demo.cluster_demo",
        "demo ui": "demo.ui_demo",
        "topics": "commands.topics",
        "produce": "commands.produce",
        "consume": "commands.consume",
        "groups": "commands.groups",
        "queues": "commands.queues",
        "exec": "commands.execute",
        "perf": "commands.perf",
    },
    "extension commands": {
        "sql": "commands.sql",
        "streams": "commands.streams",
        "schemas": "commands.schemas",
        "connect": "commands.connect",
        "serve": "commands.serve",
    },
    "operations commands": {
        "ui": "commands.ui",
        "backup": "commands.backup",
        "restore": "commands.maintenance",
        "verify": "commands.verify",
        "repair": "commands.maintenance",
        "vacuum": "commands.maintenance",
        "dump": "commands.dump",
        "mirror": "commands.mirror",
        "brokers": "commands.brokers",
        "transactions": "commands.transactions",
        "quotas": "commands.quotas",
    },
}
COMMANDS: Final = {name: module for tier in TIERS.values() for name, module in tier.items()}

CONNECT: Final = (
    "run",
    "status",
    "offsets",
    "pause",
    "resume",
    "restart",
    "stop",
    "reset",
    "delete",
    "resend",
)
"""The subcommands of `connect`. Only `streamlog connect --help` lists them, not `streamlog --help`."""

EPILOG: Final = """\
Getting started:
  streamlog demo                                     run a short demo
  streamlog demo cluster                             run a broker failover demo
  streamlog demo ui                                  explore a live shop in the web console
  streamlog topics create logs --partitions 4        create a topic in ./streamlog-data
  streamlog produce logs app.log                     write each line of a file as a record
  streamlog consume logs --group billing             read from the group's committed offsets
  streamlog sql "SELECT COUNT(*) FROM logs"          query a topic with SQL

Exit codes: 0 success, 1 failure, 2 usage error, 3 directory or connector locked by another
process, 4 corruption found, 130 Ctrl-C, 141 broken pipe, 143 terminated.
"""

_INVALID_COMMAND: Final = re.compile(
    r"argument (?:COMMAND|SUBCOMMAND|command|subcommand): invalid choice: '([^']*)'.*? \(choose from (.*)\)"
)

PATHS: Final = ("DIR", "FILE", "COPY", "SOURCE", "TARGET")
"""The metavars of path arguments, in which a leading `~` expands to the user's home directory."""
NAMES: Final = ("TOPIC", "GROUP", "QUEUE", "JOB", "SUBJECT", "VERSION", "STORE", "NAME", "ID")
"""The metavars of names. Like a path, a name cannot be empty: an unset shell variable must not select everything."""

Commands = Any  # the private type that argparse's `add_subparsers()` returns
type Run = Callable[[argparse.Namespace, "Terminal"], int]


class Parser(argparse.ArgumentParser):
    """An argument parser that raises `UsageError`, with a suggested fix, instead of exiting."""

    def __init__(self, *args: Any, **options: Any) -> None:
        options.setdefault("formatter_class", argparse.RawDescriptionHelpFormatter)
        options.setdefault("allow_abbrev", False)
        super().__init__(*args, **options)
        self.summary = ""
        """The command's line in `streamlog --help`."""
        self._given: Sequence[str] = ()
        self._intermixed = False

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Parse the arguments and reject unknown ones.

        A subcommand's parser reports them itself, because only it can suggest the intended option. Options
        may appear between positionals (`produce TOPIC --create FILE`), which requires intermixed parsing.
        """
        if self._intermixed:
            return super().parse_known_args(args, namespace)
        for action in self._actions:
            if action.metavar in PATHS and action.type is None:
                action.type = _path
            elif action.metavar in NAMES and action.type is None:
                action.type = _name
        self._given = args or ()
        if any(action.nargs in ("*", "+") for action in self._get_positional_actions()):
            self._intermixed = True
            try:
                namespace, unknown = self.parse_known_intermixed_args(args, namespace)
            finally:
                self._intermixed = False
        else:
            namespace, unknown = super().parse_known_args(args, namespace)
        if unknown:
            self.error(self._unknown_message(unknown))
        return namespace, unknown

    def _unknown_message(self, unknown: Sequence[str]) -> str:
        option = next((word.partition("=")[0] for word in unknown if word.startswith("-")), None)
        if option is None:
            text = f"unexpected argument {' '.join(unknown)!r}"
            is_path = "--dir" in self._option_string_actions and any("/" in word for word in unknown)
            return f"{text}; use --dir to specify a directory" if is_path else text
        if not option.startswith("--"):
            option = option[:2]  # the value may be attached, as in -c10
        return f"unknown option {option!r}{self._option_hint(option)}"

    def _option_hint(self, option: str) -> str:
        if option[2:] in self.subcommands:  # Kafka's tools use options here, as in kafka-topics.sh --list
            return f"; did you mean `{self.prog} {option[2:]}`?"
        hint = option_hint(self.prog.partition(" ")[2], option)
        if hint is not None:
            return f"; {hint}"
        return did_you_mean(option, [name for name in self._option_string_actions if name.startswith("--")])

    @property
    def subcommands(self) -> Sequence[str]:
        """The names of this parser's subcommands."""
        families = [action for action in self._actions if isinstance(action, argparse._SubParsersAction)]
        return [name for family in families for name in family.choices]

    def error(self, message: str) -> NoReturn:
        text = _with_suggestion(message)
        invalid = _INVALID_COMMAND.search(message)
        if invalid or "required" in message:  # the missing argument may just be misspelled
            given = [word for word in takewhile(lambda word: not invalid or word != invalid[1], self._given)
                     if word.startswith("--") and word != "--"]  # fmt: skip
            unknown = [word for word in given if word.partition("=")[0] not in self._option_string_actions]
            text = self._unknown_message(unknown) if unknown else text
        raise UsageError(f"{text}{'' if text.endswith('?') else '.'} See `{self.prog} --help` for usage")


def _name(text: str) -> str:
    if not text:
        raise argparse.ArgumentTypeError("cannot be empty")
    return text


def _path(text: str) -> str:
    return os.path.expanduser(_name(text))  # shells do not expand the ~ in --dir=~/logs


class VersionAction(argparse.Action):
    """An action that prints the version and whether the C extension is in use."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        print(f"streamlog {VERSION} ({'pure Python' if speedups is None else 'compiled'})")
        parser.exit()


def build_parser(words: Sequence[str] = ()) -> Parser:
    """Build the parser for all commands, or only for the one that `words` runs, which saves imports."""
    parser = Parser(
        prog="streamlog",
        usage="%(prog)s [options] COMMAND ...",
        description="An embedded Kafka: durable, ordered event logs in a local directory, with no server.",
        epilog=EPILOG,
    )
    parser.add_argument("--version", action=VersionAction, nargs=0, help="show the version and exit")
    _add_shared(parser, first=True)
    # argparse would list all commands under one heading, so `_list_by_tier` replaces its list.
    commands = parser.add_subparsers(
        prog=parser.prog, metavar="COMMAND", dest="command", help=argparse.SUPPRESS, parser_class=Parser
    )
    for module in _modules_for(words):
        import_module(f"streamlog.cli.{module}").add_parser(commands)
    _list_by_tier(parser, commands.choices)
    return parser


def _list_by_tier(parser: Parser, commands: Mapping[str, Parser]) -> None:
    """Add a section of help for each tier, with a line for each of its commands."""
    width = max(map(len, COMMANDS))
    for title, names in TIERS.items():
        lines = [f"{name:{width}}  {commands[name].summary}" for name in names if name in commands]
        parser.add_argument_group(title, "\n".join(lines))


def _modules_for(words: Sequence[str]) -> list[str]:
    """Return the module of the command in `words`, or all modules if help or an error may list them."""
    at = _next_word(words, 0)
    name = words[at] if at < len(words) else ""
    module = COMMANDS.get("connect" if name.startswith("connect ") else name)
    if module is None or any(
        word.startswith("-") and word.partition("=")[0] not in _SHARED for word in words[:at]
    ):
        return list(dict.fromkeys(COMMANDS.values()))
    return [module]


def with_joined_names(words: Sequence[str]) -> list[str]:
    """Join a two-word command name into one argument, so `demo cluster` is not parsed as `demo FILE`.

    Shared options may appear between the two words.
    """
    first = _next_word(words, 0)
    second = _next_word(words, first + 1)
    if any(
        word.partition("=")[0] not in _SHARED for word in words[first + 1 : second] if word.startswith("-")
    ):
        return [*words]
    name = " ".join([*words[first : first + 1], *words[second : second + 1]])
    if name not in COMMANDS and name not in (f"connect {word}" for word in CONNECT):
        return [*words]
    third = _next_word(words, second + 1)
    is_option_value = words[third - 1] in ("--url", "--kafka-config")
    operand = "" if is_option_value else "".join(words[third : third + 1])
    if name in ("connect reset", "connect delete") and set(operand) & set("/:\\"):
        return [*words]  # no connector has such a name, so this copies from a topic named like the command
    return [*words[:first], name, *words[first + 1 : second], *words[second + 1 :]]


_SHARED_WITH_VALUE: Final = ("--dir", "-d", "--ignore-warnings")
_SHARED: Final = (*_SHARED_WITH_VALUE, "--json", "--quiet", "-q", "--debug")


def _next_word(words: Sequence[str], start: int) -> int:
    """Return the index of the next word that is neither an option nor the value of a shared one."""
    for at in range(start, len(words)):
        if not words[at].startswith("-") and (at == 0 or words[at - 1] not in _SHARED_WITH_VALUE):
            return at
    return len(words)


def add_command(
    commands: Commands,
    name: str,
    run: Run | None,
    help: str,
    description: str = "",
    **options: Any,
) -> Parser:
    """Add a command or subcommand with the shared options.

    `run` is None for a command that only has subcommands.
    """
    text = f"{help[0].upper()}{help[1:]}." + (f"\n\n{description}" if description else "")
    parser: Parser = commands.add_parser(name, help=help, description=text, **options)
    parser.summary = help
    if run is not None:
        parser.set_defaults(run=run)
        _add_shared(parser, first=False)
    return parser


def add_family(commands: Commands, name: str, help: str) -> Commands:
    """Add a command that only has subcommands."""
    parser = add_command(commands, name, None, help)
    subcommands = parser.add_subparsers(
        metavar="SUBCOMMAND", dest="subcommand", title="subcommands", parser_class=Parser
    )
    parser.set_defaults(family=parser)
    return subcommands


def _add_shared(parser: Parser, *, first: bool) -> None:
    def default(value: object) -> object:
        # A subcommand's default must not overwrite a value given before the command name.
        return value if first else argparse.SUPPRESS

    shared = parser.add_argument_group("shared options")
    shared.add_argument(
        "--dir",
        "-d",
        metavar="DIR",
        action=StoreGiven,
        default=default(DIRECTORY_DEFAULT),
        help=f"the data directory (default {DIRECTORY_DEFAULT}), or kafka://HOST:PORT for commands that have "
        "--kafka-config",
    )
    shared.add_argument(
        "--json",
        action="store_true",
        default=default(False),
        help="print machine-readable JSON",
    )
    shared.add_argument(
        "--quiet",
        "-q",
        action="store_true",
        default=default(False),
        help="hide progress and notes on stderr, but not named warnings",
    )
    shared.add_argument(
        "--debug", action="store_true", default=default(False), help="show tracebacks for errors"
    )
    shared.add_argument(
        "--ignore-warnings",
        metavar="NAMES",
        action="extend",
        type=lambda names: names.replace(",", " ").split(),
        dest="ignored_before_command" if first else "ignored_after_command",
        default=[],
        help="do not print the warnings with these names, which are separated by commas",
    )


def add_kafka_config(parser: argparse.ArgumentParser) -> None:
    """Add `--kafka-config`. A command that has this option accepts `--dir kafka://host:port`."""
    parser.add_argument(
        "--kafka-config",
        metavar="FILE",
        default=argparse.SUPPRESS,  # a subcommand's default must not overwrite the value of its command
        help="with --dir kafka://HOST:PORT: a file of connection options, one per line, such as "
        "security.protocol=SASL_SSL",
    )
    parser.set_defaults(accepts_url=True)


def add_partition(parser: Parser) -> None:
    """Add `--partition`, which restricts a command to some partitions."""
    parser.add_argument(
        "--partition",
        type=whole(0),
        action="append",
        metavar="N",
        help="use only this partition (may be repeated)",
    )


def add_config(parser: Parser, help: str, dest: str = "config") -> None:
    """Add the repeatable `--config NAME=VALUE` option."""
    parser.add_argument(
        "--config",
        "-c",
        dest=dest,
        type=key_value,
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help=help,
    )


class StoreGiven(argparse.Action):
    """Stores an option, and also sets `given_NAME`, because only an explicit value must match what exists."""

    def __call__(self, parser: object, namespace: argparse.Namespace, value: Any, *_: object) -> None:
        setattr(namespace, self.dest, value)
        setattr(namespace, f"given_{self.dest}", value)


def add_sync(parser: Parser) -> None:
    """Add `--sync`, which sets the durability of a command's writes."""
    parser.add_argument(
        "--sync",
        action=StoreGiven,
        choices=SYNC_MODES,
        default="full",
        help="durability: full (default) survives a power loss; normal may lose the last commits in a power "
        "loss; off survives only a process crash. In a directory that is in use, the default is the mode in effect",
    )


def add_replication(parser: Parser, default: str = "1") -> None:
    """Add `--replication-factor` and `--brokers`, for commands that may create a topic or a directory."""
    parser.add_argument(
        "--replication-factor",
        type=whole(1),
        metavar="N",
        help=f"replication factor of a new topic (default {default}); at most the number of brokers",
    )
    parser.add_argument(
        "--brokers",
        type=whole(1),
        metavar="N",
        help="number of brokers in a new directory (default 1); must match if the directory exists",
    )


def key_value(text: str) -> tuple[str, str]:
    """Parse `name=value` for `--config`, stripping whitespace."""
    name, separator, value = text.partition("=")
    if not name or not separator:
        raise argparse.ArgumentTypeError(
            f"invalid value {text!r}: expected NAME=VALUE, such as retention.ms=3600000"
        )
    return name.strip(), value.strip()


def header(text: str) -> tuple[str, str]:
    """Parse `name=value` for `--header`, preserving whitespace."""
    name, separator, value = text.partition("=")
    if not name or not separator:
        raise argparse.ArgumentTypeError(f"invalid value {text!r}: expected NAME=VALUE, such as source=web")
    return name, value


def whole(minimum: int) -> Callable[[str], int]:
    """Return a parser for integers of at least `minimum`. `_` and `,` may separate thousands."""

    def parse(text: str) -> int:
        try:
            number = int(text.replace(",", "_"))
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not an integer") from None
        if number < minimum:
            raise argparse.ArgumentTypeError(f"must be at least {minimum}, not {number}")
        return number

    return parse


def seconds(text: str) -> float:
    """Parse a duration in seconds."""
    try:
        number = float(text)
    except ValueError:
        number = -1
    if not 0 <= number < 1e9:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds")
    return number


def _with_suggestion(message: str) -> str:
    found = _INVALID_COMMAND.search(message)
    if found is None:
        return message
    names = [name.strip(" '") for name in found[2].split(",")]
    hint = COMMAND_ALIASES.get(found[1]) if "demo" in names else None
    if hint is not None:
        return f"unknown command {found[1]!r}; did you mean `streamlog {hint}`?"
    near = closest(found[1], names)
    return f"unknown command {found[1]!r}; " + (
        f"did you mean {near!r}?" if near else f"valid commands: {', '.join(names)}"
    )
