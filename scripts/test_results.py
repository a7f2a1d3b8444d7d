"""Runs checks and test runners for `scripts/test`, and collects their results and times."""

import os
import re
import subprocess
import time
import xml.etree.ElementTree as ElementTree
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock

# Number of output lines that are shown of a failed check.
TAIL_LINES = 60
PROGRESS_SECONDS = 30
# A check or test that cannot do its work on this machine prints such a line, and succeeds.
SKIPPED = re.compile(r"^SKIPPED: (.*)", re.MULTILINE)
# The line of cargo-nextest for a test that has passed, with the counts of ended and of all tests.
PASSED = re.compile(r"\s*(?:PASS|LEAK) \[.*?\] \(\s*(\d+)/(\d+)\)")


def clock(seconds: float) -> str:
    """Returns minutes and seconds: 12:05."""
    return f"{round(seconds) // 60}:{round(seconds) % 60:02}"


class Progress:
    """Prints how far a long command is, but not more often than a reader needs it."""

    def __init__(self) -> None:
        self.began = self.printed = time.monotonic()

    def report(self, text: str) -> None:
        now = time.monotonic()
        if now - self.printed >= PROGRESS_SECONDS:
            self.printed = now
            print(f"{clock(now - self.began):>9}  {text}", flush=True)


@dataclass
class Ran:
    """A command that has ended."""

    status: int
    output: str
    seconds: float


def run_quietly(*command: str, **environment: str) -> Ran:
    """Runs a command, and keeps its output."""
    began = time.monotonic()
    ran = subprocess.run(
        command,
        env=os.environ | environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )
    return Ran(ran.returncode, ran.stdout, time.monotonic() - began)


def show_progress(lines: Iterable[str]) -> None:
    """Prints the output of a test runner, with a count in place of the tests that have passed."""
    progress = Progress()
    for line in lines:
        if passed := PASSED.match(line):
            progress.report(f"{passed[1]} of {passed[2]} tests")
        else:
            print(line, end="", flush=True)


@dataclass
class Results:
    """Results and durations of the tests and checks."""

    passed: int = 0
    failures: list[str] = field(default_factory=list)
    # Names, each with its reason.
    skipped: list[str] = field(default_factory=list)
    test_seconds: dict[str, float] = field(default_factory=dict)
    # Two test runners may end at the same time.
    counting: Lock = field(default_factory=Lock)

    def count_check(self, name: str, ran: Ran) -> None:
        """Counts a command as one test, and shows its output if it has failed."""
        self.test_seconds[name] = ran.seconds
        self.skipped += [f"{name}: {reason}" for reason in SKIPPED.findall(ran.output)]
        if ran.status == 0:
            self.passed += 1
            print(f"passed: {name}", flush=True)
            return
        self.failures.append(name)
        print("\n".join([*ran.output.splitlines()[-TAIL_LINES:], f"FAILED: {name}"]), flush=True)

    def run_tests(self, name: str, report: Path, *command: str, **environment: str) -> None:
        """Runs a test runner that writes a JUnit report."""
        report.unlink(missing_ok=True)
        with subprocess.Popen(
            command,
            env=os.environ | environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        ) as runner:
            show_progress(runner.stdout or [])
        with self.counting:
            failed = self.read_report(report) if report.exists() else 0
        if runner.returncode != 0 and failed == 0:
            self.failures.append(f"{name}: {command[0]} ended with {runner.returncode}")
            print(f"FAILED: {self.failures[-1]}", flush=True)

    def read_report(self, report: Path) -> int:
        """Counts the tests of a JUnit report. Returns the number of failed ones."""
        failures = []
        for case in ElementTree.parse(report).iter("testcase"):
            name = f"{case.get('classname', '')} {case.get('name', '')}"
            self.test_seconds[name] = float(case.get("time", 0))
            if case.find("failure") is not None or case.find("error") is not None:
                failures.append(name)
            elif (skipped := case.find("skipped")) is not None:
                self.skipped.append(f"{name}: {skipped.get('message')}")
            elif printed := SKIPPED.search(case.findtext("system-out", "")):
                self.skipped.append(f"{name}: {printed[1]}")
            else:
                self.passed += 1
        self.failures += failures
        return len(failures)

    def print_closing_lines(self) -> None:
        """Names what was skipped and what has failed, and counts all."""
        print()
        for name in self.skipped:
            print(f"SKIPPED: {name}")
        for name in self.failures:
            print(f"FAILED: {name}")
        print(f"{self.passed} passed, {len(self.failures)} failed, {len(self.skipped)} skipped")
