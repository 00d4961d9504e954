"""Clusters of each kind, with both APIs."""

from contextlib import asynccontextmanager

from streamlog import aio
from streamlog.aio.waiting import Workers
from tests.support.backend_kinds import cluster_of_kind

OWNERS = {"shared": {"shared": True}, "replicated": {"brokers": 3, "default_replication_factor": 3}}
DIRECTORIES = ["owner", "guest", *OWNERS]


@asynccontextmanager
async def both_apis(kind, path):
    """Yield an asyncio cluster, and the blocking one that it wraps."""
    with cluster_of_kind("owner" if kind in OWNERS else kind, path, **OWNERS.get(kind, {})) as blocking:
        async with aio.Cluster(Workers(is_remote=kind == "kafka"), blocking) as cluster:
            yield cluster, blocking


def outcome(result):
    """Return a result or an exception in a form that can be compared."""
    return (type(result), str(result)) if isinstance(result, Exception) else result


def outcome_of(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except Exception as error:
        return outcome(error)
