# The hooks use the tools of the development environment, so they agree with `make lint`.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: ruff check --fix --force-exclude
        language: system
        types: [python]
      - id: ruff-format
        name: ruff format
        entry: ruff format --force-exclude
        language: system
        types: [python]
      - id: import-linter
        name: lint-imports
        entry: lint-imports
        language: system
        files: ^streamlog/.*\.py$
        pass_filenames: false
      - id: mypy
        name: mypy
        entry: mypy --strict streamlog pytest_streamlog.py
        language: system
        files: ^(streamlog/.*|pytest_streamlog)\.py$
        pass_filenames: false
