"""The owner and the permissions of the files in a cluster directory.

Files are created private, and `give_away` corrects them afterwards. A directory belongs to a group if that group
may write it and its FORMAT file, so every process can tell, whatever its options are.
"""

import os
import stat
from collections.abc import Iterable
from contextlib import suppress

from streamlog.errors import ConfigError, UnsupportedOperationError
from streamlog.runtime import platform
from streamlog.storage.filesystem import DIRECTORY_MODE, FORMAT_FILE, LOST_AND_FOUND, translated

if not platform.IS_WINDOWS:
    from streamlog.runtime.platform import unix


def id_of_group(group: str) -> int:
    """Return the id of a Unix group that is given by name or number. Raises ConfigError."""
    if platform.IS_WINDOWS:
        raise UnsupportedOperationError(
            "unix_group is not supported on Windows; give the users access to the directory with icacls instead"
        )
    try:
        return int(group) if group.isdecimal() else unix.group_id(group)
    except KeyError:
        raise ConfigError(
            f"invalid unix_group={group!r}: this system has no such group", option="unix_group", value=group
        ) from None


def is_for_group(directory: str, group: str | None = None) -> bool:
    """Return whether the members of a group, by default the cluster directory's own, may use the directory."""
    group_id = _group_of(directory)
    return group_id is not None and (group is None or id_of_group(group) == group_id)


def may_open(directory: str, user_id: int) -> bool:
    """Return whether a user is root, this process's user, the directory's owner or a member of its group."""
    if user_id in (0, platform.user_id()):
        return True
    try:
        return _owning_entry(directory).st_uid == user_id or _group_of(directory) in unix.groups_of(user_id)
    except OSError:
        return False


def share_with_group(directory: str, group_id: int, folders: Iterable[str]) -> None:
    """Give a group access to a cluster directory. Raises StorageError.

    `folders` are created now, because another user could not use one in the moment before it is corrected.
    """
    with translated(f"give the group {group_id} access to {directory}", directory):
        for name in folders:
            os.makedirs(os.path.join(directory, name), DIRECTORY_MODE, exist_ok=True)
        for path in (directory, os.path.join(directory, FORMAT_FILE)):
            _open_to_group(path, os.stat(path), group_id, None)
    give_away(directory)


def give_away(directory: str) -> None:
    """Make this user's files in a cluster directory usable by the directory's owner and group.

    Root's files are given to the owner. Otherwise one command run with sudo would lock that user's own processes
    out. Links are not followed.
    """
    user_id = platform.user_id()
    group_id = _group_of(directory)
    if user_id != 0 and group_id is None:
        return
    with suppress(OSError):  # the directory may be read-only or gone, and a container may lack the capability
        wanted = _owning_entry(directory)
        is_given = user_id == 0 != wanted.st_uid
        owners = (0, wanted.st_uid) if is_given else (user_id,)
        for _, folders, files, parent in unix.walk(directory) if is_given or group_id is not None else ():
            for name in (*folders, *files):
                with suppress(FileNotFoundError):
                    found = os.stat(name, dir_fd=parent, follow_symlinks=False)
                    if found.st_uid not in owners or name == LOST_AND_FOUND:
                        continue
                    if name not in folders and found.st_nlink != 1:
                        continue
                    if is_given and found.st_uid == 0:
                        unix.chown(name, wanted.st_uid, wanted.st_gid, dir_fd=parent, follow_symlinks=False)
                    if group_id is not None and not stat.S_ISLNK(found.st_mode):
                        _open_to_group(name, found, group_id, parent)


def _owning_entry(directory: str) -> os.stat_result:
    """Return the entry whose user owns the cluster. On a volume that root lends to a group, that is FORMAT."""
    found = os.stat(directory)
    if found.st_uid == 0 and found.st_mode & (stat.S_IWGRP | stat.S_IWOTH) == stat.S_IWGRP:
        with suppress(FileNotFoundError):
            return os.lstat(os.path.join(directory, FORMAT_FILE))
    return found


def _group_of(directory: str) -> int | None:
    if platform.IS_WINDOWS:
        return None  # files inherit the permissions of their folder
    try:
        mode = os.stat(directory).st_mode
        found = os.stat(os.path.join(directory, FORMAT_FILE))
    except OSError:
        return None
    return found.st_gid if mode & found.st_mode & stat.S_IWGRP else None


def _open_to_group(name: str, found: os.stat_result, group_id: int, parent: int | None) -> None:
    if found.st_gid != group_id:
        unix.chown(name, -1, group_id, dir_fd=parent, follow_symlinks=False)
    bits = stat.S_IRWXG | stat.S_ISGID if stat.S_ISDIR(found.st_mode) else stat.S_IRGRP | stat.S_IWGRP
    mode = stat.S_IMODE(found.st_mode) | bits
    if not mode & stat.S_IWOTH:
        mode &= ~stat.S_ISVTX  # it would keep a member from replacing the socket that another has left
    if mode != stat.S_IMODE(found.st_mode):
        try:
            unix.chmod(name, mode, dir_fd=parent, follow_symlinks=False)
        except NotImplementedError, ValueError:  # before glibc 2.32
            unix.chmod(name, mode, dir_fd=parent)
