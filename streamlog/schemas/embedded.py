"""The registry that is stored in the cluster's own topic `_schemas`."""

from collections.abc import Mapping
from typing import Any

from streamlog.client.handles import OMITTED, selection
from streamlog.client.schema_registry import Compatibility, References, RegisteredSchema
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.errors import AuthorizationError
from streamlog.schemas import rules
from streamlog.schemas.arguments import (
    Candidate,
    candidate_of,
    checked_level,
    checked_subject,
    checked_version,
)
from streamlog.schemas.log import SchemaLog
from streamlog.schemas.registry import Registry
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.runtime.http_server import HttpServer
lazy from streamlog.schemas.server import serve


class EmbeddedRegistry(Registry):
    """The embedded registry. `SchemaRegistry` documents the methods."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.cluster = cluster
        self.log = SchemaLog(cluster)

    def __repr__(self) -> str:
        return f"<SchemaRegistry of {self.cluster!r}>"

    @property
    def may_have_schemas(self) -> bool:
        return may_have_schemas(self.cluster)

    def find(self, ids: list[int | str]) -> list[RegisteredSchema | None]:
        try:
            return self.log.read(lambda state: list(map(state.by_id, ids)))
        except AuthorizationError:  # for this user, the topic is as good as absent
            return [None] * len(ids)

    def latest(self, subject: str) -> RegisteredSchema | None:
        try:
            return self.log.read(lambda state: next(reversed(rules.history(state, subject)), None))
        except AuthorizationError:
            return None

    def register_copy(self, subject: str, schema: str, type: str, references: References) -> RegisteredSchema:
        return self.add(checked_subject(subject), candidate_of(schema, type, references))

    def add(
        self, subject: str, candidate: Candidate, id: int | None = None, version: int | None = None
    ) -> RegisteredSchema:
        """Register a schema. In the mode IMPORT, it gets the given id and version."""
        return self.log.change(lambda state: rules.register(state, subject, candidate, id, version))

    def lookup(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        name, candidate = checked_subject(subject), candidate_of(schema, type, references)
        return self.log.read(lambda state: rules.lookup(state, name, candidate))

    def check_level(self, subject: str, candidate: Candidate, version: int | str | None) -> Compatibility:
        name = checked_subject(subject)
        number = None if version is None else checked_version(version)
        return self.log.read(lambda state: rules.check(state, name, candidate, number))

    def get(self, subject: str, version: int | str = "latest", *, deleted: bool = False) -> RegisteredSchema:
        name, number = checked_subject(subject), checked_version(version)
        return self.log.read(lambda state: rules.version_of(state, name, number, deleted))

    def subjects(self, *, deleted: bool = False) -> list[str]:
        return self.log.read(lambda state: rules.subjects(state, deleted))

    def subjects_of(self, id: int) -> list[str]:
        return self.log.read(lambda state: [subject for subject, _ in state.uses.get(id, ())])

    def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        name = checked_subject(subject)
        return [
            schema.version or 0
            for schema in self.log.read(lambda state: rules.existing(state, name, deleted))
        ]

    def compatibility(self, subject: str | None = None) -> str:
        return self.log.read(lambda state: rules.level_of(state, subject))

    def set_compatibility(self, level: str | None, subject: str = OMITTED) -> None:
        checked = None if level is None else checked_level(level)
        name = None if selection("subject", subject) is None else checked_subject(subject)
        self.log.change(lambda state: rules.set_level(state, name, checked))

    def delete(self, subject: str, version: int | str = OMITTED, *, permanent: bool = False) -> list[int]:
        name, number = (
            checked_subject(subject),
            None if selection("version", version) is None else checked_version(version),
        )
        return self.log.change(lambda state: rules.delete(state, name, number, permanent))

    def listen(
        self,
        host: str = "127.0.0.1",
        port: int = 8081,
        *,
        users: Mapping[str, str] | None = None,
        insecure: bool = False,
    ) -> HttpServer:
        return serve(self, host, port, users, insecure)
