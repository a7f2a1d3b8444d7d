"""The features that a tenant uses at their limits.

Each function prepares the node, and returns one use of the feature, which the benchmark repeats.
A use gets the number of its repetition.
"""

import datetime
import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .tenant import Tenant, encode, fix

Use = Callable[[int], object]
# The limits of a tenant. That of devices is the one of a job.
DEVICES = 10_000
VEHICLES = USERS = RULES = 20_000
OVERLAPPING_FENCES = 1000
FENCES = 40_000
ALERT_RULES = 20
MESSAGE_FIXES = 21_000
HASH = "$6$" + "A" * 16 + "$" + "A" * 86 + "=="


def circles(count: int, radius_m: int, spacing: float = 0, **properties: Any) -> bytes:
    """Fences in rows of 200, `spacing` degrees apart."""
    places = [[round(25 + number % 200 * spacing, 3), round(60 + number // 200 * spacing, 3)]
              for number in range(count)]
    return encode({"type": "FeatureCollection", "features": [
        {"type": "Feature", "id": f"f{number}", "properties": {"radius_m": radius_m} | properties,
         "geometry": {"type": "Point", "coordinates": place}}
        for number, place in enumerate(places)]})


def at_once(count: int, use: Use) -> None:
    with ThreadPoolExecutor(count) as threads:
        list(threads.map(use, range(count)))


def add_devices(tenant: Tenant, count: int = DEVICES) -> None:
    now = time.time()
    messages = [(tenant.topic(f"d{number}"), fix(now - 60, 60 + number / 1e5))
                for number in range(count)]
    at_once(8, lambda first: tenant.publish(messages[first::8]))


def track(count: int) -> bytes:
    """Goes up and down a street of 5 km, and ends now."""
    begun = time.time() - 3 * count
    return encode([fix(begun + 3 * step, 60 + abs(step % 200 - 100) / 2000)
                   for step in range(count)])


def vehicle_file(tenant: Tenant, driver: str) -> bytes:
    rows = (f"d{number},{tenant.region},Van {number},g{number % 10},{driver}\n"
            for number in range(VEHICLES))
    return ("device,region,name,group,driver\n" + "".join(rows)).encode()


def long_messages(tenant: Tenant) -> Use:
    """4 messages of 21,000 positions at once"""
    payload = track(MESSAGE_FIXES)
    return lambda turn: at_once(
        4, lambda number: tenant.publish([(tenant.topic(f"d{turn}-{number}"), payload)]))


def overlap(tenant: Tenant) -> Use:
    """messages of 2,000 positions inside 1,000 fences"""
    tenant.call("POST", "fences", circles(OVERLAPPING_FENCES, 20_000))
    payload = track(2000)
    return lambda turn: tenant.publish([(tenant.topic(f"d{turn}"), payload)])


def fences(tenant: Tenant) -> Use:
    """replace 40,000 fences"""
    files = [circles(FENCES, radius_m, 0.005) for radius_m in (100, 110)]
    return lambda turn: tenant.call("PUT", "fences", files[turn % 2])


def wrong_files(tenant: Tenant) -> Use:
    """4 MB of mistakes as fences, accounts and GraphQL"""
    wrong = [{"a": 0}] * 500_000
    bodies = [("fences?dry_run=true", encode({"type": "FeatureCollection", "features": wrong})),
              ("accounts", encode({"users": wrong})),
              ("graphql", encode({"query": "{ __typename }", "variables": {"list": wrong}}))]
    return lambda turn: tenant.call("POST", *bodies[turn % 3], refusals=(400, 413, 422))


def users(tenant: Tenant) -> Use:
    """import 20,000 users"""
    files = [encode({"users": [{"name": f"u{number}@{tenant.name}", "password_hash": HASH,
                                "role": role} for number in range(USERS - 1)]})
             for role in ("viewer", "dispatcher")]
    return lambda turn: tenant.call("POST", "accounts", files[turn % 2])


def add_rules(tenant: Tenant, count: int) -> None:
    """Each rule is for all clients."""
    tenant.call("POST", "accounts?deny_others=true", {"rules": [
        {"publish": [tenant.topic(f"d{number}")], "subscribe": [f"cmd/{tenant.region}/d{number}/#"]}
        for number in range(count)]})


def rules(tenant: Tenant) -> Use:
    """500 connections under 20,000 access rules"""
    add_rules(tenant, RULES)

    def use(_: int) -> None:
        for peer in tenant.connect_many("d", 500):
            peer.close()
    return use


def rule_changes(tenant: Tenant) -> Use:
    """change one of 20,000 access rules of 500 connections"""
    add_rules(tenant, RULES - 1)
    peers = tenant.connect_many("d", 500)
    # The use names the connections, so that they stay open as long as it exists.
    return lambda turn: tenant.call("PUT", "access-rules/one",
                                    {"publish": [tenant.topic(f"d{len(peers) + turn}")]})


def alert_rules(tenant: Tenant) -> Use:
    """alarms of 2,000 devices under 20 rules with 1,000 patterns each"""
    # Only the last pattern matches, so each alarm is compared with all.
    patterns = [f"*x{number}*" for number in range(999)] + ["d*"]
    for number in range(ALERT_RULES):
        tenant.call("PUT", f"alert-rules/r{number}", {
            "name": f"Rule {number}", "types": ["alarm"], "devices": patterns, "interval_s": 1,
            "recipients": [{"channel": "page"}]})
    return lambda turn: tenant.publish(
        [(tenant.topic(f"d{number}"), fix(time.time(), alarm=("sos", "vibration")[turn % 2]))
         for number in range(2000)])


def vehicles(tenant: Tenant) -> Use:
    """import 20,000 vehicles"""
    files = [vehicle_file(tenant, driver) for driver in "AB"]
    return lambda turn: tenant.call("POST", "vehicles", files[turn % 2])


def groups(tenant: Tenant) -> Use:
    """move one of 20,000 vehicles between groups with fences"""
    tenant.call("POST", "vehicles", vehicle_file(tenant, "A"))
    tenant.call("POST", "fences", circles(10, 100, 0.01, vehicle_groups=["g1"]))
    path = f"vehicles/d0?region={tenant.region}"
    return lambda turn: tenant.call("PUT", path, {"group": f"g{turn % 2}"})


def lists(tenant: Tenant) -> Use:
    """list 10,000 devices, positions and retained messages"""
    add_devices(tenant)
    paths = ["devices?", "positions?bbox=24,59,26,61&", "positions?near=25,60&", "retained?"]
    return lambda turn: tenant.call("GET", f"{paths[turn % 4]}limit={DEVICES}")


def past(tenant: Tenant) -> Use:
    """past positions of 10,000 devices, and a rehearsal of a fence"""
    add_devices(tenant)

    def use(_: int) -> None:
        tenant.call("GET", f"positions?near=25,60&at={int(time.time())}&limit={DEVICES}")
        tenant.call("POST", "fences?dry_run=true&since=1d", circles(1, 20_000))
    return use


def reports(tenant: Tenant) -> Use:
    """4 reports at once, about 1,000 of 10,000 devices"""
    add_devices(tenant)
    today = datetime.datetime.now(datetime.UTC).date()
    path = f"reports/trips?from={today}" + "".join(f"&device=d{number}" for number in range(1000))
    return lambda _: at_once(4, lambda _: tenant.call("GET", path))


def jobs(tenant: Tenant) -> Use:
    """a job for 10,000 devices"""
    add_devices(tenant)

    def use(_: int) -> None:
        job = tenant.call("POST", "jobs", {"name": "lock", "target": {"bbox": [24, 59, 26, 61]}})
        time.sleep(3)
        tenant.call("POST", f"jobs/{json.loads(job)['id']}/cancel")
    return use


def retained(tenant: Tenant) -> Use:
    """retained messages, up to 100,000"""
    return lambda turn: tenant.publish(
        [(f"tenants/{tenant.name}/{turn % 100}/{number}", b"x" * 100) for number in range(999)],
        retain=True)


def erasure(tenant: Tenant) -> Use:
    """erase 10,000 devices"""
    add_devices(tenant)
    return lambda _: tenant.call("DELETE", "devices?silent_for=0s")


FEATURES: dict[str, Callable[[Tenant], Use]] = {
    feature.__name__.replace("_", "-"): feature
    for feature in (long_messages, overlap, fences, wrong_files, users, rules, rule_changes,
                    alert_rules, vehicles, groups, lists, past, reports, jobs, retained, erasure)}
