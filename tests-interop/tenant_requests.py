"""The requests of the tests of tenants, by operation id and by field of GraphQL.

`$…` stands for a name of one fleet (`Fleet.fill_in`). A request is a path, or a path with a body.
The first request of each operation is one that the fleet itself may make.
"""

import time
from typing import Any

from tenant_data import HOUR_S, browser_keys, circle
from tenant_fleet import position

Request = str | tuple[str, Any]

BOX = "bbox=24,59,26,61"
HASH = "$$6$$" + "A" * 16 + "$$" + "A" * 86 + "=="


def of_device(path: str, query: str = "") -> list[str]:
    """A device in its region, the device that each fleet has, and both without a region."""
    return [f"{path.format(device)}?{query}{region}".rstrip("?&")
            for region in ("region=$region", "") for device in ("$only", "van")]


def by_id(path: str, *body: Any) -> list[Any]:
    paths = [path.format(name) for name in ("$id", "$only", "$name:yard", "yard")]
    return [(one, *body) for one in paths] if body else paths


# Each of them shows objects of the caller's fleet.
READS: dict[str, list[str]] = {
    "listAccessRules": ["access-rules"],
    "getAccessRule": by_id("access-rules/{}"),
    "listAlertRules": ["alert-rules"],
    "listAlerts": ["alerts", "alerts?acknowledged=true", "alerts?order=newest&type=alarm"],
    "listAcknowledgedAlerts": ["alerts/acknowledged"],
    "listChanges": ["audit?limit=1000"],
    "listClients": ["clients", "clients?details=true", "clients?search=$id"],
    "listSubscriptions": ["subscriptions", "subscriptions?topic=tenants/$name/%23",
                          "subscriptions?client=$id"],
    "listRetained": ["retained?limit=1000", "retained?topic=geo/$region/%23"],
    "getRetained": ["retained/message?topic=geo/$region/$only/position"],
    "getClient": ["clients/$id", "clients/$only"],
    "listCustomerLinks": ["customer-links"],
    "listDevices": ["devices"],
    "getDevice": of_device("devices/{}"),
    "listCommands": of_device("devices/{}/commands"),
    "explainDevice": of_device("devices/{}/explain"),
    "getTrack": of_device("devices/{}/track"),
    "getTrips": of_device("devices/{}/trips"),
    "listFences": ["fences"],
    "getFence": by_id("fences/{}"),
    "listFigures": ["figures?until=$past&device=$only&region=$region",
                    "figures?until=$past&device=van&region=$region",
                    "figures?until=$past&device=$only", "figures?until=$past&device=van",
                    *by_id("figures?until=$past&fence={}")],
    "listJobs": ["jobs"],
    "getJob": ["jobs/$job"],
    "listJobDevices": ["jobs/$job/devices"],
    "findPositions": [f"positions?{BOX}", "positions?near=25,60&limit=6",
                      "positions?near=25,60&radius_m=900", f"positions?{BOX}&at=$past",
                      "positions?near=25,60&at=$past", *by_id("positions?fence={}"),
                      "positions?fence=$id&at=$past"],
    "getPosition": [*of_device("positions/{}"), *of_device("positions/{}", "at=$past&"),
                    *of_device("positions/{}", "consistency=linearizable&")],
    "getReport": [f"reports/{kind}?from=2020-01-01{device}"
                  for kind in ("trips", "stops", "distance", "visits", "speeding", "groups",
                               "drivers")
                  for device in ("", "&device=$region/van")],
    "listReportSchedules": ["report-schedules"],
    "listTenants": ["tenants"],
    "getTenant": ["tenants/$name"],
    "getTenantUsage": ["tenants/$name/usage"],
    "exportTenantUsage": ["tenants/$name/usage.csv"],
    "listTokens": ["tokens"],
    "listUsers": ["users", "users?q=$name@"],
    "getUser": ["users/$user", "users/$only", "users/van@$name"],
    "listVehicles": ["vehicles"],
    "exportVehicles": ["vehicles.csv"],
    "getVehicle": of_device("vehicles/{}"),
    "listEarlierVehicles": of_device("vehicles/{}/earlier"),
    "metrics": ["/metrics"],
}

# Parameters that the test adds to each of these reads, if its description has them.
FILTERS = {"region": "$region", "device": "$only", "group": "$only", "fence": "$id",
           "tenant": "$name", "q": "$name-secret"}

