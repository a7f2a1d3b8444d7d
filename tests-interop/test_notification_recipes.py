"""Notifications with the recipes of the docs, and with servers that refuse or limit messages."""

import asyncio
import base64
import datetime
import json
import os
import re
import subprocess
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from aiosmtpd.smtp import AuthResult
from plain_node import configured
from receivers import PASSWORD, MailServer, browser_at, until
from recipes import recipe, serving, with_value
from tenant_fleet import add_tenant, provider_of_node

# The address of a recipient at each service.
SERVICES = {"Teams": "", "Slack": "", "Telegram": "-100123", "Twilio": "+12025550101"}


class Services:
    """Chats, a push service and a token endpoint. `shown` has the texts that people would see."""

    def __init__(self):
        self.posts, self.shown, self.token = [], {}, "first"

    def at(self, path):
        return [post for post in self.posts if post.path == path]

    def answer(self, post):
        self.posts.append(post)
        if post.path.startswith("/status/"):
            status = int(post.path.split("/")[2])
            return status, None, {"Retry-After": "3000"} if status == 429 else {}
        if post.headers["content-type"] == "application/json":
            return self.chat(post.path, json.loads(post.body)), None, {}
        form = dict(urllib.parse.parse_qsl(post.body.decode()))
        scheme, credentials = post.headers["authorization"].split()
        if post.path.endswith("/oauth2/v2.0/token"):
            assert form == {"grant_type": "client_credentials",
                            "scope": "https://outlook.office365.com/.default"}
            if not base64.b64decode(credentials).startswith(b"APPLICATION-ID:right"):
                return 401, {"error": "invalid_client"}, {}
            return 200, {"access_token": self.token, "expires_in": 3599}, {}
        assert scheme == "Basic" and post.path.endswith("/Messages.json")
        assert all(re.fullmatch(r"\+\d+", form[name]) for name in ("From", "To"))
        self.shown["Twilio"] = form["Body"]
        return 201, {"status": "queued"}, {}

    def chat(self, path, body):
        if path.startswith("/services/"):
            self.shown["Slack"] = body["text"]
            return 200
        if path.endswith("/sendMessage"):
            assert body["chat_id"] == SERVICES["Telegram"]
            self.shown["Telegram"] = body["text"]
            return 200
        # A workflow accepts any body, and posts only cards.
        for card in body.get("attachments", []):
            if card["contentType"] == "application/vnd.microsoft.card.adaptive":
                self.shown["Teams"] = card["content"]["body"][0]["text"]
        return 202


class StrictMailServer(MailServer):
    """Refuses the addresses that begin with `unknown`. Holds all mails while `is_open` is unset."""

    def __init__(self, folder):
        super().__init__(folder, "starttls")
        self.password_file, self.token = folder / "password", None
        self.logins, self.asked, self.is_open = 0, [], threading.Event()
        self.is_open.set()

    def check(self, *arguments):
        self.logins += 1
        return AuthResult(success=False, handled=False) if self.token else super().check(*arguments)

    async def auth_XOAUTH2(self, _server, arguments):
        right = f"user=fleet@example.com\1auth=Bearer {self.token}\1\1"
        return AuthResult(success=base64.b64decode(arguments[1]).decode() == right, handled=False)

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        self.asked.append(address)
        await asyncio.to_thread(self.is_open.wait)
        if address.startswith("unknown"):
            return "550 5.1.1 User unknown"
        envelope.rcpt_tos.append(address)
        return "250 OK"


@contextmanager
def strict_mail_server(folder):
    server = StrictMailServer(folder / "smtp")
    server.controller.start()
    try:
        yield server
    finally:
        server.is_open.set()
        server.controller.stop()


@pytest.fixture(scope="module")
def smtp(tmp_path_factory):
    with strict_mail_server(tmp_path_factory.mktemp("mail")) as server:
        yield server


@pytest.fixture(scope="module")
def web():
    services = Services()
    with serving(services.answer) as services.origin:
        yield services


@pytest.fixture(scope="module")
def api(tmp_path_factory, smtp, web):
    folder = tmp_path_factory.mktemp("node")
    (folder / "push.key").write_text("5a" * 32)
    services = [recipe("notification", name, web.origin) for name in SERVICES]
    assert all(f'url = "{web.origin}/' in block for block in services)
    services += [f'[notifications.services.s{status}]\nurl = "{web.origin}/status/{status}"\n'
                 'format = "form"\nbody = "text={{text}}"\n' for status in (400, 429, 503)]
    with provider_of_node(folder, f"""
[push]
key_file = "push.key"
contact = "mailto:ops@example.com"
hosts = ["{web.origin.removeprefix("http://")}"]
[notifications]
dashboard_url = "http://[::1]:18083"
{smtp.config}
{"".join(services)}""") as api:
        yield api


