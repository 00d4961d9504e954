"""The name under which programs and pickles of version 0.3 find `ReplicaStatus`."""

from streamlog.client.partition import ReplicaStatus

__all__ = ["ReplicaStatus"]
