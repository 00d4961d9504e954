"""Files, locks, syncs and processes on Windows. `posix` has the same names, and describes them.

Invariants:
 1. Descriptors are binary, and do not keep other processes from renaming or deleting their files.
 2. A lock covers one byte far past the end of its file, because Windows denies reads of locked bytes.

Sources: the Win32 reference for CreateFileW, LockFileEx and FlushFileBuffers; libmdbx's `osal_bootid`.
"""

# ruff: noqa: E402

import sys
lazy import re
lazy import subprocess
lazy from signal import SIGTERM

assert sys.platform == "win32"  # mypy skips the rest elsewhere

import msvcrt  # noqa: I001 (first, because it is missing elsewhere)
import ctypes
import errno
import os
import threading
from contextlib import suppress
from ctypes import byref, c_int64, c_size_t, c_uint64
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID, LPWSTR
from typing import Any, Final

lazy from subprocess import Popen

type AnyPath = str | os.PathLike[str]

LOCK_SH, LOCK_EX, LOCK_NB, LOCK_UN = 1, 2, 4, 8
O_NOFOLLOW: Final = 0  # creating a symbolic link needs a privilege
O_SYNCABLE: Final = os.O_RDWR
OWN_PROCESS_GROUP: Final[dict[str, Any]] = {"creationflags": 0x200}  # CREATE_NEW_PROCESS_GROUP

_READ, _WRITE, _SHARE_ALL, _BACKUP_SEMANTICS = 0x80000000, 0x40000000, 7, 0x02000000
_CREATE_NEW, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 3, 4
_INVALID_HANDLE: Final = HANDLE(-1).value
_ACCESS_DENIED, _SHARING_VIOLATION, _LOCK_VIOLATION, _INVALID_PARAMETER = 5, 32, 33, 87
_DELETE_PENDING: Final = 0xC0000056
_FILE_LOCK_BYTE, _FOLDER_LOCK_BYTE = 1 << 62, (1 << 62) + 1
_BUSY_ATTEMPTS_MAX, _BUSY_PAUSE_MS = 100, 10
"""Virus scanners and indexers open new files for a moment, and keep other processes out meanwhile."""
_ERRNOS: Final = {
    **dict.fromkeys((2, 3), errno.ENOENT),
    **dict.fromkeys((8, 1450, 1455), errno.ENOMEM),
    **dict.fromkeys((23, 1117), errno.EIO),
    **dict.fromkeys((39, 112, 1295), errno.ENOSPC),
    _ACCESS_DENIED: errno.EACCES,
    19: errno.EROFS,
    10013: errno.EACCES,
    10048: 100,  # EADDRINUSE in the C library, whose `strerror` knows no Winsock codes
    10049: 101,  # EADDRNOTAVAIL
}
_seeking: Final = threading.RLock()
"""Held while `pread` or `pwrite` has moved a descriptor's position."""
_volume_types: Final[dict[int, str | None]] = {}


class _Overlapped(ctypes.Structure):
    _fields_ = (("status", c_size_t), ("count", c_size_t), ("offset", c_uint64), ("event", HANDLE))


_kernel32, _ntdll = ctypes.WinDLL("kernel32", use_last_error=True), ctypes.WinDLL("ntdll")


def _declared(name: str, result: Any, *arguments: Any) -> Any:
    function = getattr(_kernel32, name)
    function.restype, function.argtypes = result, arguments
    return function


