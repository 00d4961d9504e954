"""Read the lines that container runtimes wrap around the output of a program.

    2026-01-05T10:00:01.12Z stdout F no reply                                     CRI, as on Kubernetes
    {"log":"no reply\\n","stream":"stdout","time":"2026-01-05T10:00:01.12Z"}      Docker's json-file

A runtime splits a long line into fragments. CRI marks all but the last with `P`, and Docker omits their newline.
The file source joins them into one line of the same form, and the log parser removes the wrapping.
"""

import re
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

import msgspec

_DOCKER_START: Final = b'{"log":'
_CRI: Final = re.compile(
    rb"(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)) (stdout|stderr) ([FP])(?::\S*)?(?: |\Z)"
)


class _DockerLine(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    log: str
    stream: Literal["stdout", "stderr"]
    attrs: dict[str, str] = {}
    time: str


_decode_docker: Final = msgspec.json.Decoder(_DockerLine).decode


class ContainerLine(NamedTuple):
    """A program's line or a fragment of it, with the time and stream that the runtime has added."""

    text: bytes
    time: str
    stream: str
    is_partial: bool


def container_line(line: bytes) -> ContainerLine | None:
    """Parse a single line, or return None if no runtime has written it."""
    if found := _CRI.match(line):
        return ContainerLine(line[found.end() :], found[1].decode(), found[2].decode(), found[3] == b"P")
    if not line.startswith(_DOCKER_START):
        return None
    try:
        entry = _decode_docker(line)
    except msgspec.DecodeError, UnicodeError:
        return None
    text = entry.log.encode()
    return ContainerLine(text.removesuffix(b"\n"), entry.time, entry.stream, not text.endswith(b"\n"))


def may_be_container_log(head: bytes) -> bool:
    """Return whether a file with these first bytes may have container lines."""
    return head.startswith(_DOCKER_START) or _CRI.match(head.partition(b"\n")[0]) is not None


def program_text(line: bytes) -> bytes:
    """Return a single line without the wrapping of a runtime, if it has one."""
    return line if (found := container_line(line)) is None else found.text


def joined(first: bytes, fragments: Sequence[ContainerLine]) -> bytes:
    """Return the line that a runtime would have written instead of some fragments. `first` is the first of them."""
    text = b"".join(fragment.text for fragment in fragments)
    if found := _CRI.match(first):
        return b"%b %b F %b" % (found[1], found[2], text)
    return msgspec.json.encode(msgspec.structs.replace(_decode_docker(first), log=text.decode() + "\n"))


def container_lines(values: Sequence[bytes | None]) -> dict[int, ContainerLine]:
    """Parse the values that a runtime has written, by their indexes. A value can have several lines."""
    data = b"".join(filter(None, values))
    if b" std" not in data and _DOCKER_START not in data:
        return {}
    found = {}
    for index, value in enumerate(values):
        first, *others = (value or b"").split(b"\n")
        if line := container_line(first):
            found[index] = line._replace(text=b"\n".join([line.text, *map(program_text, others)]))
    return found


def unwrapped(
    values: list[bytes | None], lines: dict[int, ContainerLine] | None = None
) -> list[bytes | None]:
    """Return values without the wrapping of runtimes. `lines` are their `container_lines`, if those are known."""
    lines = container_lines(values) if lines is None else lines
    return [lines[at].text if at in lines else value for at, value in enumerate(values)] if lines else values
