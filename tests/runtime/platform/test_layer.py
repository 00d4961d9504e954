"""The platform layer is the only code that makes calls which some supported system lacks."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[3] / "streamlog"
LAYER = PACKAGE / "runtime" / "platform"

MODULES = {
    "fcntl",
    "grp",
    "msvcrt",
    "pty",
    "pwd",
    "resource",
    "select",
    "termios",
    "tty",
    "winreg",
    "_winapi",
}
ATTRIBUTES = {
    "os": {
        *(
            "open",
            "pread",
            "pwrite",
            "preadv",
            "pwritev",
            "readv",
            "writev",
            "lockf",
            "replace",
            "O_NOFOLLOW",
        ),
        *("fdatasync", "sync", "statvfs", "fstatvfs", "posix_fallocate", "posix_fadvise", "fwalk"),
        *("getuid", "geteuid", "getgid", "getegid", "chown", "fchown", "chmod", "fchmod"),
        *("kill", "killpg", "fork", "register_at_fork", "setsid", "uname", "getloadavg", "name"),
    },
    "sys": {"platform"},
    "signal": {"SIGKILL", "SIGHUP", "SIGPIPE", "SIGALRM", "SIGSTOP", "pthread_sigmask", "alarm", "setitimer"},
    "socket": {"AF_UNIX", "SO_REUSEADDR", "MSG_NOSIGNAL"},
}
METHODS = {"sendmsg", "recvmsg", "add_signal_handler"}
KEYWORDS = {"start_new_session", "preexec_fn", "pass_fds", "creationflags"}


def system_calls(source: str) -> Iterator[tuple[int, str]]:
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names):
                yield from ((node.lineno, alias.name) for alias in names if alias.name in MODULES)
            case ast.ImportFrom(module, names):
                banned = ATTRIBUTES.get((module or "").lstrip("_"), ())
                yield from (
                    (node.lineno, alias.name) for alias in names if module in MODULES or alias.name in banned
                )
            case ast.Attribute(ast.Name(owner), name) if name in ATTRIBUTES.get(owner.lstrip("_"), ()):
                yield node.lineno, f"{owner}.{name}"
            case ast.Attribute(_, name) if name in METHODS:
                yield node.lineno, name
            case ast.keyword(name) if name in KEYWORDS:
                yield node.lineno, name
            case ast.Constant(str(text)) if text.startswith("/proc/"):
                yield node.lineno, text


def test_other_modules_use_the_layer() -> None:
    violations = [
        f"{file.relative_to(PACKAGE)}:{line}: use runtime.platform instead of {name}"
        for file in sorted(PACKAGE.rglob("*.py"))
        if LAYER not in file.parents
        for line, name in system_calls(file.read_text(encoding="utf-8"))
    ]
    assert not violations, "\n".join(violations)


@pytest.mark.parametrize(
    "source",
    [
        "def lock():\n    import fcntl",
        "from resource import getrlimit",
        "from os import pread",
        "os.open(path, 0)",
        "_socket.AF_UNIX",
        "sys.platform == 'linux'",
        "self._socket.sendmsg(buffers)",
        "Popen(command, start_new_session=True)",
        "open('/proc/locks')",
    ],
)
def test_violations_are_detected(source: str) -> None:
    assert list(system_calls(source))


def defined_names(module: str) -> set[str]:
    """Return a module's public names without importing it, which only its own system can do."""
    names = set()
    for node in ast.parse((LAYER / f"{module}.py").read_text(encoding="utf-8")).body:
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            names.add(node.name)
        elif isinstance(node, (ast.Assign, ast.AnnAssign)):
            stored = (name for name in ast.walk(node) if isinstance(name, ast.Name))
            names.update(name.id for name in stored if isinstance(name.ctx, ast.Store))
    return {name for name in names if not name.startswith("_")}


def test_both_systems_have_the_same_names() -> None:
    assert defined_names("posix") == defined_names("windows")
    internal = {"ADDRESS_BYTES_MAX", "PROC_DESCRIPTORS"}
    assert defined_names("posix_sockets") - internal == defined_names("windows_sockets")