_create_file = _declared("CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
_lock_file = _declared("LockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_unlock_file = _declared("UnlockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, LPVOID)
_flush = _declared("FlushFileBuffers", BOOL, HANDLE)
_close_handle = _declared("CloseHandle", BOOL, HANDLE)
_open_process = _declared("OpenProcess", HANDLE, DWORD, BOOL, DWORD)
_wait_for = _declared("WaitForSingleObject", DWORD, HANDLE, DWORD)
_file_type = _declared("GetFileType", DWORD, HANDLE)
_peek = _declared("PeekNamedPipe", BOOL, HANDLE, LPVOID, DWORD, LPVOID, LPVOID, LPVOID)
_free_space = _declared("GetDiskFreeSpaceExW", BOOL, LPCWSTR, LPVOID, LPVOID, LPVOID)
_volume_path = _declared("GetVolumePathNameW", BOOL, LPCWSTR, LPWSTR, DWORD)
_last_status = _ntdll.RtlGetLastNtStatus
_last_status.restype = DWORD


def _last_error(path: AnyPath | None = None) -> OSError:
    code = ctypes.get_last_error()
    is_missing = errno_of(code) == errno.ENOENT
    reason = os.strerror(errno.ENOENT) if is_missing else ctypes.FormatError(code).rstrip(".")
    return OSError(0, reason, path and os.fspath(path), code)


def open_descriptor(path: AnyPath, flags: int, mode: int = 0o777) -> int:
    """Open a file like `os.open`, with invariant 1. A new file has the permissions of its folder."""
    access = _READ | _WRITE if flags & os.O_RDWR else _WRITE if flags & os.O_WRONLY else _READ
    creation = _CREATE_NEW if flags & os.O_EXCL else _OPEN_ALWAYS if flags & os.O_CREAT else _OPEN_EXISTING
    for _ in range(_BUSY_ATTEMPTS_MAX):
        handle = _create_file(os.fspath(path), access, _SHARE_ALL, None, creation, 0, None)
        if handle != _INVALID_HANDLE:
            descriptor = msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)
            if flags & os.O_TRUNC:
                os.ftruncate(descriptor, 0)
            return descriptor
        code = ctypes.get_last_error()
        is_deleted = code == _ACCESS_DENIED and _last_status() == _DELETE_PENDING
        if is_deleted and creation == _OPEN_EXISTING:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), os.fspath(path))
        error = _last_error(path)
        if not is_deleted and code != _SHARING_VIOLATION:
            break
        _kernel32.Sleep(_BUSY_PAUSE_MS)
    raise error


def pread(descriptor: int, size: int, position: int) -> bytes:
    with _seeking:
        current = os.lseek(descriptor, 0, os.SEEK_CUR)
        try:
            os.lseek(descriptor, position, os.SEEK_SET)
            return os.read(descriptor, size)
        finally:
            os.lseek(descriptor, current, os.SEEK_SET)


def pwrite(descriptor: int, data: bytes, position: int) -> int:
    with _seeking:
        current = os.lseek(descriptor, 0, os.SEEK_CUR)
        try:
            os.lseek(descriptor, position, os.SEEK_SET)
            return os.write(descriptor, data)
        finally:
            os.lseek(descriptor, current, os.SEEK_SET)


def replace(source: AnyPath, target: AnyPath) -> None:
    """Rename a directory, or a file over another. Wait for a brief reader, which makes that fail."""
    for _ in range(_BUSY_ATTEMPTS_MAX):
        with suppress(PermissionError):
            return os.replace(source, target)
        _kernel32.Sleep(_BUSY_PAUSE_MS)
    os.replace(source, target)


def flock(descriptor: int, operation: int, byte: int = _FILE_LOCK_BYTE) -> None:
    """Imitate flock(2), which also releases a descriptor's previous lock before it takes the new one."""
    handle = msvcrt.get_osfhandle(descriptor)
    _unlock_file(handle, 0, 1, 0, byref(_Overlapped(offset=byte)))
    flags = (2 if operation & LOCK_EX else 0) | (1 if operation & LOCK_NB else 0)
    if operation != LOCK_UN and not _lock_file(handle, flags, 0, 1, 0, byref(_Overlapped(offset=byte))):
        if ctypes.get_last_error() == _LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
        raise _last_error()


def open_folder_lock(folder: str, substitute: str) -> int:
    return open_descriptor(substitute, os.O_RDONLY)


def lock_folder(descriptor: int, operation: int) -> None:
    flock(descriptor, operation, _FOLDER_LOCK_BYTE)


def sync_file(descriptor: int) -> None:
    os.fsync(descriptor)


sync_data = sync_file


def sync_directory(path: AnyPath) -> None:
    """Sync a directory if its file system and its permissions allow that. NTFS journals the entries in any case."""
    handle = _create_file(os.fspath(path), _WRITE, _SHARE_ALL, None, _OPEN_EXISTING, _BACKUP_SEMANTICS, None)
    if handle == _INVALID_HANDLE:
        if isinstance(error := _last_error(path), PermissionError):
            return
        raise error
    try:
        if not _flush(handle) and errno_of(ctypes.get_last_error()) in (errno.EIO, errno.ENOSPC):
            raise _last_error(path)
    finally:
        _close_handle(handle)


def sync_everything() -> None:
    """Do nothing, because only an administrator may sync a volume."""


def free_bytes(path: AnyPath) -> int | None:
    free = c_uint64()
    return free.value if _free_space(os.fspath(path), byref(free), None, None) else None


