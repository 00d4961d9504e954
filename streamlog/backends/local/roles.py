"""The part that an opening of a shared directory takes in choosing the owner."""

from enum import Enum, IntEnum
from functools import cached_property


class Priority(IntEnum):
    """An owner hands the directory over to a process with a higher priority."""

    STANDBY = -1
    """A process that may be unable to serve others. It runs the brokers only for its own requests."""
    COMMAND = 0
    JOB = 1
    PROGRAM = 2
    SERVER = 3


class Role(Enum):
    """Why a process has opened the directory."""

    PROGRAM = "program"
    JOB = "job"
    """A program that runs the brokers only while no other program can."""
    COMMAND = "command"
    """Like a job, but with the owner's options."""
    SERVER = "server"
    """It takes the directory over, and fails to open if another server has it."""
    RESTARTING_SERVER = "restarting server"
    """A server that closes and opens again when the first program needs other options."""
    BENCHMARK = "benchmark"
    """Like a server, but it fails to open if a program is the owner."""
    GUEST = "guest"
    """A test's guest, with the owner's options. It takes the directory from no one."""

    @property
    def is_program(self) -> bool:
        return self in (Role.PROGRAM, Role.JOB)

    @cached_property
    def must_own(self) -> bool:
        return self in (Role.SERVER, Role.RESTARTING_SERVER, Role.BENCHMARK)

    def priority(self, is_owner: bool) -> Priority:
        if self.must_own and (is_owner or self is not Role.BENCHMARK):
            return Priority.SERVER
        if self is Role.COMMAND or (self is Role.GUEST and not is_owner):
            return Priority.COMMAND
        return Priority.JOB if self is Role.JOB else Priority.PROGRAM
