"""Record the answers of Apache Kafka in `answers.json`.

    python -m tests.laws.faults.record              the scenarios that have no answers yet
    python -m tests.laws.faults.record WORD...      those whose name contains one of the words

Each scenario runs twice, and is recorded only if both runs give the same answers.
"""

import json
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, closing
from pathlib import Path
from queue import SimpleQueue

from tests.laws.faults import answers
from tests.laws.faults.kafka import KafkaRunner
from tests.laws.faults.scenarios import Answers, Scenario, all_scenarios

CLUSTERS = 2


def store(name: str, seen: Answers) -> None:
    recorded = answers.recorded() | {name: seen}
    known = {name: recorded[name] for name in sorted(all_scenarios()) if name in recorded}
    answers.FILE.write_text(json.dumps(known, indent=1) + "\n", encoding="utf-8")


def record(scenarios: list[Scenario], runners: SimpleQueue[KafkaRunner]) -> list[str]:
    """Return the names of the scenarios that could not be recorded."""

    def run(scenario: Scenario) -> Answers | None:
        runner = runners.get()
        try:
            return runner.run(scenario)
        except Exception:
            traceback.print_exc()
            return None
        finally:
            runners.put(runner)

    first_answers: dict[str, Answers | None] = {}
    failed = []
    with ThreadPoolExecutor(CLUSTERS) as pool:
        names = {pool.submit(run, scenario): scenario.name for scenario in scenarios for _ in range(2)}
        for future in as_completed(names):
            name, seen = names[future], future.result()
            if name not in first_answers:
                first_answers[name] = seen
            elif seen is not None and seen == first_answers[name]:
                store(name, seen)
                print(f"{name}: {seen}", flush=True)
            else:
                failed.append(name)
                print(f"{name} is not recorded:\n  {first_answers[name]}\n  {seen}", flush=True)
    return failed


def main(words: list[str]) -> int:
    def is_chosen(name: str) -> bool:
        return any(word in name for word in words) if words else name not in answers.recorded()

    scenarios = [scenario for name, scenario in all_scenarios().items() if is_chosen(name)]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        runners: SimpleQueue[KafkaRunner] = SimpleQueue()
        for _ in range(min(CLUSTERS, 2 * len(scenarios))):
            runners.put(stack.enter_context(closing(KafkaRunner(directory))))
        return 1 if record(scenarios, runners) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
