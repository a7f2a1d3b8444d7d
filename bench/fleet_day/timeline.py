"""Samples the load and the brokers during the day, and prints progress, the table and the chart."""

import contextlib
import dataclasses
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from brokers import cell, print_head, print_row

from fleet_day.cluster import Cluster
from fleet_day.load import Figures, Load
from fleet_day.memory_latency import MemoryLatency

# Seconds between two lines of progress.
PROGRESS_S = 10
POLL_S = 0.01
CHART_COLUMNS, BARS = 80, " ▁▂▃▄▅▆▇█"
OVERLOADED = 'meridian_problems{code="overloaded"}'
# From so many stolen cores on, the host has a part in the delays of a span.
STOLEN_CORES_MIN = 0.05


@dataclasses.dataclass
class Span:
    """A part of the day. `online` and `megabytes` are those at its end."""

    name: str = ""
    seconds: float = 0
    cpu_s: float = 0
    load_cpu_s: float = 0
    online: int = 0
    megabytes: float = 0
    figures: Figures = dataclasses.field(default_factory=Figures)
    # For a whole phase: how often connections have ended, leaders have changed, and the like.
    disturbances: int = 0
    # For a whole phase: see `connect_rate`.
    connects_per_s: float = 0
    # See `stolen_seconds`.
    stolen_s: float = 0
    # See `MemoryLatency`.
    read_ns: float = 0

    def rate(self, kind: str) -> float:
        return self.figures.total(kind) / self.seconds

    def cpu_us(self) -> float | None:
        """CPU time of all brokers for a position."""
        positions = self.figures.total("puback")
        return self.cpu_s * 1e6 / positions if positions else None

    def steal_remarks(self) -> list[str]:
        cores = self.stolen_s / self.seconds
        return [f"{cores:.2f} cores of steal time"] if cores >= STOLEN_CORES_MIN else []


