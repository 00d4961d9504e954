"""The grace period of final results whose program sets none.

An application keeps the default that it first started with, so the steps get it only once the cluster is known.
Generated store names are chosen before that, and do not depend on it.
"""

from streamlog.streams.deployment.manifest import read_recorded
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.program import Program


def choose_final_grace(program: Program, cluster: Cluster) -> None:
    """Give the application's default grace period to the windows that need it."""
    grace_ms = None
    for node in program.topology.nodes:
        spec = node.parents[0].store if node.kind == "final" else None
        if spec is None or (windows := spec.windows) is None or not windows.has_default_grace:
            continue
        if grace_ms is None:
            grace_ms = read_recorded(cluster, program.name).final_grace_ms
        windows.grace_ms = grace_ms
        windows.keep_ms = max(windows.keep_ms, windows.open_ms)
        node.delay_ms = max(1, windows.closes_ms(windows.size_ms))
