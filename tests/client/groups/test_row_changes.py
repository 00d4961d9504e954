"""The warning about shared rows, for members that cannot see each other, as in separate processes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.named_warnings import warnings_as_errors
from tests.support.waiting import until


@pytest.mark.parametrize("is_shared", [False, True])
def test_members_with_one_partition_each(cluster, is_shared):
    def count(sale):
        key = "all" if is_shared else f"total of {sale.key}"
        return key, totals.get(key, 0) + 1

    def is_balanced():
        return [len(member.assignment) for member in groups[0].members()] == [1, 1]

    sales = cluster.declare_topic("sales", key=int, value=int, partitions=2)
    totals = cluster.declare_topic("totals", key=str, value=int, table=True, partitions=2)
    groups = [cluster.consumer_group("count", [sales]) for _ in range(2)]
    with warnings_as_errors(*["lost-update"] * is_shared), ThreadPoolExecutor() as pool:
        runs = [pool.submit(cluster.process, group, count, to=totals) for group in groups]
        try:
            until(is_balanced)
            for number in range(4):
                sales.write(1, key=number % 2, partition=number % 2)
                until(lambda done=number + 1: sum(dict(totals.items()).values()) == done)
        finally:
            for group in groups:
                group.stop()
        for run in runs:
            run.result()


def test_check_resumes_when_a_second_member_joins(cluster):
    def sell(partition):
        total = totals.get("all", 0)
        sales.write(1, key=partition, partition=partition)
        until(lambda: totals.get("all") == total + 1)

    def start(group):
        return pool.submit(cluster.process, group, lambda sale: ("all", totals.get("all", 0) + 1), to=totals)

    sales = cluster.declare_topic("sales", key=int, value=int, partitions=2)
    totals = cluster.declare_topic("totals", key=str, value=int, table=True, partitions=2)
    group = cluster.consumer_group("count", [sales], heartbeat_interval_ms=100)
    with ThreadPoolExecutor() as pool:
        try:
            start(group)
            with warnings_as_errors():
                for partition in (0, 1, 0):
                    sell(partition)
            [first] = group.members()
            start(group)
            until(lambda: [len(member.assignment) for member in group.members()] == [1, 1])
            [[kept]] = [
                member.assignment for member in group.members() if member.member_id == first.member_id
            ]
            with warnings_as_errors("lost-update"):  # only the first member sees its row changed
                for partition in (kept.partition, 1 - kept.partition, kept.partition):
                    sell(partition)
        finally:
            group.stop()
