# Zensical's configuration. Build the site with `make docs`. Tools: pip install '.[docs]'

site_name: streamlog
site_description: An embedded Kafka for Python
docs_dir: build/docs  # docs/site_pages.py writes it.
use_directory_urls: false  # Links also work when the site is opened from disk.

theme:
  font: false  # The site loads nothing from the internet.
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

extra_css: [site.css]

markdown_extensions:
  - admonition
  - pymdownx.highlight:
      pygments_lang_class: true
  - pymdownx.superfences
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
            extensions: ["docs/site_pages.py:HideCatchAll"]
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
      - installation.md
      - quickstart.md
      - Tutorial: tutorial.md
      - Concepts and glossary: concepts.md
      - Comparison: comparison.md
  - Core:
      - topics.md
      - tables.md
      - reading.md
      - Producing and consuming: guide.md
      - Job queues: queues.md
      - Transactions and exactly-once: transactions.md
      - Multiple processes: processes.md
      - asyncio: asyncio.md
      - Testing, Testcontainers and fault injection: testing.md
      - How-to guides:
          - how-to/change-a-class.md
          - Build locks and rate limits: how-to/locks-and-rate-limits.md
          - Add a worker: how-to/add-a-worker.md
          - Retry and handle dead letters: how-to/retry-and-dead-letters.md
          - Keep a read model: how-to/keep-a-read-model.md
          - Serve a live feed: how-to/serve-a-live-feed.md
          - Run jobs from Django and FastAPI: how-to/jobs-in-django-and-fastapi.md
          - Find stuck and failed jobs: how-to/find-stuck-jobs.md
          - Test Kafka code: how-to/test-kafka-code.md
          - Benchmark a pipeline: how-to/benchmark-a-pipeline.md
  - Extensions:
      - Streams:
          - Overview: streams.md
          - Aggregations and windows: streams-aggregations.md
          - Joins: streams-joins.md
          - Custom state and timers: streams-state.md
      - SQL:
          - Overview and pull queries: sql.md
          - Streams, tables and formats: sql-streams.md
          - Persistent and push queries: sql-persistent.md
          - Functions, types and limits: sql-functions.md
          - Differences from ksqlDB: sql-differences.md
      - Schema registry, Avro and Protobuf: schemas.md
      - schema-types.md
      - Columns, Arrow and state stores: columns.md
      - Connectors:
          - Running connectors: connectors.md
          - Log files: log-files.md
          - CSV, JSON and Parquet files: csv.md
          - Databases: databases.md
          - Import a database: database-import.md
          - PostgreSQL change data capture (CDC): postgresql-cdc.md
          - File sinks, Parquet, search and HTTP: sources-and-sinks.md
          - Kafka Connect: kafka-connect.md
      - Kafka clients, authentication and TLS: listener.md
      - Running on Apache Kafka: kafka.md
      - kafka-queues.md
      - How-to guides:
          - Event sourcing: how-to/event-sourcing.md
          - Transactional outbox: how-to/transactional-outbox.md
          - Ship logs to OpenSearch: how-to/ship-logs.md
  - Operations:
      - deployment.md
      - Operating streams applications: streams-operations.md
      - streams-changes.md
      - Web console: console.md
      - Metrics, Prometheus and OpenTelemetry: metrics.md
      - Performance: performance.md
      - Durability, fsync and backups: durability.md
      - Replication and failover: replication.md
      - Mirroring: mirroring.md
      - upgrading.md
      - How-to guides:
          - Change a running application: how-to/change-a-running-application.md
          - Back up and restore: how-to/back-up-and-restore.md
          - Erase a user: how-to/erase-a-user.md
          - Move to Apache Kafka: how-to/move-to-kafka.md
  - Reference:
      - Python API:
          - Overview: api/index.md
          - Core:
              - api/cluster.md
              - api/topics.md
              - api/producer.md
              - api/consumer.md
              - api/queues.md
              - api/aio.md
              - api/testing.md
              - api/utilities.md
          - Extensions:
              - api/streams.md
              - api/sql.md
              - api/event-stores.md
              - api/schemas.md
              - api/connectors.md
          - Operations:
              - api/operations.md
      - Command line: command-line.md
      - Options: options.md
      - Errors: errors.md
      - Pitfalls and warnings: pitfalls.md
      - differences-from-kafka.md
      - Changelog: repository/CHANGELOG.md
      - Security: repository/SECURITY.md
  - Internals:
      - internals/architecture.md
      - internals/code-map.md
      - internals/turns.md
      - internals/storage-format.md
      - internals/journal.md
      - internals/replication.md
      - internals/groups.md
      - internals/share-groups.md
      - internals/holds.md
      - internals/transactions.md
      - internals/sharing.md
      - internals/kafka.md
      - internals/clients.md
      - internals/listener.md
      - internals/streams.md
      - internals/sql.md
      - internals/connectors.md
      - internals/checks.md
      - internals/simulation.md
      - internals/benchmarks.md
      - internals/performance.md
      - internals/nexmark.md
      - Contributing: repository/CONTRIBUTING.md
