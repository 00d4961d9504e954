"""The strings with which a user chooses jobs, apart from the IDs of scheduled ones.

emails-0@17    a job's name: the topic, partition and offset of the record that is or was delivered
0@3            the ID of a failed job's dead letter: its partition and offset
"""

import re

lazy from streamlog.client.queues.backend import Place

type Position = tuple[int, int]
"""The partition and offset of a dead letter."""


def place_in(name: str) -> Place | None:
    """Parse a job's name, or return None if the string is not one."""
    parts = re.fullmatch(r"(.+)-([0-9]{1,10})@([0-9]{1,18})", name)
    return (parts[1], int(parts[2]), int(parts[3])) if parts else None


def letter_id(position: Position) -> str:
    return "{}@{}".format(*position)


def position_in(text: str) -> Position | None:
    """Parse the ID of a dead letter, or return None if the string is not one."""
    parts = re.fullmatch(r"(\d{1,30})@(\d{1,30})", text)
    return (int(parts[1]), int(parts[2])) if parts else None
