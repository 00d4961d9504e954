"""The asyncio version of `Cluster.schemas`, which runs each call in a worker thread."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from streamlog.aio.call_hooks import methods_outside_transact
from streamlog.client.handles import OMITTED
lazy from streamlog.aio.waiting import Workers
lazy from streamlog.client import schema_registry
lazy from streamlog.client.schema_registry import Compatibility, Decoded, References, RegisteredSchema
lazy from streamlog.record import Record
lazy from streamlog.runtime.http_server import HttpServer


@methods_outside_transact
class SchemaRegistry:
    """The schema registry of an asyncio cluster. Arguments and errors are those of the blocking version."""

    def __init__(self, workers: Workers, blocking: schema_registry.SchemaRegistry) -> None:
        self._workers, self._blocking = workers, blocking

    async def register(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        """Add a schema to a subject as its next version, unless the subject already has it."""
        return await self._workers.call(self._blocking.register, subject, schema, type, references)

    async def lookup(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        """Find the version of a subject that has a given schema."""
        return await self._workers.call(self._blocking.lookup, subject, schema, type, references)

    async def check(
        self,
        subject: str,
        schema: str | Mapping[str, Any],
        type: str = "AVRO",
        references: References = (),
        *,
        version: int | str | None = None,
    ) -> Compatibility:
        """Test whether a subject would accept a schema, without registering it."""
        check = partial(self._blocking.check, version=version)
        return await self._workers.call(check, subject, schema, type, references)

    async def get(
        self, subject: str, version: int | str = "latest", *, deleted: bool = False
    ) -> RegisteredSchema:
        """Return one version of a subject."""
        return await self._workers.call(partial(self._blocking.get, subject, version, deleted=deleted))

    async def by_id(self, id: int | str) -> RegisteredSchema:
        """Return the schema with an id or GUID."""
        return await self._workers.call(self._blocking.by_id, id)

    async def subjects(self, *, deleted: bool = False) -> list[str]:
        """List the subjects."""
        return await self._workers.call(partial(self._blocking.subjects, deleted=deleted))

    async def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        """List the versions of a subject."""
        return await self._workers.call(partial(self._blocking.versions, subject, deleted=deleted))

    async def compatibility(self, subject: str | None = None) -> str:
        """Return the effective compatibility level of a subject, or the default."""
        return await self._workers.call(self._blocking.compatibility, subject)

    async def set_compatibility(self, level: str | None, subject: str = OMITTED) -> None:
        """Set the compatibility level of a subject, or the default."""
        await self._workers.call(self._blocking.set_compatibility, level, subject)

    async def delete(
        self, subject: str, version: int | str = OMITTED, *, permanent: bool = False
    ) -> list[int]:
        """Delete a subject or one of its versions, and return the deleted version numbers."""
        return await self._workers.call(partial(self._blocking.delete, subject, version, permanent=permanent))

    async def decode(self, record: Record, *, key: bool = False) -> Decoded | None:
        """Decode a record's value or key if it was written with a registered schema."""
        return await self._workers.call(partial(self._blocking.decode, record, key=key))

    async def to_json(self, records: Sequence[Record]) -> list[Record]:
        """Replace the keys and values that were written with a registered schema with their JSON."""
        return await self._workers.call(self._blocking.to_json, records)

    def listen(self, host: str = "127.0.0.1", port: int = 8081, **options: Any) -> HttpServer:
        """Serve the embedded registry's REST API in background threads, and return the server."""
        return self._blocking.listen(host, port, **options)
