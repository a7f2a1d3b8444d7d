"""Fleets with equal names and places, each with a marker of its own in every kind of object."""

import base64
import re
import subprocess
import time
from dataclasses import dataclass, field
from string import Template
from typing import Any

from plain_node import until
from receivers import DECRYPT
from tenant_fleet import Api, Client, add_tenant, add_user, position, sign_in

# The name of one tenant begins with that of the other, as its ids and regions then do.
TENANTS = ("otter", "otters")
PROVIDER = "hoster"
HOUR_S = 3600


@dataclass
class Fleet:
    """The objects of a tenant, or those that the provider has for itself."""

    name: str
    api: Api
    is_tenant: bool = True
    # The ids that the node has chosen, and other values that a request cannot derive from `name`.
    chosen: dict[str, str] = field(default_factory=dict)

    @property
    def region(self) -> str:
        return f"{self.name}:hel" if self.is_tenant else self.name

    @property
    def secret(self) -> str:
        """The marker in the contents of objects."""
        return f"{self.name}-secret"

    def whole_id(self, short: str) -> str:
        return f"{self.name}:{short}" if self.is_tenant else short

    def user(self, short: str) -> str:
        return f"{short}@{self.name}" if self.is_tenant else short

    def fill_in(self, template: str) -> str:
        """`van` and `yard` are names in each fleet. `$only` is a name in this fleet alone."""
        only = f"only-{self.name}"
        return Template(template).substitute(
            self.chosen, name=self.name, region=self.region, only=only, id=self.whole_id(only),
            user=self.user(only))

    def is_named_in(self, text: str) -> bool:
        return bool(re.search(rf"{self.name}(?!s)", text))

    def ghost(self) -> Fleet:
        """A fleet that does not exist, with names of the same form and length."""
        chosen = {kind: value if kind in ("web", "past") else value[:-1] + "99999"
                  if kind == "alert" else value[:-6] + "999999"
                  for kind, value in self.chosen.items()}
        return Fleet(self.name[::-1], self.api, self.is_tenant, chosen)

    def as_ghost(self, text: str) -> str:
        """`text` with the names of the ghost instead of those of this fleet."""
        ghost = self.ghost()
        for kind, value in self.chosen.items():
            text = re.sub(rf"{re.escape(value)}\b", ghost.chosen[kind], text)
        return re.sub(rf"{self.name}(?!s)", ghost.name, text)


def add_fleets(provider: Api) -> list[Fleet]:
    """Adds both tenants. The provider's fleet is the last one."""
    fleets = [Fleet(name, add_tenant(provider, name, f"{name}:hel", f"{name}:oulu"))
              for name in TENANTS]
    add_user(provider, PROVIDER, role="admin")
    fleets.append(Fleet(PROVIDER, sign_in(provider.node, PROVIDER), is_tenant=False))
    for fleet in fleets:
        add_user(fleet.api, fleet.user("van"))
        for fence in "yard", fleet.fill_in("$only"):
            fleet.api.done("PUT", f"fences/{fence}", circle(fleet.secret, **own_regions(fleet)))
    return fleets


def own_regions(fleet: Fleet) -> dict[str, list[str]]:
    """A tenant names no regions, so that the node alone must confine its object."""
    return {} if fleet.is_tenant else {"regions": [fleet.region]}


def circle(name: str, **properties: Any) -> dict[str, Any]:
    return {"type": "Feature", "properties": {"name": name, "radius_m": 500} | properties,
            "geometry": {"type": "Point", "coordinates": [25, 60]}}


def as_browser(*message: bytes) -> str:
    """The public key of the browsers, or the text of a message to one of them."""
    command = ["node", "-e", DECRYPT, "17" * 32, *(part.hex() for part in message)]
    return subprocess.check_output(command, encoding="utf-8")


def browser_keys() -> dict[str, str]:
    return {"p256dh": as_browser(), "auth": base64.urlsafe_b64encode(bytes(16)).decode()[:22]}


