"""Plan a program for the topics of a cluster, and compare it with what its earlier versions have stored."""

from streamlog.errors import ConfigError, UnknownTopicOrPartitionError
from streamlog.streams.deployment.findings import Kind
from streamlog.streams.deployment.lifecycle import Deployment
from streamlog.streams.deployment.refusal import refusal
from streamlog.streams.rows.topology import Subtopology
from streamlog.streams.running.added_partitions import keep_state, preview_kept_state
from streamlog.streams.running.final_grace import choose_final_grace
from streamlog.streams.running.table_logs import choose_table_logs
from streamlog.streams.running.topics import input_topics, partition_counts
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram


def plan_topology(program: RunnableProgram, cluster: Cluster) -> list[Subtopology]:
    """Plan the topology for the current partition counts. Raise if it has no input, or if one is missing."""
    if not program.topology.inputs:
        raise ConfigError(
            f"application {program.name!r} reads nothing; add a source with app.stream('topic') or "
            "app.table('topic')",
            option="topology",
            value="no source",
            allowed="a stream or a table",
        )
    inputs, existing = input_topics(program), set(cluster.topics)
    for topic in inputs:
        if topic not in existing:
            raise UnknownTopicOrPartitionError(
                f"application {program.name!r} reads topic {topic!r}, which does not exist; create it "
                f"first with cluster.create_topic({topic!r})",
                topic=topic,
            )
    choose_table_logs(program, cluster)
    return program.topology.plan(program.name, partition_counts(program, cluster))


def deployment_of(
    program: RunnableProgram, cluster: Cluster, plans: list[Subtopology] | None = None
) -> Deployment:
    """Survey the cluster without changing it. A running program passes its `plans`."""
    if plans is None:
        choose_final_grace(program, cluster)
        preview_kept_state(program, cluster)
        plans = plan_topology(program, cluster)
    return Deployment(program, cluster, plans)


def checked_deployment(program: RunnableProgram, cluster: Cluster) -> Deployment:
    """Return the deployment of a program that is about to run, or raise TopologyChangedError."""
    choose_final_grace(program, cluster)
    keep_state(program, cluster)
    deployment = deployment_of(program, cluster, plan_topology(program, cluster))
    deployment.check(allows_pending=program.run.applies_edits or program.is_running)
    return deployment


def check_no_gap(program: RunnableProgram, cluster: Cluster, plans: list[Subtopology]) -> None:
    """Raise TopologyChangedError if a store of a running program would lack records that were deleted unread."""
    findings = () if program.hooks.accepts_gaps else Deployment(program, cluster, plans).plan().findings
    if gaps := [finding for finding in findings if finding.kind is Kind.GAP]:
        raise refusal(program, gaps)
