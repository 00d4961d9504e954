"""The driver for the Java client, implemented in `java/src/Driver.java`."""

from functools import cache

from tests.integration.clients import program
from tests.integration.clients.jvm import class_path


@cache
def started() -> program.Program:
    return program.Program(["java", "-XX:TieredStopAtLevel=1", "-cp", class_path("java"), "Driver"])


def client(servers: str) -> program.Client:
    return program.Client(started(), servers)
