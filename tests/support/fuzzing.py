"""The mutation fuzzer that the tests of requests, batches and schemas share. Its limits need Linux."""

import faulthandler
import os
import random
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
lazy import resource

INPUT_SECONDS_MAX = 10
FAILED_INPUT = Path("failed-input")


def mutated(data: bytes, generator: random.Random, pieces: Sequence[bytes], start: int = 0) -> bytes:
    """Return `data` with up to four insertions, replacements or deletions at or after `start`.

    The new bytes are one of `pieces`, a random byte or a part of `data`, and are sometimes repeated many times.
    """
    edited = bytearray(data)
    for _ in range(generator.choice([1, 1, 2, 4])):
        at = generator.randrange(start, len(edited) + 1)
        piece = generator.choice(
            [generator.choice(pieces), generator.randbytes(1), edited[at : at + 12], b""]
        )
        edited[at : at + generator.choice([0, 1, 1, 4])] = piece * generator.choice([1, 1, 1, 1, 300, 5000])
    return bytes(edited)


def mutations(samples: Sequence[bytes], pieces: Sequence[bytes], seed: int, count: int) -> Iterator[bytes]:
    """Yield `count` corrupt copies of `samples`."""
    generator = random.Random(seed)
    for _ in range(count):
        data = generator.choice(samples)
        at = generator.randrange(len(data))
        match generator.choice(["edit", "edit", "overwrite", "overwrite", "flip", "truncate"]):
            case "edit":
                yield mutated(data, generator, pieces)
            case "overwrite":  # The fields after the piece keep their positions, so the parser gets further.
                piece = generator.choice(pieces)
                yield data[:at] + piece + data[at + len(piece) :]
            case "flip":
                yield data[:at] + bytes([data[at] ^ 1 << generator.randrange(8)]) + data[at + 1 :]
            case "truncate":
                yield data[:at]


@contextmanager
def memory_limit(allocated_bytes_max: int, resident_kb_max: int) -> Iterator[None]:
    """Limit the memory that this process may allocate from now on, and check its peak use after the block."""
    resource.setrlimit(resource.RLIMIT_DATA, (allocated_bytes_max, allocated_bytes_max))
    yield
    # Unlike the peak that `getrusage` reports, this one is not inherited from the parent process.
    peak_kb = int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])
    assert peak_kb < resident_kb_max, f"the process used {peak_kb} kB"


def fuzz(read: Callable[[bytes], bool], inputs: Iterable[bytes]) -> None:
    """Call `read`, which returns whether its input was valid, on each input.

    An exception, a crash, 10 seconds of CPU time for one input or 1 GiB of memory ends the process, and leaves the
    input in the file `failed-input` of the working directory.
    """
    faulthandler.enable()
    faulthandler.register(signal.SIGPROF, chain=True)  # The default action also ends a loop in C.
    valid = total = 0
    with memory_limit(1 << 30, 500_000), FAILED_INPUT.open("wb", buffering=0) as file:
        for data in inputs:
            os.pwrite(file.fileno(), data, 0)  # in advance, because no handler runs after a crash
            file.truncate(len(data))
            signal.setitimer(signal.ITIMER_PROF, INPUT_SECONDS_MAX)
            valid += read(data)
            total += 1
        signal.setitimer(signal.ITIMER_PROF, 0)
        FAILED_INPUT.unlink()
    print(f"{valid} of {total} inputs were valid")
    assert 0.02 * total < valid < 0.98 * total, "the inputs must test both decoding and its errors"


def run_fuzzer(module: str, *arguments: object, directory: Path) -> None:
    """Run a fuzzer in a process of its own, with `directory` as its working directory, and assert that it passes."""
    fuzzing = subprocess.run(
        [sys.executable, "-m", module, *map(str, arguments)],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        errors="replace",
        timeout=600,
    )
    assert fuzzing.returncode == 0, f"status {fuzzing.returncode} in {directory}\n{fuzzing.stderr[-3000:]}"