def add_settings(fleet: Fleet, web_host: str) -> None:
    """Adds the objects that need no device."""
    api, secret, only, regions = fleet.api, fleet.secret, fleet.fill_in("$only"), own_regions(fleet)
    add_user(api, fleet.user(only), role="viewer", regions=[fleet.region])
    earlier = f"since=0&until={int(time.time()) - 24 * HOUR_S}"
    for device in "van", only:
        api.done("PUT", f"vehicles/{device}?region={fleet.region}",
                 {"name": secret, "group": "north" if device == "van" else only})
        api.done("PUT", f"vehicles/{device}?region={fleet.region}&{earlier}", {"driver": secret})
    address = f"{fleet.name}@example.com"
    for name in "yard", only:
        api.done("POST", "tokens", {"name": name, "role": "viewer", "regions": [fleet.region]})
        api.done("PUT", f"access-rules/{name}",
                 {"effect": "bind", "users": [f"{secret}-{name}"], "clients": [f"{secret}-*"]})
        api.done("PUT", f"report-schedules/{name}",
                 {"name": secret, "recipients": [address]} | regions)
        api.done("PUT", f"alert-rules/{name}", {
            "name": secret, "types": ["alarm"], "interval_s": 1,
            "recipients": [{"channel": "mail", "to": address}]} | regions)
    subscription = {"endpoint": f"http://{web_host}/{fleet.name}", "keys": browser_keys()}
    browser = api.done("POST", "push/subscriptions",
                       {"subscription": subscription, "types": ["alarm"]})
    past = str(int(time.time()) - 2 * HOUR_S)
    fleet.chosen |= {"browser": browser["id"], "web": web_host, "past": past}


def drive(fleet: Fleet) -> None:
    """Both devices were in the yard for hours, have left it, and come back with an alarm."""
    load = {"load": fleet.secret}
    way = [(4 * HOUR_S, 60.02), (4 * HOUR_S - 200, 60), (200, 60.04), (100, 60.02)]
    for device in "van", fleet.fill_in("$only"):
        # In one message, so that no figures are made of a part and revised later.
        fixes = ",".join(position(age_s, lat=lat, attrs=load) for age_s, lat in way)
        fleet.api.done("POST", "publish", {"topic": f"gps/{fleet.region}/{device}/position",
                                           "qos": 1, "payload": f"[{fixes}]"})
        fleet.api.report(fleet.region, device, alarm=fleet.secret, attrs=load)


def wait_for_figures(fleet: Fleet) -> None:
    """The figures of fences are summed every ten seconds."""
    path = fleet.fill_in("figures?fence=$id&region=$region&until=$past")
    until(lambda: {row["devices"] for row in fleet.api.get(path)["data"]} == {2})


def add_work(fleet: Fleet) -> Client:
    """Adds the objects about devices. Returns a client that stays connected."""
    api, secret, only, region = fleet.api, fleet.secret, fleet.fill_in("$only"), fleet.region

    def alarms() -> list[Any]:
        found = api.get(f"alerts?type=alarm&region={region}")["data"]
        return found if len(found) == 2 else []

    alert = until(alarms)[0]["event_id"]
    api.done("PUT", f"alerts/{alert}/acknowledged")
    for device in "van", only:
        api.done("POST", f"devices/{device}/commands?region={region}",
                 {"name": "ring", "payload": secret})
        link = api.done("POST", "customer-links", {
            "device": device, "region": region, "label": secret,
            "until": int(time.time() + HOUR_S) * 1000})
    job = api.done("POST", "jobs", {"name": "lock", "payload": secret,
                                    "target": {"bbox": [24, 59, 26, 61]}} | own_regions(fleet))
    until(lambda: api.get(f"jobs/{job['id']}/devices")["data"])
    fleet.chosen |= {"alert": alert, "job": job["id"], "link": link["id"],
                     "link_token": link["url"].split("#")[1]}
    client = Client(api.node, fleet.user("van"), only, persistent=True)
    assert client.code == 0 and client.subscribe(f"tenants/{fleet.name}/{secret}") == 1
    return client


def lasting(text: str) -> str:
    """An answer without the values that depend on the time of the request. The cursor `next` is
    one of them: it is the end of a log that all fleets share."""
    text = re.sub(r'"age_s":\d+|"next":"[^"]*"', "NOW", text)
    return re.sub(r"\b\d{13}\b", "TIME", text)
