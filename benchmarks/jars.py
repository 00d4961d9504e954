"""Download Apache Kafka and Flink artifacts and their dependencies from Maven Central, using `mvn`.

Each artifact is downloaded once, into the user's cache directory. If Java, Maven or the network is
unavailable, the functions raise UnavailableError with the reason.
"""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from benchmarks.harness import UnavailableError

KAFKA_VERSION = "4.4.0"
CONNECT_VERSION = "4.4.0"
"""The Kafka Connect version of `docs/kafka-connect.md` and its test."""
FETCH_SECONDS = 600

_POM = """<project xmlns="http://maven.apache.org/POM/4.0.0">
<modelVersion>4.0.0</modelVersion><groupId>streamlog</groupId><artifactId>benchmarks</artifactId><version>1</version>
<dependencies>{dependencies}</dependencies></project>
"""
_DEPENDENCY = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"


def cache() -> Path:
    """Return the directory where the benchmarks cache their downloads."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "streamlog-benchmarks"


def _directory(artifact: str, version: str) -> Path:
    return cache() / f"{artifact.partition('_')[0]}-{version}"


def are_fetched(artifact: str, version: str = KAFKA_VERSION) -> bool:
    """Return whether the artifact's jars are already cached."""
    return (_directory(artifact, version) / "FETCHED").exists()


def require_java(command: str = "java") -> None:
    """Raise UnavailableError unless `command` is installed. Pass "javac" to require a compiler."""
    if shutil.which(command) is None:
        kind = "jdk" if command == "javac" else "jre"
        raise UnavailableError(
            f"{command} is missing (Java 17 is required): apt-get install openjdk-17-{kind}-headless"
        )


def fetched(artifact: str, version: str = KAFKA_VERSION) -> Path:
    """Return the directory that contains a Kafka artifact's jars, downloading them on first use."""
    return fetched_into(_directory(artifact, version), "org.apache.kafka", [artifact], version)


def fetched_into(path: Path, group: str, artifacts: Sequence[str], version: str) -> Path:
    """Return the directory under `path` that contains the artifacts' jars, downloading them on first use."""
    if not (path / "FETCHED").exists():
        if shutil.which("mvn") is None:
            raise UnavailableError("mvn is missing: apt-get install maven")
        path.mkdir(parents=True, exist_ok=True)
        dependencies = "".join(_DEPENDENCY.format(group, artifact, version) for artifact in artifacts)
        (path / "pom.xml").write_text(_POM.format(dependencies=dependencies))
        result = subprocess.run(
            ["mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={path / 'libs'}"],
            cwd=path,
            capture_output=True,
            text=True,
            timeout=FETCH_SECONDS,
            check=False,
        )
        if result.returncode:
            raise UnavailableError(f"mvn cannot fetch {artifacts[0]}: {result.stdout.strip()[-200:]}")
        (path / "FETCHED").touch()
    return path / "libs"
