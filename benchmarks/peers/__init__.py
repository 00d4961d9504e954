"""The stream processors that `benchmarks.streams` compares with. Each runs in its own environment."""

import json
import shutil
import subprocess
from pathlib import Path

from benchmarks import jars
from benchmarks.harness import UnavailableError

REQUIREMENTS = {
    "bytewax": ["bytewax==0.21.1"],
    # Pathway fails to start with later versions of OpenTelemetry.
    "pathway": ["pathway==0.33.0", "opentelemetry-api==1.27.0"],
    "quix": ["quixstreams==3.28.2"],
}
PYTHONS = {"bytewax": "python3.12", "pathway": "python3.12", "quix": "python3.14"}
"""The Python of each peer. Bytewax has no builds for later ones, and Pathway's version of protobuf fails on 3.14."""
INSTALL_SECONDS = 900


def _environment(peer: str) -> Path:
    """Return the peer's Python interpreter, creating its environment in the user's cache on first use."""
    path = jars.cache() / REQUIREMENTS[peer][0]
    python = path / "bin" / "python"
    done = path / "INSTALLED"
    if not done.exists():
        if (base := shutil.which(PYTHONS[peer])) is None:
            raise UnavailableError(f"{peer} needs {PYTHONS[peer]} on the PATH")
        commands = [
            [base, "-m", "venv", str(path)],
            # Use uv, because pip takes minutes to resolve these dependencies.
            [str(python), "-m", "pip", "install", "-q", "uv"],
            [str(python), "-m", "uv", "pip", "install", "-q", "--python", str(python), *REQUIREMENTS[peer]],
        ]
        for command in commands:
            result = subprocess.run(
                command, capture_output=True, text=True, timeout=INSTALL_SECONDS, check=False
            )
            if result.returncode:
                raise UnavailableError(
                    f"{' '.join(REQUIREMENTS[peer])} cannot be installed: {result.stderr[-200:]}"
                )
        done.touch()
    return python


def _command(peer: str) -> list[str]:
    folder = Path(__file__).parent
    if peer != "kafka-streams":
        return [str(_environment(peer)), str(folder / f"{peer}.py")]
    jars.require_java("javac")
    libraries = f"{jars.fetched('kafka-streams')}/*"
    return ["java", "-Xmx1g", "-XX:+UseSerialGC", "-cp", libraries, str(folder / "KafkaStreamsPeer.java")]


def run_peer(peer: str, *arguments: object) -> dict[str, float]:
    """Run a peer's program and return its result: `records`, and the CPU time in `processor_s`."""
    result = subprocess.run(
        [*_command(peer), *map(str, arguments)],
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode:
        raise RuntimeError(f"{peer}: {(result.stderr.strip().splitlines() or ['no output'])[-1]}")
    found: dict[str, float] = json.loads(result.stdout.strip().splitlines()[-1])
    return found
