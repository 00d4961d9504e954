"""Run a source to its end."""

from streamlog import connectors
from streamlog.client.declarations.descriptions import description_of

VISITS = (
    "CREATE TABLE t (id INT PRIMARY KEY, code VARCHAR(9) UNIQUE, mail VARCHAR(9) UNIQUE, patient INT)",
    "INSERT INTO t VALUES (1, 'a', 'x', 7), (2, 'b', NULL, 7)",
)


def copy(cluster, source, to="t", name="source", **options):
    with connectors.Worker(cluster) as worker:
        worker.source(name, source, to=to, **options)
        worker.run(stop_at_end=True)
    return worker


def described(cluster, source, name="import"):
    copy(cluster, source, name=name)
    return description_of(cluster, "t")
