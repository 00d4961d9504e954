"""Law 10 for queues: what happens to a job does not depend on what other jobs raise.

Each cell runs some jobs alone, and then among neighbors that keep the workers busy without end. Both runs are
simulated, and every attempt takes time, so that more retries are due than the workers can start.
"""

from collections import defaultdict
from itertools import count

from streamlog import Reject, Retry
from streamlog.testing import Simulation
from tests.laws.cells import cells
from tests.support.backend_kinds import cluster_of_kind

NEIGHBOR_COUNT = 12
OWN_COUNT = 3
DELIVERIES_MAX = 400
"""The neighbors get this many deliveries, which is several for each of them and each attempt of the others."""


def raising(error):
    def neighbor(job, enqueue):
        raise error()

    return neighbor


def replaced_after(failures):
    """Return a neighbor that adds another when it succeeds, so that there are always new jobs."""

    def neighbor(job, enqueue):
        if job.delivery_count <= failures:
            raise Retry(after=0)
        enqueue()

    return neighbor


NEIGHBORS = {
    "rate_limited": raising(lambda: Retry(after="1s", counts=False)),
    "retried_immediately": raising(lambda: Retry(after=0, counts=False)),
    "backing_off": raising(lambda: Retry(counts=False)),
    "failing_without_delay": raising(lambda: Retry(after=0)),
    "failing": raising(ValueError),
    "replaced": replaced_after(0),
    "failing_and_replaced": replaced_after(3),
}
ATTEMPTS = {
    "healthy": [None],
    "fails_twice": [ValueError(), ValueError(), None],
    "retried_immediately": [Retry(after=0), Retry(after=0), None],
    "rate_limited": [Retry(after="2s", counts=False), Retry(counts=False), None],
    "rejected": [Retry(after="1s"), Reject("no address")],
}
"""The exception of each attempt of the jobs that are compared."""
PLACES = {"same_partition": (0, 0), "later_partition": (0, 1), "earlier_partition": (1, 0)}
"""The partition of the neighbors, and that of the other jobs."""
WORKERS = {"one": (1, False), "three": (3, False), "restarting": (1, True)}
"""The number of workers, and whether their run stops after every attempt."""
PACES = {"slow": [0.2], "uneven": [0, 0, 0.2], "fast": [0.004]}
"""The durations of consecutive attempts. Fast ones make a worker fetch several jobs at a time."""


def histories(path, backend, neighbor, attempts, places, workers, pace):
    """Return the delivery counts of each job, and the failed ones with their errors."""
    simulation = Simulation(seed=1)
    with cluster_of_kind(backend, path, runtime=simulation) as cluster:
        tasks = cluster.declare_topic("tasks", value=str, partitions=2)
        jobs = cluster.share_group("work", [tasks], dead_letters="dead", delivery_count_limit=10_000)
        seen = defaultdict(list)
        deliveries = count(1)
        is_finished = False

        def enqueue_neighbor():
            tasks.write("neighbor", partition=places[0])

        def handle(job):
            nonlocal is_finished
            number = next(deliveries)
            simulation.sleep(pace[number % len(pace)])
            if job.value != "neighbor":
                seen[job.value].append(job.delivery_count)
            own_deliveries = sum(map(len, seen.values()))
            is_finished = own_deliveries == OWN_COUNT * len(attempts) or number >= limit
            if is_finished or workers[1]:
                jobs.stop()
            if job.value == "neighbor":
                neighbor(job, enqueue_neighbor)
            elif (error := attempts[len(seen[job.value]) - 1]) is not None:
                raise error

        # Fast neighbors also use up deliveries while the other jobs wait for the end of their delay.
        limit = DELIVERIES_MAX + round(3 * workers[0] * len(pace) / sum(pace))
        for _ in range(NEIGHBOR_COUNT if neighbor else 0):
            enqueue_neighbor()
        for number in range(OWN_COUNT):
            tasks.write(f"own-{number}", partition=places[1])
        while not is_finished:
            jobs.run(handle, workers=workers[0], max_backoff="0.5s")
        return dict(seen), sorted((job.value, job.error, job.attempts) for job in jobs.failed())


@cells(
    neighbor=NEIGHBORS,
    attempts=ATTEMPTS,
    places=PLACES,
    workers=WORKERS,
    pace=PACES,
    sample=24,
    where=lambda backend, workers, pace, **_: (
        backend != "kafka" and (workers, pace) != ("restarting", "fast")
    ),
)
def test_job_has_the_same_history_among_any_neighbors(
    tmp_path, backend, warned, neighbor, attempts, places, workers, pace
):
    alone = histories(tmp_path / "alone", backend, None, attempts, places, workers, pace)
    mixed = histories(tmp_path / "mixed", backend, neighbor, attempts, places, workers, pace)
    assert [len(counts) for counts in alone[0].values()] == [len(attempts)] * OWN_COUNT
    assert mixed == alone
    assert all("group 'work'" in message for message in warned.take())


def test_worker_that_restarts_after_every_job_reaches_every_partition(tmp_path):
    cell = (ATTEMPTS["healthy"], PLACES["later_partition"], WORKERS["restarting"], PACES["slow"])
    deliveries, _ = histories(tmp_path, "owner", NEIGHBORS["replaced"], *cell)
    assert deliveries == {f"own-{number}": [1] for number in range(OWN_COUNT)}
