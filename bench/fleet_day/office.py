"""The phase `office`: operators and dispatchers use the API while the fleet drives.

Each kind of work has a row of its own, so that the table shows which one delays the devices. The
fences, the access rule, the leaders and the split shards stay for the later phases.
"""

import concurrent.futures
import functools
import json
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable

from fleet_day.cluster import REGIONS, Cluster
from fleet_day.timeline import Timeline

# A work is done so often, because one delay could also be that of a compaction.
ROUNDS, ROUND_S = 3, 4
# Longest wait for one answer.
ANSWER_S = 300
POLL_S = 0.1
READ_BYTES = 1 << 20
DEPOT = {"type": "Point", "coordinates": [-3.75, 40.2]}


class Office:
    """The kinds of work. Each takes the number of its round."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def call(self, method: str, path: str, body: object = None) -> bytes:
        """Returns the last part of the answer, which for a backup is large."""
        url = f"http://127.0.0.1:{self.cluster.servers.http_ports[0]}/api/v1/{path}"
        request = urllib.request.Request(
            url, None if body is None else json.dumps(body).encode(),
            {"Content-Type": "application/json"}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=ANSWER_S) as answer:
                last = b""
                while part := answer.read(READ_BYTES):
                    last = part
                return last
        except urllib.error.HTTPError as error:
            sys.exit(f"{method} {path} was refused with {error.code}: {error.read().decode()}")

    def put_fence(self, name: str, properties: dict[str, object]) -> None:
        self.call("PUT", f"fences/{name}",
                  {"type": "Feature", "geometry": DEPOT, "properties": properties})

    def fence(self, turn: int) -> None:
        self.put_fence("yard", {"radius_m": 300 + turn, "dwell_s": 900})

    def fence_with_hours(self, turn: int) -> None:
        hours = {"hours": [f"Mon-Sun 00:0{turn}-23:59"]}
        self.put_fence("depot", {"radius_m": 300, "schedule": hours})

    def access_rule(self, turn: int) -> None:
        topics = ["#", f"unused/{turn}"]
        self.call("PUT", "access-rules/all?deny_others=true",
                  {"publish": topics, "subscribe": topics})

    def removed_user(self, turn: int) -> None:
        self.call("PUT", f"users/sold-{turn}", {"password": "not a secret"})
        self.call("DELETE", f"users/sold-{turn}")

    def search(self, turn: int) -> None:
        for path in [f"devices?q=dev-499{turn}", f"clients?search=dev-499{turn}",
                     f"subscriptions?topic=cmd/r0/dev-{turn}/lock",
                     "alerts?order=newest&limit=100"]:
            self.call("GET", path)

    def report(self, _turn: int) -> None:
        self.call("GET", "reports/visits?fence=fence-0")

    def leader_transfer(self, turn: int) -> None:
        name = f"r{turn % REGIONS}"
        shards = json.loads(self.call("GET", "shards"))["data"]
        shard = next(shard for shard in shards if shard["shard"] == name)
        voters = sorted(map(int, shard["voters"]))
        successor = voters[(voters.index(shard["leader"]) + 1) % len(voters)]
        self.call("POST", f"shards/{name}/transfer/{successor}")

    def replica_comparison(self, turn: int) -> None:
        self.call("POST", f"shards/r{turn % REGIONS}/verify")

    def backup(self, _turn: int) -> None:
        self.call("POST", "backup", {})

    def split(self, turn: int) -> None:
        self.call("POST", f"shards/r{turn % REGIONS}/split")
        deadline = time.monotonic() + ANSWER_S
        while not all(part["settled"] for part in json.loads(self.call("GET", "regions"))["data"]):
            if time.monotonic() > deadline:
                sys.exit(f"the split of r{turn % REGIONS} has not ended within {ANSWER_S} s")
            time.sleep(POLL_S)


WORKS: dict[str, Callable[[Office, int], None]] = {
    "fence": Office.fence,
    "fence-with-hours": Office.fence_with_hours,
    "access-rule": Office.access_rule,
    "removed-user": Office.removed_user,
    "search": Office.search,
    "report": Office.report,
    "leader-transfer": Office.leader_transfer,
    "replica-comparison": Office.replica_comparison,
    "backup": Office.backup,
    "split": Office.split,
}


def timed(work: Callable[[], None]) -> float:
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def sample_during(timeline: Timeline, work: Callable[[], None]) -> float:
    """Samples for a round, or until `work` is done. Returns the seconds that `work` took."""
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        done = thread.submit(timed, work)
        timeline.wait(ROUND_S)
        while not done.done():
            timeline.wait(1)
        return done.result()


def run(timeline: Timeline, names: list[str]) -> None:
    office = Office(timeline.cluster)
    for name in names:
        with timeline.phase(name) as remarks:
            seconds = [sample_during(timeline, functools.partial(WORKS[name], office, turn))
                       for turn in range(ROUNDS)]
            remarks.append(f"took up to {max(seconds):.2f} s")
