"""The REST API's errors begin with Confluent's wording, on which other projects' tests assert."""

from tests.schemas.samples import http

INT, STRING = {"schema": '"int"'}, {"schema": '"string"'}
STEPS = [
    ("POST", "/subjects/b", INT, "Subject 'b' not found."),
    ("GET", "/subjects/b/versions/latest", None, "Subject 'b' not found."),
    ("GET", "/subjects/a/versions/2", None, "Version 2 not found."),
    ("GET", "/subjects/a/versions/0", None, "The specified version '0' is not a valid version id."),
    ("GET", "/schemas/ids/9", None, "Schema 9 not found"),
    ("POST", "/subjects/a", STRING, "Schema not found"),
    (
        "POST",
        "/subjects/a/versions",
        STRING,
        "Schema being registered is incompatible with an earlier schema",
    ),
    ("POST", "/subjects/a/versions", {"schema": "{"}, "Invalid schema"),
    ("GET", "/config/a", None, "Subject 'a' does not have subject-level compatibility configured"),
    ("DELETE", "/subjects/a?permanent=true", None, "Subject 'a' was not deleted first before"),
]


def test_errors_begin_with_confluents_wording(streamlog_cluster, schema_registry_url):
    streamlog_cluster.schemas.register("a", '"int"')
    for method, path, body, start in STEPS:
        assert http(schema_registry_url, method, path, body)[1]["message"].startswith(start)
    assert "its latest is 1" in http(schema_registry_url, "GET", "/subjects/a/versions/2")[1]["message"]
