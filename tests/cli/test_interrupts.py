"""Signals as requests for a graceful stop."""

import signal
import subprocess
import sys

import pytest

import streamlog
from streamlog.cli.failures import Terminated
from streamlog.cli.interrupts import Interrupts, command_signals
from tests.cli.conftest import ENVIRONMENT


@pytest.mark.parametrize(
    ("number", "code", "second"), [(signal.SIGINT, 130, KeyboardInterrupt), (signal.SIGTERM, 143, Terminated)]
)
def test_first_signal_requests_a_stop_second_raises_and_third_is_fatal(
    number: int, code: int, second: type[BaseException]
) -> None:
    before = [signal.getsignal(n) for n in (signal.SIGINT, signal.SIGTERM)]
    with command_signals():
        with Interrupts() as interrupts:
            assert (interrupts.requested, interrupts.exit_code) == (None, 0)
            signal.raise_signal(number)
            assert (interrupts.requested, interrupts.exit_code) == (number, code)
            with pytest.raises(second):
                signal.raise_signal(number)
        assert signal.getsignal(number) is signal.SIG_DFL  # also while the cluster is closed
    assert [signal.getsignal(n) for n in (signal.SIGINT, signal.SIGTERM)] == before


class Finalized:
    def __init__(self, finalize) -> None:
        self.finalize = finalize

    def __del__(self) -> None:
        self.finalize()


@pytest.mark.parametrize(
    ("number", "error"), [(signal.SIGINT, KeyboardInterrupt), (signal.SIGTERM, Terminated)]
)
def test_signal_inside_a_finalizer_stops_the_command(number: int, error: type[BaseException]) -> None:
    def work() -> None:
        pytest.fail("the signal was lost")

    with pytest.raises(error), command_signals():
        finalized = [Finalized(list), Finalized(lambda: signal.raise_signal(number)), Finalized(list)]
        finalized.clear()  # The finalizer that runs next discards the exception again.
        work()
    assert sys.getprofile() is None


def test_other_errors_of_finalizers_are_still_reported(monkeypatch) -> None:
    reported = []
    monkeypatch.setattr(sys, "unraisablehook", lambda unraisable: reported.append(unraisable.exc_type))
    before = sys.unraisablehook
    with command_signals():
        Finalized(lambda: 1 / 0)
    assert (reported, sys.unraisablehook) == ([ZeroDivisionError], before)


def test_interrupts_can_be_used_outside_the_main_thread() -> None:
    import threading

    seen: list[object] = []

    def run() -> None:
        with Interrupts() as interrupts:
            seen.append(interrupts.requested)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    assert seen == [None]


def test_ignored_signals_stay_ignored() -> None:
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        with Interrupts() as interrupts:
            signal.raise_signal(signal.SIGINT)
            assert interrupts.requested is None
        assert signal.getsignal(signal.SIGINT) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGINT, before)


SIGNAL_IN_ANOTHER_THREAD = """
import os, signal, sys, threading, time, traceback
from streamlog.cli import main

def waits_in_command():
    frame = sys._current_frames()[threading.main_thread().ident]
    files = (os.path.basename(entry.filename) for entry in reversed(traceback.extract_stack(frame)))
    caller = next((file for file in files if file not in ("__init__.py", "interrupts.py")), "")
    return frame.f_code.co_name == "wait" and caller.startswith(sys.argv[1])

def send():
    while not waits_in_command():
        time.sleep(0.01)
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

threading.Thread(target=send, daemon=True).start()
sys.exit(main(sys.argv[1:]))
"""


@pytest.mark.posix("signals to a thread")
@pytest.mark.parametrize(
    "command", ["serve --port 0", "ui --port 0", "streams run app.py", "streams run app.py --workers 2"]
)
def test_signal_that_does_not_interrupt_the_wait_stops_the_command(tmp_path, command) -> None:
    """This is also the state after a signal that arrives just before the main thread blocks."""
    with streamlog.open(tmp_path / "streamlog-data") as cluster:
        cluster.create_topic("orders", partitions=2)
    program = "import streamlog\napp = streamlog.Streams('streamlog-data', 'shop')\napp.stream('orders').to('copy')\n"
    (tmp_path / "app.py").write_text(program)
    arguments = [sys.executable, "-c", SIGNAL_IN_ANOTHER_THREAD, *command.split()]
    done = subprocess.run(arguments, cwd=tmp_path, env=ENVIRONMENT, capture_output=True, timeout=60)
    assert done.returncode == 0, done.stderr
