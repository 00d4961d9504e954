"""Read the address-space limit (`ulimit -v`), and report it in errors."""

from streamlog.runtime import platform


def address_space_limit() -> int | None:
    """Return the limit in bytes, or None if there is none."""
    return platform.resource_limit("AS")


def address_space_hint() -> str:
    """Return a sentence to append to an error that the limit may have caused, or "" if there is no limit."""
    limit = address_space_limit()
    if limit is None:
        return ""
    return (
        f". The address space of this process is limited to {limit >> 20} MiB (ulimit -v); raise that limit"
    )
