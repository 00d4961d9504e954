# Run `make quick` before a commit. docs/internals/checks.md describes each target. Tools: pip install -e '.[dev]'

.PHONY: speedups sanitized quick check lint test races guests storm long sim mutations clients browser bench docs format ci

speedups:
	python hatch_build.py

sanitized:
	python -m tests.support.sanitized

SINCE ?= main

quick: lint
	pytest -q tests --changed-since=$(SINCE)

check: lint test

lint:
	ruff format --check .
	ruff check .
	lint-imports
	mypy --strict streamlog pytest_streamlog.py

test:
	pytest -q tests

races:
	pytest -q -n 3 --switch-interval 1e-5 -m "not (long or storm or kafka or systems)" \
		tests/aio tests/backends/local tests/broker tests/client tests/cluster tests/spec tests/wire

guests:
	pytest -q -n 3 --through-guest -m "not (long or storm or kafka or systems)" \
		tests/aio tests/client tests/spec tests/sql tests/streams

storm:
	pytest -q -n 3 -m "storm and not long" tests

long:
	pytest -q -m "long or not long" --hypothesis-profile=random tests

sim:
	python -m streamlog.testing.hunt --seeds 0-99

mutations:
	python -m tests.sim.mutations

clients:
	pytest -q -m "long or not long" tests/integration/clients

browser:
	pytest -q -m browser tests/ui

bench:
	pytest -q benchmarks -m "benchmark or not benchmark" --benchmark-only

docs:
	python docs/site_pages.py
	zensical build --strict --clean

format:
	ruff check --fix .
	ruff format .

ci:
	.ci/run
