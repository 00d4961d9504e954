# Build the site with `make docs`, or preview it with `mkdocs serve`. Tools: pip install '.[docs]'

site_name: streamlog
site_description: An embedded Kafka for Python
use_directory_urls: false  # Links also work when the site is opened from disk.

theme:
  name: material
  font: false  # The site loads nothing from the internet.
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

extra_css: [site.css]
hooks: [docs/mkdocs_hooks.py]
exclude_docs: |
  *.py
  __pycache__/
not_in_nav: /repository/

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - admonition
  - pymdownx.highlight
  - pymdownx.superfences  # Mermaid diagrams are shown as source, because Material loads their renderer from a CDN.
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # The same anchors as on GitHub.

plugins:
  - search:
      separator: '[\s\-,:()\[\]"/]+'  # Finds words in parentheses, and keeps dotted names whole.
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            extensions: ["docs/mkdocs_hooks.py:HideCatchAll"]
            filters: ["!^_"]
            heading_level: 2
            inherited_members: true
            members_order: source
            separate_signature: true
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_heading: true

nav:
  - Getting started:
      - Overview: index.md
      - Quickstart: quickstart.md
      - Producing and consuming: guide.md
      - Differences from Kafka: differences-from-kafka.md
  - Guides:
      - Transactions and exactly-once: transactions.md
      - Testing, Testcontainers and fault injection: testing.md
      - Durability, fsync and backups: durability.md
      - Erasing data: erasing-data.md
      - Multiple processes: processes.md
      - Deployment: deployment.md
      - asyncio: asyncio.md
      - Streams, windows and event time: streams.md
      - Operating streams applications: streams-operations.md
      - Deploying a change: streams-deploying.md
      - SQL:
          - Overview and pull queries: sql.md
          - Streams, tables and formats: sql-streams.md
          - Persistent and push queries: sql-persistent.md
          - Functions, types and limits: sql-functions.md
          - Differences from ksqlDB: sql-differences.md
      - Schema registry, Avro and Protobuf: schemas.md
      - Web console: console.md
      - Columns, Arrow and state stores: columns.md
      - Connectors:
          - Running connectors: connectors.md
          - Log files: log-files.md
          - CSV and JSON files: csv.md
          - Databases: databases.md
          - PostgreSQL change data capture (CDC): postgresql-cdc.md
          - File sinks, Parquet, search and HTTP: sources-and-sinks.md
          - Kafka Connect: kafka-connect.md
      - Kafka clients, authentication and TLS: listener.md
      - Running on Apache Kafka: kafka.md
      - Replication and failover: replication.md
  - Reference:
      - Python API:
          - Overview: api/index.md
          - api/cluster.md
          - api/topics.md
          - api/producer.md
          - api/consumer.md
          - api/aio.md
          - api/testing.md
          - api/streams.md
          - api/sql.md
          - api/schemas.md
          - api/connectors.md
          - api/utilities.md
      - Command line: command-line.md
      - Options: options.md
      - Errors: errors.md
      - Metrics: metrics.md
      - Performance: performance.md
      - Changelog: repository/CHANGELOG.md
  - Internals:
      - internals/architecture.md
      - internals/turns.md
      - internals/storage-format.md
      - internals/journal.md
      - internals/replication.md
      - internals/groups.md
      - internals/transactions.md
      - internals/sharing.md
      - internals/simulation.md
      - internals/performance.md
      - Contributing: repository/CONTRIBUTING.md
