"""The settings that give other systems the same durability as each of streamlog's sync modes.

    full     An acknowledged write survives a power failure.
    normal   A power failure may lose the latest writes, but the store stays intact.
    off      Nothing is promised after a power failure.

Systems are matched by what they promise, not by how often they sync. A benchmark runs in one mode, and all of
its contestants take their settings from the tables below.
"""

from collections.abc import Mapping
from typing import Literal

Sync = Literal["full", "normal", "off"]
SYNC_MODES: tuple[Sync, ...] = ("full", "normal", "off")

LMDB_FLAGS: Mapping[Sync, Mapping[str, bool]] = {
    "full": {"sync": True, "metasync": True},
    "normal": {"sync": True, "metasync": False},
    "off": {"sync": False, "metasync": False},
}
SQLITE_SYNCHRONOUS: Mapping[Sync, str] = {"full": "FULL", "normal": "NORMAL", "off": "OFF"}
REDIS_APPENDFSYNC: Mapping[Sync, str] = {"full": "always", "normal": "everysec", "off": "no"}
KAFKA_OPTIONS: Mapping[Sync, Mapping[str, object]] = {
    "full": {"log.flush.interval.messages": 1},
    # By default Kafka does not sync before it acknowledges, but it recovers after a power failure by truncating
    # the log to the last valid batch. It has no weaker setting that would match "off".
    "normal": {},
}

Store = Mapping[Sync, str]
"""The modes that a system can match, each with the description of its setting that reports show."""

STREAMLOG: Store = {sync: f'`sync="{sync}"`' for sync in SYNC_MODES}
STREAMLOG_BROKER: Store = {sync: f"its broker is streamlog with {STREAMLOG[sync]}" for sync in SYNC_MODES}
LMDB: Store = {
    sync: ", ".join(f"`{name}={value}`" for name, value in flags.items())
    for sync, flags in LMDB_FLAGS.items()
}
SQLITE: Store = {sync: f"WAL, `synchronous={value}`" for sync, value in SQLITE_SYNCHRONOUS.items()}
REDIS: Store = {sync: f"AOF, `appendfsync {value}`" for sync, value in REDIS_APPENDFSYNC.items()}
KAFKA: Store = {
    sync: ", ".join(f"`{name}={value}`" for name, value in options.items()) or "default flush settings"
    for sync, options in KAFKA_OPTIONS.items()
}
POSTGRESQL: Store = {"off": "PostgreSQL with `fsync=off`"}
MEMORY: Store = {"off": "memory only"}
"""A system that stores nothing is paired with streamlog's weakest mode, which still survives a killed process."""
DUCKDB: Store = {"full": "DuckDB's defaults, which sync each commit"}
SQLITE_DEFAULTS: Store = {"full": "rollback journal, `synchronous=FULL`"}
