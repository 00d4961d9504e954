"""`Streams.accept`: record the user's decision to continue despite a finding."""

from msgspec.structs import replace

from streamlog.errors import ConfigError
from streamlog.streams.deployment.changes import StoreChange, compare_store
from streamlog.streams.deployment.comparison import compare, known_manifest, store_changes
from streamlog.streams.deployment.findings import ACCEPT, Finding, Kind
from streamlog.streams.deployment.lifecycle import Deployment, commit_offsets
from streamlog.streams.deployment.manifest import MANIFEST, POSITION, Manifest, write_recorded
from streamlog.streams.deployment.upgrade import upgrade
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder


def accept(program: ProgramBuilder, deployment: Deployment, name: str, was: str | None) -> None:
    """Resolve the findings about a store or topic. The application must not be running."""
    cluster, parts, facts = program.cluster, deployment.parts, deployment.facts
    about = [finding for finding in deployment.plan().findings if finding.name == name]
    # Accepting a new store or aggregate also keeps the next start from computing it.
    found = [*compare(parts, facts), *deployment.outputs.findings()]
    findings = [each for each in found if each.name == name and not each.is_safe]
    if program.hooks.accepts_gaps:
        findings = [finding for finding in findings if finding.kind is not Kind.GAP]
    change = store_changes(parts, facts).get(name)
    manifest = known_manifest(parts, facts)
    is_lost = name in parts.inputs and name in deployment.lost_inputs()
    if is_lost:
        manifest = replace(manifest, accepted=[*manifest.accepted, name])
    for finding in findings:
        is_readable = finding.kind is Kind.CHANGED and change is not None and change.can_accept
        if ACCEPT not in finding.remedies and not is_readable:
            if is_lost:  # only a full reset helps, which the accepted loss now allows
                return write_recorded(cluster, facts.application, {MANIFEST: manifest})
            raise _invalid("name", name, f"this cannot be accepted: {finding}")
    if was is None and change is not None and change.was != name and findings:
        was = change.was
    if was is not None or (
        change is not None and any(f.kind in (Kind.CHANGED, Kind.EXTENDED, Kind.STALE) for f in findings)
    ):
        change = change if was is None else _take_over(deployment, manifest, name, was)
        assert change is not None
        manifest.stores[name] = parts.stores[name]
        deployment.restore_offsets()
        upgrade(program, cluster, parts, {name: change}, manifest)
        return
    if not about and name not in parts.inputs:
        raise _invalid("name", name, "it is neither an input topic nor the name of a finding in app.plan()")
    entries: dict[str, object] = {}
    if name in parts.inputs:
        now = facts.topics[name].as_input()
        before = manifest.inputs.get(name, now)
        if before.topic_id == now.topic_id:
            now = replace(now, partitions=before.partitions, first_partitions=before.first_partitions)
        if not findings:
            manifest.inputs[name] = replace(now, partitions=before.partitions, may_be_compacted=True)
        elif any(finding.kind in (Kind.GAP, Kind.RECREATED) for finding in findings):
            manifest.inputs[name] = replace(now, is_complete=False)
    if any(finding.kind in (Kind.ADDED, Kind.UNFILLED, Kind.DELETED, Kind.RENAMED) for finding in findings):
        manifest = replace(manifest, accepted=[*manifest.accepted, name])
    for finding in findings:
        entries |= _resolve(cluster, deployment, manifest, finding)
    write_recorded(cluster, facts.application, {MANIFEST: manifest, **entries})


def _resolve(
    cluster: Cluster, deployment: Deployment, manifest: Manifest, finding: Finding
) -> dict[str, object]:
    """Change the manifest so that a finding no longer applies. Return any other entries to record."""
    parts, facts, name = deployment.parts, deployment.facts, finding.name
    if finding.kind is Kind.STALE:
        manifest.stores[name] = parts.stores[name]
        return {name: parts.stores[name].signature}
    if finding.kind is Kind.DELETED:
        del manifest.stores[name]
        manifest.changelogs.pop(name, None)
        return {name: None}
    if finding.kind is Kind.POSITION:
        position = facts.recorded.position
        return {
            POSITION: replace(position, offsets=[commit for commit in position.offsets if commit[0] != name])
        }
    if finding.kind is Kind.RENAMED:
        manifest.renames.pop(name, None)
        for old, store in manifest.active.items():
            if old not in parts.stores:
                manifest.stores[old] = replace(store, is_generated=False)
    elif finding.kind is Kind.WAITING and name in parts.moves:
        manifest.moves[name] = parts.moves[name]
    elif finding.kind is Kind.WAITING:
        ends = {partition.topic_partition: partition.high_watermark for partition in cluster.topic(name)}
        commit_offsets(cluster, facts.application, ends)
    return {}


def _take_over(deployment: Deployment, manifest: Manifest, name: str, was: str) -> StoreChange:
    """Change the manifest so that a new store has the state of one that the program no longer has."""
    parts, facts = deployment.parts, deployment.facts
    if name not in parts.stores or (facts.has_changelog(name) and name in manifest.stores):
        raise _invalid("name", name, "only a store that has not run yet can take over the state of another")
    old = manifest.stores.get(was)
    if old is None or was in parts.stores or not facts.has_changelog(was):
        raise _invalid("was", was, "there is no such store that this version no longer uses")
    if old.is_retired and old.retired_at != facts.offsets_of(old.inputs):
        raise _invalid("was", was, "that store lacks the records that versions without it have read")
    if old.layout not in ("", parts.stores[name].layout):
        raise _invalid("was", was, f"it holds {old.layout}, but {name!r} holds {parts.stores[name].layout}")
    change = compare_store(parts, name, was, old, {})
    if not change.can_accept:
        raise _invalid("was", was, f"its windows or aggregates do not fit those of {name!r}")
    manifest.renames[was] = name
    manifest.renames.pop(name, None)
    manifest.stores[name] = parts.stores[name]
    return change


def _invalid(option: str, value: str, reason: str) -> ConfigError:
    return ConfigError(f"invalid {option}={value!r} for accept(): {reason}", option=option, value=value)