def stolen_seconds() -> float:
    """The time for which the host of this virtual machine has kept its processors waiting."""
    return int(Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")


def joined(spans: list[Span]) -> Span:
    whole = Span(spans[0].name, sum(span.seconds for span in spans),
                 sum(span.cpu_s for span in spans), sum(span.load_cpu_s for span in spans),
                 spans[-1].online, spans[-1].megabytes)
    for span in spans:
        whole.stolen_s += span.stolen_s
        whole.read_ns += span.read_ns / len(spans)
        whole.figures.add(span.figures)
    return whole


def connect_rate(spans: list[Span]) -> float:
    """New connections each second, from the first span with one to the last."""
    with_connects = [at for at, span in enumerate(spans) if span.figures.total("connect")]
    if not with_connects:
        return 0
    return joined(spans[with_connects[0]:with_connects[-1] + 1]).rate("connect")


class Timeline:
    """The seconds of a day so far, and its finished phases."""

    def __init__(self, cluster: Cluster, load: Load) -> None:
        self.cluster, self.load = cluster, load
        self.samples: list[Span] = []
        # Each with its remarks.
        self.phases: list[tuple[Span, str]] = []
        self.name = ""
        self.memory_latency = MemoryLatency()
        self.begun = time.monotonic()
        self.last = (self.begun, cluster.usage()[0], load.cpu_seconds(), stolen_seconds())

    def sample(self) -> None:
        cpu_s, megabytes = self.cluster.usage()
        now = (time.monotonic(), cpu_s, self.load.cpu_seconds(), stolen_seconds())
        seconds, cpu_s, load_cpu_s, stolen_s = (
            new - old for new, old in zip(now, self.last, strict=True))
        online, figures = self.load.take()
        self.last = now
        self.samples.append(Span(self.name, seconds, cpu_s, load_cpu_s, online, megabytes, figures,
                                 stolen_s=stolen_s, read_ns=self.memory_latency.nanoseconds()))
        if len(self.samples) % PROGRESS_S == 0:
            span = joined(self.samples[-PROGRESS_S:])
            print(f"{now[0] - self.begun:5.0f} s  {self.name}: {online:,} connected, "
                  f"{span.rate('puback'):,.0f} positions/s, "
                  f"PUBACK p99 {cell(span.figures.quantile_ms('puback', 0.99))} ms, "
                  f"{span.cpu_s / span.seconds:.2f} cores, {megabytes:,.0f} MB",
                  f"{span.read_ns:.0f} ns for a read",
                  *span.steal_remarks(), sep=", ", file=sys.stderr, flush=True)
            self.cluster.exit_after_panic()

    def seconds_to_sample(self) -> float:
        # The devices report each second, so samples in the middle of a second get one report.
        return 1 - (time.monotonic() - self.begun - 0.5) % 1

    def poll(self, seconds: int, is_over: Callable[[], bool]) -> None:
        """Like `wait`, but also ends between two samples."""
        for _ in range(seconds):
            due = time.monotonic() + self.seconds_to_sample()
            while time.monotonic() < due:
                if is_over():
                    return
                time.sleep(POLL_S)
            self.sample()

    def wait(self, seconds: float, is_over: Callable[[Span], bool] = lambda _: False) -> None:
        """Samples for `seconds`, or until a sample ends the wait."""
        for _ in range(round(seconds)):
            time.sleep(self.seconds_to_sample())
            self.sample()
            if is_over(self.samples[-1]):
                return

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[list[str]]:
        """Makes a row of the table from the samples in the block, which may add remarks."""
        self.name, first = name, len(self.samples)
        terms, offline = self.cluster.terms(), self.cluster.offline_alerts()
        warnings = self.cluster.warnings()
        remarks: list[str] = []
        yield remarks
        span = joined(self.samples[first:])
        span.connects_per_s = connect_rate(self.samples[first:])
        counts = {"connections ended by a broker": span.figures.counts["ended"],
                  "connections of the consumer ended": span.figures.counts["consumer_ended"],
                  "failed attempts to connect": span.figures.counts["refused"],
                  "changes of leaders": self.cluster.terms() - terms,
                  "`deviceOffline`": self.cluster.offline_alerts() - offline}
        span.disturbances = round(sum(counts.values()))
        counts['nodes say "overloaded"'] = self.overloaded_nodes()
        remarks += [f"{count:,.0f} {what}" for what, count in counts.items() if count]
        remarks += span.steal_remarks()
        for text, count in (self.cluster.warnings() - warnings).items():
            print(f"{'':9}{name}: {count} × {text}", file=sys.stderr)
        self.phases.append((span, "; ".join(remarks)))

    def overloaded_nodes(self) -> int:
        return round(sum(self.cluster.metric(OVERLOADED).values()))

    def print_table(self) -> None:
        print_head(["phase"], ["s", "connected", "connects/s", "positions/s", "PUBACK p50, ms",
                               "p99", "longest", "alert p99", "CPU for a position, µs", "cores",
                               "cores of the load", "MB of a broker", "read of memory, ns"])
        for span, _ in self.phases:
            delays = [("puback", 0.5), ("puback", 0.99), ("puback", 1), ("alert", 0.99)]
            print_row([span.name, f"{span.seconds:,.0f}", f"{span.online:,}",
                       f"{span.connects_per_s:,.0f}", f"{span.rate('puback'):,.0f}",
                       *(cell(span.figures.quantile_ms(*delay)) for delay in delays),
                       *map(cell, [span.cpu_us(), span.cpu_s / span.seconds,
                                   span.load_cpu_s / span.seconds, span.megabytes,
                                   span.read_ns])])
        print()
        for span, remarks in self.phases:
            if remarks:
                print(f"- {span.name}: {remarks}")

    def print_chart(self) -> None:
        step = -(-len(self.samples) // CHART_COLUMNS)
        columns = [joined(self.samples[at:at + step]) for at in range(0, len(self.samples), step)]
        rows: dict[str, Callable[[Span], float]] = {
            "connected": lambda span: span.online,
            "positions/s": lambda span: span.rate("puback"),
            "PUBACK p99, ms": lambda span: span.figures.quantile_ms("puback", 0.99) or 0,
            "cores": lambda span: span.cpu_s / span.seconds,
            "MB of a broker": lambda span: span.megabytes,
            "read, ns": lambda span: span.read_ns,
        }
        print(f"\n```text\n{'':15}{step} s for each column, from 0 to the value on the right")
        for name, value_of in rows.items():
            values = list(map(value_of, columns))
            top = max(values) or 1
            bars = "".join(BARS[-int(-value / top * (len(BARS) - 1) // 1)] for value in values)
            print(f"{name:15}{bars} {cell(top)}")
        marks = ""
        for at, column in enumerate(columns):
            if at == 0 or column.name != columns[at - 1].name:
                marks = f"{marks:{at}.{at}}|{column.name}"
        print(f"{'':15}{marks}\n```")
