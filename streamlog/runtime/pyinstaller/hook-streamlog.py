"""Bundle the modules that streamlog imports by name, and leave out the extras that the program does not import."""

from pathlib import Path

_PACKAGE = Path(__file__).parents[2]
_TOOLS = ("__main__", "benchmarking", "cli", "testing", "pyinstaller")
"""A program that needs one of these has an import statement for it."""

_modules = [path.relative_to(_PACKAGE).with_suffix("").parts for path in sorted(_PACKAGE.rglob("*.py"))]
hiddenimports = [
    ".".join(["streamlog", *parts]).removesuffix(".__init__")
    for parts in _modules
    if set(parts).isdisjoint(_TOOLS)
]
hiddenimports += ["streamlog._native._speedups", "bz2", "lzma", "zoneinfo"]
warn_on_missing_hiddenimports = False  # the C extension is optional

excludedimports = [
    *(
        "confluent_kafka",
        "cramjam",
        "psycopg",
        "numpy",
        "pyarrow",
        "pydantic",
        "opentelemetry",
        "prometheus_client",
    ),
    *("flask", "jinja2", "werkzeug", "avro", "fastavro", "google.protobuf", "jsonschema", "referencing"),
]
"""This applies only to streamlog's own import statements."""

datas = [(str(_PACKAGE / "ui" / name), f"streamlog/ui/{name}") for name in ("static", "templates")]
