"""Mocks of Karapace and of Confluent's registry. They store schemas in embedded registries, and adapt the responses.

Each difference names the source that it follows:

* Karapace 6.2 (Aiven-Open/karapace at 3bbc1f8d), under `src/karapace/api/`.
* Confluent Schema Registry (confluentinc/schema-registry at 794611bd), by class name.
"""

import json
import re
from contextlib import ExitStack
from io import BytesIO
from urllib.parse import parse_qsl, quote, unquote

import streamlog
from streamlog.runtime.http_server import HttpServer
from streamlog.schemas.server import Application


class Mock(ExitStack):
    """A server that responds like the embedded registry.

    Attributes:
        requests: The method and path of each request.
        lag: The number of reads that will find nothing, as on a follower that has not caught up.
        lost: The number of requests that will take effect, but get the response of a failing proxy.
        overrides: The status and body for the requests whose `METHOD PATH` matches a pattern.
    """

    def __init__(self):
        super().__init__()
        self.requests, self.lag, self.lost, self._clusters = [], 0, 0, {}
        self.overrides = {}
        self.url = self.enter_context(HttpServer(self._serve, feature="a mock", extra="schemas")).url

    def cluster(self, context="."):
        if context not in self._clusters:
            self._clusters[context] = self.enter_context(streamlog.open(":memory:", sync="off"))
        return self._clusters[context]

    def connect(self, path="", **options):
        return streamlog.connect(":memory:", schema_registry_url=self.url + path, **options)

    def _serve(self, environ, start_response):
        method, path = environ["REQUEST_METHOD"], environ["REQUEST_URI"].partition("?")[0]
        self.requests.append((method, path))
        body = environ["wsgi.input"].read()
        if patterns := [one for one in self.overrides if re.fullmatch(one, f"{method} {path}")]:
            status, document = self.overrides[patterns[0]]
        elif self.lag and (method == "GET" or re.fullmatch("/subjects/[^/]+", path)):
            self.lag -= 1
            status, document = 404, {"error_code": 40403 if "/schemas/" in path else 40401, "message": "no"}
        else:
            status, document = self.respond(method, path, environ["QUERY_STRING"], body)
        if self.lost:
            self.lost, status, document = self.lost - 1, 504, b"Gateway Timeout"
        start_response(f"{status} Status", [])
        return [document if isinstance(document, bytes) else json.dumps(document).encode()]

    def respond(self, method, path, query, body, context="."):
        environ = {"REQUEST_METHOD": method, "REQUEST_URI": path, "QUERY_STRING": query}
        environ |= {"CONTENT_TYPE": "application/json", "wsgi.input": BytesIO(body)}
        statuses = []
        application = Application(self.cluster(context).schemas, None, is_on_loopback=False)
        (data,) = application(environ, lambda status, _: statuses.append(int(status[:3])))
        return statuses[0], json.loads(data)


class Karapace(Mock):
    not_found = "Not Found"
    """The body for an unknown path (http_handlers/__init__.py)."""

    def respond(self, method, path, query, body):
        # routers/schemas.py has no GUIDs, and routers/compatibility.py requires a version.
        if re.fullmatch("/schemas/guids/.*|/compatibility/subjects/[^/]+/versions|/elsewhere.*", path):
            return 404, self.not_found
        if (method, path) == ("DELETE", "/config"):  # routers/config.py
            return 405, "Method Not Allowed"
        if method == "GET" and path.startswith("/config/"):  # controller.py, config_subject_get
            status, document = super().respond("GET", f"/subjects/{path[8:]}/versions", "", b"")
            if status != 200:
                return status, document
        status, document = super().respond(method, path, query, body)
        if status != 200 or not isinstance(document, dict) or "schema" not in document:
            return status, document
        # routers/requests.py: SchemaIdResponse, SchemaResponse, SchemasResponse, SubjectSchemaVersionResponse
        if method == "POST":
            names = "id" if path.endswith("/versions") else "subject version id schema schemaType"
        else:
            names = "schema schemaType references" + (" subject version id" if "/subjects/" in path else "")
        return status, {
            name: document[name] for name in names.split() if document.get(name, "AVRO") != "AVRO"
        }


class Confluent(Mock):
    """Attributes: `rule_sets` has the `ruleSet` of each id."""

    def __init__(self):
        super().__init__()
        self.rule_sets = {}

    def respond(self, method, path, query, body):
        context = "."
        if found := re.fullmatch(r"/contexts/([^/]+)(.*)", path):  # ContextFilter
            context, path = found.groups()
        if found := re.match(r"/schemas/guids/([^/]+)(/ids)?", path):
            return self._by_guid(*found.groups())
        subject = unquote(found[1]) if (found := re.search("/subjects/([^/]+)", path)) else ""
        if named := re.match(r":(\.[^:]*):(.*)", subject or dict(parse_qsl(query)).get("subject", "")):
            context = named[1]  # QualifiedSubject
            path = path.replace(found[1], quote(named[2], safe="")) if found else path
        # AbstractSchemaRegistry.getUsingContexts tries the others for a subject of the default context.
        searches = method == "GET" and context == "." and "/versions/" in path
        for context in dict.fromkeys([context, *(self._clusters if searches else ())]):  # noqa: B020
            status, document = super().respond(method, path, query, body, context)
            if status == 200:
                break
        if isinstance(document, dict) and "schema" in document:
            if document["id"] in self.rule_sets:
                document["ruleSet"] = self.rule_sets[document["id"]]
            if "subject" in document and context != ".":
                document["subject"] = f":{context}:{document['subject']}"
        return status, document

    def _by_guid(self, guid, lists_ids):
        """SchemasResource returns a SchemaString, which has no id, and a list of ContextId."""
        found = {name: cluster.schemas.find([guid])[0] for name, cluster in self._clusters.items()}
        found = {name: schema for name, schema in found.items() if schema}
        if lists_ids:
            return 200, [{"context": name, "id": schema.id} for name, schema in found.items()]
        for schema in found.values():
            return 200, {"guid": guid, "schemaType": schema.type, "schema": schema.schema}
        return 404, {"error_code": 40403, "message": "Schema not found"}
