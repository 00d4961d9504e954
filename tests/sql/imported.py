"""Helpers for tests that query imported files."""

from pathlib import Path

from streamlog import connectors


def import_from(cluster, source, topic: str) -> None:
    """Import the new rows of a source into a topic with two partitions."""
    cluster.create_topic(topic, 2, exist_ok=True)
    with connectors.Worker(cluster) as worker:
        worker.source(topic, source, to=topic)
        worker.run(stop_at_end=True)


def export(cluster, topic: str, sink, name: str = "export") -> None:
    with connectors.Worker(cluster) as worker:
        worker.sink(name, sink, topic)
        worker.run(stop_at_end=True)


def import_file(cluster, path: Path, topic: str, **options) -> None:
    """Import the new files of the series that a file belongs to."""
    import_from(cluster, connectors.files(path.parent / f"{topic}-*{path.suffix}", **options), topic)


def import_csv(cluster, folder: Path, topic: str, text: str) -> None:
    """Import the next CSV file of a series, whose names are TOPIC-1.csv, TOPIC-2.csv and so on."""
    path = folder / f"{topic}-{len(list(folder.glob(f'{topic}-*'))) + 1}.csv"
    path.write_text(text)
    import_file(cluster, path, topic, format="csv")
