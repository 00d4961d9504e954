"""Build the Java programs in this folder from `NAME/src/`, with the libraries in `NAME/pom.xml`."""

import os
import subprocess
from pathlib import Path

from tests.integration.clients.building import built

HERE = Path(__file__).parent


def class_path(name: str) -> str:
    """Return the class path of a program and its libraries, building both on first use."""
    pom, files = HERE / name / "pom.xml", list((HERE / name / "src").glob("*.java"))

    def fetch(folder: Path) -> None:
        copy = ["mvn", "-q", "-B", "-f", str(pom), "dependency:copy-dependencies"]
        subprocess.run([*copy, f"-DoutputDirectory={folder}"], check=True)

    libraries = f"{built(f'{name}-libraries', [pom], fetch)}/*"

    def compile_it(folder: Path) -> None:
        subprocess.run(["javac", "-d", str(folder), "-cp", libraries, *map(str, files)], check=True)

    return os.pathsep.join([str(built(name, [pom, *files], compile_it)), libraries])