# They show nothing of any fleet, or only the caller itself.
NEUTRAL: dict[str, list[Request]] = {
    "getAddress": ["address?near=25,60"],
    "getAlertSeverities": ["alert-severities"],
    "getConfig": ["config"],
    "getNotificationChannels": ["notification-channels"],
    "listRuleMessages": ["rule-messages", "rule-messages?rule=$id"],
    "getPushKey": ["push"],
    "listBrowsers": ["push/subscriptions"],
    "listRegions": ["regions"],
    "showSession": ["session"],
    "signInMethods": ["session/methods"],
    "signInAtProvider": [("session/oidc", {"redirect_url": "https://fleet.example/"})],
    "signInWithCode": [("session/oidc/code", {"redirect_url": "https://fleet.example/", "code": "c",
                                              "state": "s", "verifier": "v"})],
    "healthz": ["/healthz"],
    "readyz": ["/readyz"],
    "readyzOrdered": ["/readyz/ordered"],
    "openapi": ["/openapi.json"],
    "openGraphql": ["graphql"],
}

# The provider's alone.
CLOSED = """
listNodes changeNode promote rebalance listProblems addRegion removeRegion listShards splitShard
transferShard verifyShard moveShard listSinks pauseSink resumeSink replaySink stopReplay testSink
planShardRecovery recoverShard giveUpArchivedDay
getBackupSchedule createBackup noteBackup reload traceClient putTenant removeTenant
changeCopies getClusterLoad getClusterActivity getScrub scrub
""".split()

# Tests of their own make these calls.
ELSEWHERE = """
followPositions queryGraphql getCustomerView signIn signOut listCriticalAlerts putAlertSeverities
checkAccess withdrawCommand
""".split()


def writes() -> dict[str, list[Request]]:
    """In an order in which a fleet can make all of them for itself. Removals come last."""
    def link(**members: str) -> Request:
        return "customer-links", {"until": int(time.time() + HOUR_S) * 1000} | members

    def jobs(path: str) -> list[Request]:
        choices: list[dict[str, Any]] = [
            {"devices": ["$only"]}, {"devices": ["van"], "regions": ["$region"]},
            {"target": {"fence": "$id"}}, {"target": {"group": "$only"}}]
        return [(path, {"name": "open"} | choice) for choice in choices]

    def message(topic: str) -> Request:
        return "publish", {"topic": topic, "payload": position(lat=60.0001), "qos": 1,
                           "retain": True}

    def collection(name: str, **properties: Any) -> dict[str, Any]:
        features = [circle("changed", **properties) | {"id": name}]
        return {"type": "FeatureCollection", "features": features}

    def with_body(paths: list[str], body: Any) -> list[Request]:
        return [(path, body) for path in paths]

    rule = {"name": "changed", "recipients": [{"channel": "mail", "to": "new@example.com"}]}
    schedule = {"name": "changed", "recipients": ["new@example.com"]}
    bind = {"effect": "bind", "users": ["changed"], "clients": ["changed"]}
    browser = {"endpoint": "http://$web/new", "keys": browser_keys()}
    viewer = {"password_hash": HASH, "role": "viewer"}
    return {
        "testAlertRule": by_id("alert-rules/{}/test"),
        "previewAlertRule": [("rule-preview", {"devices": ["$only"]}),
                             ("rule-preview", {"regions": ["$region"]})],
        "testReportSchedule": by_id("report-schedules/{}/test"),
        "reopenAlert": ["alerts/$alert/acknowledged"],
        "acknowledgeAlert": ["alerts/$alert/acknowledged"],
        "acknowledgeAlerts": [("alerts/acknowledged", {"event_ids": ["$alert"]})],
        "sendCommand": with_body(of_device("devices/{}/commands"), {"name": "open"}),
        "addCustomerLink": [link(device="$only"), link(device="van", region="$region"),
                            link(device="van", fence="$id")],
        "previewJob": jobs("jobs/preview"),
        "addJob": jobs("jobs"),
        "subscribeBrowser": [("push/subscriptions", {"subscription": browser, "fences": ["$id"],
                                                     "devices": ["$only"]})],
        "putAlertRule": [
            *by_id("alert-rules/{}", rule), ("alert-rules/new", rule | {"regions": ["$region"]}),
            ("alert-rules/new", rule | {"fences": ["$id"]}),
            ("alert-rules/new", rule | {"recipients": [{"channel": "browser", "to": "$user"}]})],
        "putReportSchedule": [
            *by_id("report-schedules/{}", schedule),
            ("report-schedules/new", schedule | {"regions": ["$region"]}),
            ("report-schedules/new", schedule | {"report": "visits", "fence": "$id"})],
        "putVehicle": with_body(of_device("vehicles/{}"), {"name": "changed"}),
        "importVehicles": [("vehicles", b"device,region,name\n$only,$region,imported\n"),
                           ("vehicles?dry_run=true", b"device,region\n$only,$region\n"),
                           ("vehicles", b"device,name\n$only,imported\nvan,imported\n")],
        "publish": [message(topic) for topic in (
            "gps/$region/van/position", "cmd/$region/van/open", "geo/$region/van/position",
            "gps/$region/van/answer/ring", "tenants/$name/news")],
        "putFence": [*by_id("fences/{}", circle("changed")),
                     ("fences/new", circle("changed", regions=["$region"])),
                     ("fences/new", circle("changed", regions=["$name:*"])),
                     ("fences/of-$name", circle("changed", vehicle_groups=["$only"]))],
        "addFences": [("fences", collection("$id")),
                      ("fences", collection("new", regions=["$region"])),
                      ("fences?dry_run=true", collection("trial", devices=["$only"])),
                      ("fences?dry_run=true&since=1d", collection("trial", devices=["$only"]))],
        "putUser": [("users/$user", viewer), ("users/$only", viewer),
                    ("users/van@$name", viewer), ("users/new", viewer | {"tenant": "$name"}),
                    ("users/new", viewer | {"regions": ["$region"]})],
        "putAccessRule": [*by_id("access-rules/{}", bind),
                          ("access-rules/new", bind | {"tenant": "$name"})],
        "addToken": [("tokens", {"name": "new-$name", "role": "viewer", "regions": ["$region"]}),
                     ("tokens", {"name": "$id", "role": "viewer"}),
                     ("tokens", {"name": "for-$name", "role": "admin", "tenant": "$name"})],
        "importAccounts": [("accounts", {"users": [viewer | {"name": "$user"}], "rules": [bind]}),
                           ("accounts?dry_run=true", {"users": [viewer | {"name": "$only"}]})],
        "importUsers": [("users", b"user,password,role\n$user,imported,viewer\n"),
                        ("users?dry_run=true", b"user,role\n$user,viewer\n$only,viewer\n")],
        "kickClient": ["clients/$id?end_session=true", "clients/$only?end_session=true"],
        "cancelJob": ["jobs/$job/cancel"],
        "revokeCustomerLink": ["customer-links/$link"],
        "unsubscribeBrowser": ["push/subscriptions/$browser"],
        "removeAlertRule": by_id("alert-rules/{}"),
        "removeReportSchedule": by_id("report-schedules/{}"),
        "removeAccessRule": by_id("access-rules/{}"),
        "removeToken": by_id("tokens/{}"),
        "removeUser": ["users/$user", "users/$only", "users/van@$name"],
        "removeVehicle": of_device("vehicles/{}"),
        "removeFence": by_id("fences/{}"),
        "replaceFences": [("fences", collection("yard")), ("fences", collection("$id")),
                          ("fences?dry_run=true", collection("yard"))],
        "forgetDevice": of_device("devices/{}")[:3],
        "forgetSilentDevices": ["devices?silent_for=1s"],
    }


