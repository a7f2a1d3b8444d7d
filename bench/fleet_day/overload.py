"""The overload campaign: the devices send more than the nodes take, which must break nothing."""

import contextlib
import subprocess
from collections.abc import Callable, Iterator

from fleet_day.timeline import Span, Timeline

OVERLOAD_S = 60
# Longest time for the positions that the devices have stored. Until then, the load is not normal.
STORED_S = 600
# The limits: the share of the best rate, the time back to normal, and the growth of memory.
RATE_SHARE_MIN, NORMAL_S, MEMORY_FACTOR_MAX = 0.9, 60, 1.25
# The nodes are behind if they acknowledge less than this share of the offered positions.
BEHIND_SHARE = 0.8


def run(timeline: Timeline, interval_s: int, factors: list[float],
        is_normal: Callable[[Span], bool], has_caught_up: Callable[[Span], bool]) -> list[str]:
    """Raises the load by each of the factors in turn. Returns what the nodes have done wrong.
    `is_normal` judges the devices, and `has_caught_up` also the consumer."""
    failures, first = [], len(timeline.phases)
    best_rate, megabytes_max = 0.0, None
    for factor in sorted(factors):
        timeline.load.order(f"interval {round(1000 * interval_s / factor)}")
        # A device takes the new interval with its next position.
        timeline.wait(interval_s)
        with timeline.phase(f"load × {factor:g}"):
            timeline.wait(OVERLOAD_S)
        span, _ = timeline.phases[-1]
        rate, offered = span.rate("puback"), span.online * factor / interval_s
        best_rate = max(rate, best_rate)
        if rate < RATE_SHARE_MIN * best_rate:
            failures.append(f"{span.name}: the rate fell to {rate / best_rate:.0%} of the best one")
        if rate < BEHIND_SHARE * offered:
            megabytes_max = megabytes_max or MEMORY_FACTOR_MAX * span.megabytes
            if span.megabytes > megabytes_max:
                failures.append(f"{span.name}: memory grew to {span.megabytes:,.0f} MB")
            if timeline.overloaded_nodes() == 0:
                failures.append(f'{span.name}: no node says "overloaded"')
    with timeline.phase("stored positions") as remarks:
        timeline.load.order(f"interval {1000 * interval_s}")
        timeline.wait(STORED_S, is_normal)
        if not is_normal(timeline.samples[-1]):
            remarks.append("the devices still have a backlog, so the load is not normal yet: "
                           "choose a lower --overload for this machine")

    def has_recovered(second: Span) -> bool:
        return has_caught_up(second) and timeline.overloaded_nodes() == 0

    with timeline.phase("recovery") as remarks:
        timeline.wait(NORMAL_S, has_recovered)
        if megabytes_max is None:
            remarks.append("the brokers were never far behind: choose a higher --overload")
    if not has_recovered(timeline.samples[-1]):
        failures.append(f"the nodes were not back to normal after {NORMAL_S} s")
    return failures + [f"{span.name}: {remarks}" for span, remarks in timeline.phases[first:]
                       if span.disturbances]


@contextlib.contextmanager
def busy_processes(count: int) -> Iterator[None]:
    """Lets other processes compete for the cores. Each ends at the latest with this one."""
    loop = "while kill -0 $PPID; do :; done"
    processes = [subprocess.Popen(["sh", "-c", loop]) for _ in range(count)]
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()


def judge_morning(span: Span, remarks: str) -> list[str]:
    """Returns what the nodes have done wrong in an overloaded morning. They may refuse devices."""
    return [f"morning: {remarks}"] if span.disturbances > span.figures.counts["refused"] else []