def by_mail(*names):
    return [{"channel": "mail", "to": f"{name}@example.com"} for name in names]


def put_rule(api, name, recipients):
    """Saves a rule for the alarms of the devices whose names begin with `name`."""
    rule = {"name": name, "devices": [f"{name}*"], "types": ["alarm"], "recipients": recipients}
    api.done("PUT", f"alert-rules/{name}", rule)


def errors_of_test(api, name):
    return [result["error"] for result in api.done("POST", f"alert-rules/{name}/test")["data"]]


@contextmanager
def subscribed(api, endpoint):
    """Yields the recipient for a browser of the caller."""
    wanted = {"subscription": browser_at(endpoint), "only_rules": True}
    browser = api.done("POST", "push/subscriptions", wanted)
    try:
        yield {"channel": "browser", "to": api.get("session")["user"]}
    finally:
        api.done("DELETE", f"push/subscriptions/{browser['id']}")


def test_each_recipe_shows_the_alert_and_no_link_of_a_device(api, web):
    put_rule(api, "chat", [{"channel": "service", "service": name.lower(), "to": to}
                           for name, to in SERVICES.items()])
    api.report("hel", "chat[open](http:other.example)", alarm="door")
    until(lambda: web.shown.keys() == SERVICES.keys())
    for text in web.shown.values():
        assert "chat\uff3bopen\uff3d(http:other.example) raised an alarm" in text
    assert "http://[::1]:18083/#/alerts/" in web.shown["Teams"]


def test_pushes_to_one_service_have_one_token(api, web):
    with subscribed(api, f"{web.origin}/status/201") as browser:
        put_rule(api, "push", [browser])
        assert errors_of_test(api, "push") == errors_of_test(api, "push") == [None]
    first, second = web.at("/status/201")
    assert first.headers["authorization"] == second.headers["authorization"]


def test_only_a_temporary_failure_is_repeated_soon(api, smtp, web):
    # A schedule that is saved again sends again, so each attempt has its own addresses.
    offices = []

    def is_saved_in_time():
        offices.append(f"office-{len(offices)}")
        smtp.refused.add(f"busy-{offices[-1]}@example.com")
        at = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=3)
        api.done("PUT", "report-schedules/daily", {
            "name": "Daily", "at": f"{at:%H:%M:%S}", "time_zone": "UTC",
            "recipients": [f"{kind}-{offices[-1]}@example.com" for kind in ("unknown", "busy")]})
        return time.time() < at.timestamp() - 1

    with subscribed(api, f"{web.origin}/status/429/push") as browser:
        services = [{"channel": "service", "service": f"s{status}"} for status in (400, 429, 503)]
        put_rule(api, "retry", [*services, *by_mail("unknown"), browser])
        api.report("hel", "retry-1", alarm="door")
        until(is_saved_in_time)
        busy, unknown = (f"{kind}-{offices[-1]}" for kind in ("busy", "unknown"))
        until(lambda: len(web.at("/status/503")) > 1)
        until(lambda: smtp.asked.count(f"{busy}@example.com") > 1)
        status = api.call("GET", "nodes").text
        api.done("DELETE", "alert-rules/retry")
        api.done("DELETE", "report-schedules/daily")
    attempts = [len(web.at(f"/status/{path}")) for path in ("400", "429", "429/push")]
    attempts += [smtp.asked.count(f"{name}@example.com") for name in ("unknown", unknown)]
    assert attempts == [1] * 5
    assert "notification_failed" in status and "report_failed" in status


def test_a_refused_password_pauses_all_mail_with_a_problem_until_it_is_replaced(api, smtp):
    put_rule(api, "login", by_mail("desk"))
    smtp.password_file.write_text("wrong")
    try:
        before = smtp.logins
        assert "535" in errors_of_test(api, "login")[0]
        api.report("hel", "login-1", alarm="sos")
        until(lambda: "the rule login" in api.call("GET", "nodes").text)
        assert smtp.logins == before + 1
    finally:
        smtp.password_file.write_text(PASSWORD)
    (mail,) = until(lambda: smtp.to("desk@example.com"))
    assert "sos" in mail["Subject"]