# The arguments for each field of GraphQL. The test asks for all members of its answer.
QUERIES = {
    "positions": ["(filter: {bbox: [24, 59, 26, 61]})", "(filter: {near: [25, 60]})",
                  '(filter: {fence: "$id"})', '(filter: {fence: "$id", at: "$past"})'],
    "devices": ["", '(filter: {region: "$region"})', '(filter: {fence: "$id"})',
                '(filter: {group: "$only"})', '(filter: {q: "$name-secret"})'],
    "device": ['(id: "$only", region: "$region")', '(id: "van", region: "$region")',
               '(id: "$only")', '(id: "van")'],
    "vehicles": ["", '(filter: {group: "$only"})', '(filter: {q: "$name-secret"})'],
    "vehicle": ['(device: "$only", region: "$region")', '(device: "van", region: "$region")',
                '(device: "$only")', '(device: "van")'],
    "track": ['(device: "$only", filter: {region: "$region"})', '(device: "$only")',
              '(device: "van", filter: {region: "$region"})', '(device: "van")'],
    "alerts": ["", '(filter: {region: "$region"})', '(filter: {fence: "$id"})',
               '(filter: {device: "$only"})', '(filter: {group: "$only"})'],
    "fences": [""],
    "fence": ['(id: "$id")', '(id: "$only")', '(id: "yard")'],
}
FEATURE = ('{type: "Feature", id: "$id", properties: {radius_m: 9},'
           ' geometry: {type: "Point", coordinates: [25, 60]}}')
MUTATIONS = {
    "put_fence": [f'(id: "$id", feature: {FEATURE}{more})' for more in ("", ", if_rev: 1")],
    "remove_fence": ['(id: "$id")', '(id: "$id", if_rev: 1)'],
    "put_fences": [f'(collection: {{type: "FeatureCollection", features: [{FEATURE}]}}{more})'
                   for more in ("", ", replace_all: true")],
}
SUBSCRIPTIONS = {
    "positions": ["", '(region: "$region")', '(device: "van")', '(fence: "$id")'],
    "alerts": ["", '(region: "$region")', '(device: "van")', '(fence: "$id")', '(group: "north")'],
    "devices": ["", '(region: "$region")', '(fence: "$id")', '(q: "$name-secret")'],
    "fences": [""],
}
