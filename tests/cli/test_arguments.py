"""The argument parser."""

import re
from argparse import ArgumentTypeError

import pytest

from streamlog.cli.arguments import (
    COMMANDS,
    DIRECTORY_DEFAULT,
    build_parser,
    key_value,
    seconds,
    whole,
)
from streamlog.cli.failures import UsageError
from streamlog.errors.wording import closest
from tests.cli.parsers import leaves


def test_global_options_are_accepted_before_or_after_the_command() -> None:
    parser = build_parser()
    for given in (["--dir", "x", "--json", "topics", "list"], ["topics", "list", "--json", "-d", "x"]):
        parsed = parser.parse_args(given)
        assert (parsed.dir, parsed.json, parsed.debug, parsed.quiet) == ("x", True, False, False)
    assert parser.parse_args(["verify"]).dir is DIRECTORY_DEFAULT


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (["topic", "list"], ["unknown command 'topic'", "did you mean 'topics'?", "streamlog --help"]),
        (["topics", "lst"], ["unknown command 'lst'", "did you mean 'list'?", "streamlog topics --help"]),
        (["version"], ["unknown command 'version'", "did you mean `streamlog --version`?"]),
        (["topics", "--list"], ["unknown option '--list'", "did you mean `streamlog topics list`?"]),
        (["topics", "--create", "--topic", "t"], ["did you mean `streamlog topics create`?"]),
        (["consume", "--topic", "t"], ["unknown option '--topic'; give the topic as a positional argument"]),
        (["consume", "t", "-c10"], ["unknown option '-c'; did you mean '--max'?"]),
        (["zzz"], ["unknown command 'zzz'", "valid commands: demo, demo cluster, demo ui"]),
        (["topics", "create"], ["TOPIC", "streamlog topics create --help"]),
        (["produce", "t", "--compresion", "zstd"], ["--compresion", "did you mean '--compression'?"]),
        (["produce", "t", "--part", "1"], ["--part", "streamlog produce --help"]),
        (["topics", "create", "t", "--partitons", "3"], ["'--partitons'", "did you mean '--partitions'?"]),
        (["topics", "create", "t", "--partitons=3"], ["'--partitons'; did", "did you mean '--partitions'?"]),
        (["topics", "--jsn", "list"], ["'--jsn'", "streamlog topics --help"]),
        (["--qiet", "verify"], ["'--qiet'", "did you mean '--quiet'?"]),
        (["topics", "list", "--zzz"], ["unknown option '--zzz'. See `streamlog topics list --help`"]),
        (["verify", "more", "--quiet"], ["unexpected argument 'more'"]),
        (["verify", "data/"], ["unexpected argument 'data/'; use --dir to specify a directory"]),
    ],
)
def test_usage_errors_include_hints(given: list[str], words: list[str]) -> None:
    with pytest.raises(UsageError) as caught:
        build_parser().parse_args(given)
    assert caught.value.exit_code == 2
    for word in words:
        assert word in str(caught.value)


@pytest.mark.parametrize(
    ("given", "name"),
    [
        (["--dir=~/x", "verify"], "dir"),
        (["verify", "--dir=~/x"], "dir"),
        (["produce", "t", "~/x", "--create"], "files"),
        (["consume", "t", "--output-dir=~/x"], "output_dir"),
        (["demo", "~/x"], "files"),
        (["backup", "~/x"], "copy"),
        (["mirror", "~/x", "kafka://host:9092"], "source"),
        (["mirror", "y", "~/x"], "target"),
        (["mirror", "y", "z", "--target-config=~/x"], "target_config"),
        (["serve", "~/x"], "directory"),
        *((["serve", f"--{name}=~/x"], name.replace("-", "_")) for name in ("users", "key", "client-ca")),
    ],
)
def test_tilde_is_expanded_in_every_path_argument(
    monkeypatch: pytest.MonkeyPatch, given: list[str], name: str
) -> None:
    monkeypatch.setenv("HOME", "/home/ada")
    monkeypatch.setenv("USERPROFILE", "/home/ada")
    found = getattr(build_parser().parse_args(given), name)
    assert found == (["/home/ada/x"] if name == "files" else "/home/ada/x")


def test_tilde_is_not_expanded_in_other_arguments() -> None:
    parsed = build_parser().parse_args(["produce", "t", "--key=~", "--null=~", "--separator=~"])
    assert (parsed.key, parsed.null, parsed.separator) == ("~", "~", "~")


def test_misspelled_option_of_any_command_gets_a_suggestion() -> None:
    count, whole = 0, build_parser()
    for words, parser in leaves(whole):
        positionals = [
            next(iter(action.choices or ["x"]))
            for action in parser._actions
            if not action.option_strings and action.nargs not in ("*", "...")
        ]
        for option in [name for name in parser._option_string_actions if len(name) > 6 and name[:2] == "--"]:
            wrong = option[:-2] + option[-1]
            with pytest.raises(UsageError, match="did you mean '--") as caught:
                whole.parse_args([*words, *positionals, wrong])
            assert f"unknown option {wrong!r}" in str(caught.value)
            count += 1
    assert count > 50


def test_every_command_has_help(capsys: pytest.CaptureFixture[str]) -> None:
    for command in COMMANDS:
        with pytest.raises(SystemExit) as ended:
            build_parser().parse_args([command, "--help"])
        assert ended.value.code == 0
        assert capsys.readouterr().out.startswith(f"usage: streamlog {command} ")


def test_argument_value_parsers() -> None:
    assert key_value("a.b = c=d") == ("a.b", "c=d")
    assert whole(1)("1_000") == whole(1)("1,000") == 1000
    assert seconds("0.5") == 0.5
    for parse, text in (
        (key_value, "a"),
        (key_value, "=a"),
        (whole(1), "0"),
        (whole(1), "1.5"),
        (seconds, "-1"),
        (seconds, "nan"),
        (seconds, "x"),
    ):
        with pytest.raises(ArgumentTypeError):
            parse(text)
    assert closest("ordres", ["orders", "bills"]) == "orders" and closest("zz", ["orders"]) is None


def test_help_lists_each_command_once_under_its_tier() -> None:
    sections = re.findall(r"^(\w+) commands:\n((?: .*\n)+)", build_parser().format_help(), re.MULTILINE)
    listed = {tier: re.findall(r"^  (\w+(?: \w+)?)  ", lines, re.MULTILINE) for tier, lines in sections}
    assert [name for names in listed.values() for name in names] == list(COMMANDS)
    assert "produce" in listed["core"] and "sql" in listed["extension"] and "backup" in listed["operations"]