def test_tenants_take_turns_at_the_mail_server(api, smtp):
    large, small = (add_tenant(api, name, f"{name}:hel") for name in ("large", "small"))
    put_rule(large, "many", by_mail(*(f"large-{number}" for number in range(20))))
    put_rule(small, "one", [*by_mail("small"), {"channel": "page"}])
    smtp.asked.clear()
    smtp.is_open.clear()
    with ThreadPoolExecutor() as pool:
        many = pool.submit(errors_of_test, large, "many")
        until(lambda: len(smtp.asked) == 3)
        one = pool.submit(errors_of_test, small, "one")
        # The mail has begun to wait before the message to the page is stored.
        until(lambda: small.get("rule-messages")["data"])
        smtp.is_open.set()
        assert not any(many.result() + one.result())
    assert smtp.asked.index("small@example.com") < 15


def test_tests_of_rules_and_reports_share_a_rate_for_each_tenant(api, smtp):
    eager, calm = (add_tenant(api, name, f"{name}:hel") for name in ("eager", "calm"))
    put_rule(eager, "loop", [{"channel": "browser", "to": f"u{at}@eager"} for at in range(20)])
    addresses = [f"eager-{number}@example.com" for number in range(20)]
    eager.done("PUT", "report-schedules/loop", {"name": "Loop", "recipients": addresses})
    statuses = [eager.call("POST", "alert-rules/loop/test").status for _ in range(4)]
    assert statuses == [200, 200, 200, 429]
    with eager.open("POST", "report-schedules/loop/test") as refusal:
        assert refusal.status == 429 and int(refusal.headers["Retry-After"]) > 0
    assert not smtp.to(addresses[0])
    put_rule(calm, "once", by_mail("calm"))
    assert errors_of_test(calm, "once") == [None]


def test_microsoft_365_gets_a_token_and_mails_at_its_rate(tmp_path, web):
    secret, endpoint = tmp_path / "smtp.secret", "/TENANT-ID/oauth2/v2.0/token"
    secret.write_text("right")
    with strict_mail_server(tmp_path) as smtp:
        smtp.token = web.token
        block = with_value(recipe("notification", "Microsoft 365", web.origin), "host", "127.0.0.1")
        assert f'token_url = "{web.origin}/' in block
        local = f'port = {smtp.controller.port}\nca = "smtp/ca.pem"\n'
        block = block.replace("host =", f"{local}host =")
        with provider_of_node(tmp_path, with_value(block, "rate", "120/min")) as api:
            put_rule(api, "one", by_mail("desk"))
            begun = time.monotonic()
            assert [errors_of_test(api, "one") for _ in range(3)] == [[None]] * 3
            assert time.monotonic() - begun >= 1 and len(web.at(endpoint)) == 1

            smtp.token = web.token = "second"
            assert "535" in errors_of_test(api, "one")[0]
            secret.write_text("expired")
            assert all("invalid_client" in errors_of_test(api, "one")[0] for _ in range(2))
            assert len(web.at(endpoint)) == 2
            secret.write_text("right-again")
            assert errors_of_test(api, "one") == [None]


def settings_with(folder, geocoder, contact):
    (folder / "push.key").write_text("5a" * 32)
    return (f'[addresses]\nurl = "https://{geocoder}"\n'
            f'[push]\nkey_file = "push.key"\ncontact = "{contact}"\n')


@pytest.mark.parametrize(("geocoder", "contact", "is_refused"), [
    ("nominatim.openstreetmap.org", "mailto:ops@localhost", True),
    ("Nominatim.OSM.org.:443/", "https://fleet.LOCAL:8443/contact", True),
    ("nominatim.example", "mailto:ops@local.example.com", False),
])
def test_the_check_refuses_what_public_services_refuse(tmp_path, geocoder, contact, is_refused):
    configured(tmp_path, settings_with(tmp_path, geocoder, contact))
    command = [os.environ["MERIDIAN_BIN"], "config", "check", tmp_path / "meridian.toml"]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == is_refused, checked
    assert ("addresses.url" in checked.stdout) == ("push.contact" in checked.stdout) == is_refused


def test_a_node_starts_with_such_settings_and_has_problems(tmp_path):
    # The test asks for no address, so even a faulty node never connects to that host.
    settings = settings_with(tmp_path, "nominatim.openstreetmap.org", "mailto:ops@localhost")
    with provider_of_node(tmp_path, settings) as api:
        assert api.get("config")["dashboard"]["addresses"] is False
        status = api.call("GET", "nodes").text
        assert "addresses.url" in status and "push.contact" in status
