"""Running the command line: entry points, signals and exit codes."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from streamlog.cli import arguments, main
from streamlog.version import VERSION
from tests.cli.conftest import ENVIRONMENT


def test_help_and_version(cli: Any) -> None:
    assert re.fullmatch(
        rf"streamlog {VERSION} \((compiled|pure Python)\)\n", cli("--version", bare=True).text
    )
    helped = cli("--help", bare=True)
    assert helped.code == 0
    for word in (*arguments.COMMANDS, "streamlog demo", "Exit codes"):
        assert word in helped.text


def test_no_command_shows_help_on_stderr(cli: Any) -> None:
    done = cli(bare=True)
    assert (done.code, done.out) == (2, b"") and "usage: streamlog" in done.err
    done = cli("topics", bare=True)
    assert (done.code, done.out) == (2, b"") and "usage: streamlog topics" in done.err


@pytest.mark.parametrize(
    ("raised", "code", "message"),
    [
        (KeyboardInterrupt(), 130, "streamlog: interrupted\n"),
        (BrokenPipeError(), 141, ""),
        (RuntimeError("oops"), 1, "streamlog: unexpected RuntimeError: oops."),
        (OSError(28, "No space left on device"), 1, "streamlog: No space left on device\n"),
    ],
)
def test_exceptions_map_to_exit_codes_and_messages(
    cli: Any, monkeypatch: pytest.MonkeyPatch, raised: BaseException, code: int, message: str
) -> None:
    from streamlog.cli.commands import verify

    def run(*_: object) -> int:
        raise raised

    monkeypatch.setattr(verify, "run", run)
    done = cli("verify")
    assert done.code == code
    assert done.err.startswith(message) and "Traceback" not in done.err
    assert ("Traceback" in cli("verify", "--debug").err) == (code == 1)


@pytest.mark.posix("SIGTERM")
def test_sigterm_is_like_ctrl_c(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    from streamlog.cli.commands import verify

    closed = []

    def run(*_: object) -> int:
        try:
            os.kill(os.getpid(), signal.SIGTERM)
            signal.sigtimedwait([], 5)
        finally:
            closed.append(True)
        return 0

    monkeypatch.setattr(verify, "run", run)
    before = signal.getsignal(signal.SIGTERM)
    done = cli("verify")
    assert (done.code, done.err, closed) == (143, "streamlog: terminated\n", [True])
    assert signal.getsignal(signal.SIGTERM) == before


def test_main_works_in_a_thread(store: str) -> None:
    import threading

    codes: list[int] = []
    thread = threading.Thread(
        target=lambda: codes.append(main(["topics", "create", "a", "--quiet", "--dir", store]))
    )
    thread.start()
    thread.join()
    assert codes == [0]


@pytest.mark.integration
def test_as_a_module_and_as_a_program(run_process: Any) -> None:
    assert run_process("--version").text.startswith(f"streamlog {VERSION} (")
    code = (
        "import sys; from streamlog.cli import main; sys.exit(main(['topics', 'list', '--dir', '/nowhere']))"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert (ran.returncode, ran.stdout) == (1, "") and ran.stderr.startswith(
        "streamlog: directory /nowhere does not exist"
    )


@pytest.mark.integration
def test_small_output_to_a_closed_pipe_exits_with_141(
    process: Callable[..., subprocess.Popen[bytes]], cli: Any
) -> None:
    """A broken pipe is detected even in the final flush."""
    cli("topics", "create", "a")
    reader, writer = os.pipe()
    os.close(reader)
    started = process("topics", "list", stdout=writer)
    os.close(writer)
    assert started.stderr is not None
    assert started.stderr.read() == b""
    assert started.wait(60) == 141
    started.stderr.close()


@pytest.mark.parametrize(("words", "is_frozen"), [("--version", True), ("streams describe app.py", False)])
def test_process_skips_its_last_collection_unless_it_has_loaded_a_program(tmp_path, words, is_frozen) -> None:
    (tmp_path / "app.py").write_text("import streamlog\napp = streamlog.Streams(':memory:', 'app')")
    program = "import gc, streamlog.cli; streamlog.cli.run_as_process(); print(gc.get_freeze_count() > 1000)"
    command = [sys.executable, "-c", program, *words.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.split()[-1] == str(is_frozen)


def test_library_import_does_not_load_cli_modules() -> None:
    code = (
        "import streamlog, sys; print(sorted({'argparse', 'rich', 'streamlog.cli', 'json'} & "
        "set(sys.modules)))"
    )
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stdout == "[]\n"


@pytest.mark.integration
@pytest.mark.posix("a shell that closes descriptors")
def test_closed_standard_streams_are_tolerated(store: str) -> None:
    for command in (
        "printf 'one\\n' | {} produce logs --create >&-",
        "{} produce logs <&-",
        "{} topics list >&-",
        "{} consume logs --group g --output-dir {store}-files >&- 2>&-",
    ):
        program = f"{sys.executable} -m streamlog"
        ran = subprocess.run(
            ["sh", "-c", f"{command.format(program, store=store)} --dir {store}"],
            env=ENVIRONMENT,
            capture_output=True,
            text=True,
        )
        assert ran.returncode == 0, (command, ran)
        assert "bug" not in ran.stderr and "Traceback" not in ran.stderr, (command, ran)