def is_writable(path: AnyPath) -> bool:
    """Try to open the path, because `os.access` ignores access control lists."""
    handle = _create_file(os.fspath(path), 2, _SHARE_ALL, None, _OPEN_EXISTING, _BACKUP_SEMANTICS, None)
    return handle != _INVALID_HANDLE and bool(_close_handle(handle))  # 2 is FILE_WRITE_DATA and FILE_ADD_FILE


def as_file_name(name: bytes) -> str:
    text = re.sub(r'[\x00-\x1f<>:"\\|?*]|[. ]$', "_", name.decode("utf-8", "replace"))
    return (
        f"_{text}"
        if re.match(r"(?i)(con(in\$|out\$)?|prn|aux|nul|com[\d¹²³]|lpt[\d¹²³]) *(\.|$)", text)
        else text
    )


def volume_type(path: AnyPath) -> str | None:
    """Return "ntfs", "exfat" or the like, or "smbfs" for any network drive."""
    try:
        volume = os.stat(path).st_dev
    except OSError:
        return None
    if volume not in _volume_types:
        _volume_types[volume] = _read_volume_type(path)
    return _volume_types[volume]


def _read_volume_type(path: AnyPath) -> str | None:
    root, name = ctypes.create_unicode_buffer(1024), ctypes.create_unicode_buffer(64)
    if not _volume_path(os.path.realpath(path), root, len(root)):
        return None
    if _kernel32.GetDriveTypeW(root) == 4:  # DRIVE_REMOTE
        return "smbfs"
    handle = _create_file(root.value, 0, _SHARE_ALL, None, _OPEN_EXISTING, _BACKUP_SEMANTICS, None)
    if handle != _INVALID_HANDLE:
        _kernel32.GetVolumeInformationByHandleW(HANDLE(handle), None, 0, None, None, None, name, len(name))
        _close_handle(handle)
    return name.value.lower() or None


def boot_id() -> str:
    """Return the time of the boot, without the corrections that setting the clock adds to it."""
    times = (c_int64 * 6)()  # SYSTEM_TIMEOFDAY_INFORMATION
    return "" if _ntdll.NtQuerySystemInformation(3, times, 48, None) else f"{times[0] - times[4]:x}"


def errno_of(code: int) -> int:
    return _ERRNOS.get(code, code)


def is_broken_pipe(error: OSError) -> bool:
    return error.errno in (errno.EPIPE, errno.EINVAL)


def is_readable(descriptor: int, seconds: float) -> bool:
    handle, waiting = msvcrt.get_osfhandle(descriptor), DWORD()
    kind = _file_type(handle)
    if kind == 2 and _kernel32.GetConsoleMode(HANDLE(handle), byref(waiting)):  # FILE_TYPE_CHAR
        return bool(_wait_for(handle, int(seconds * 1000)) == 0)
    if kind != 3:  # FILE_TYPE_PIPE
        return True
    left_ms, pause_ms = seconds * 1000, 0
    while _peek(handle, None, 0, None, byref(waiting), None) and not waiting.value:  # it fails at the end
        if left_ms <= 0:
            return False
        _kernel32.Sleep(pause_ms)
        left_ms, pause_ms = left_ms - pause_ms, min(2 * pause_ms + 1, 15)
    return True


def resource_limit(name: str) -> int | None:
    return None


def host_name() -> str:
    return os.environ.get("COMPUTERNAME", "")


def user_id() -> int:
    """Return a constant. Each user has a temporary directory of their own, and none is root."""
    return 1


def load_average() -> float:
    return 0.0


def is_alive(pid: int) -> bool:
    handle = _open_process(0x00100000, False, pid)  # SYNCHRONIZE
    if not handle:
        return ctypes.get_last_error() != _INVALID_PARAMETER
    try:
        return bool(_wait_for(handle, 0))
    finally:
        _close_handle(handle)


def register_at_fork(**hooks: object) -> None:
    """Do nothing, because Windows cannot fork."""


def python_executable(environment: dict[str, str]) -> str:
    """Bypass a virtual environment's python.exe, which only starts another process. `multiprocessing` does too."""
    base: str = getattr(sys, "_base_executable", sys.executable)
    if base != sys.executable:
        environment["__PYVENV_LAUNCHER__"] = sys.executable
    return base


def terminate_self() -> None:
    os._exit(128 + SIGTERM)


def end_process_group(process: Popen[bytes], *, force: bool) -> None:
    """End the processes immediately. Windows has no signal that asks a program to exit."""
    if process.poll() is None:
        with suppress(OSError):
            subprocess.run(["taskkill", "/F", "/T", "/PID", str(process.pid)], capture_output=True)
        process.kill()
