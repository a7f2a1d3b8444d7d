"""The bill and the metrics of tenants, and the dashboard for a provider and for a tenant."""

import os
import subprocess
from collections.abc import Callable, Iterator

import pytest
from plain_node import until
from playwright.sync_api import Page, expect
from tenant_fleet import PASSWORD, Api, Client, add_tenant, add_user, provider_of_node

ALL_DAYS = "from=2000-01-01&to=2999-12-31"


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with provider_of_node(tmp_path_factory.mktemp("usage")) as admin:
        yield admin


def exchange(provider: Api, count: int) -> None:
    """A client of acme publishes so many messages of 5 bytes, and receives them."""
    with Client(provider.node, "admin@acme") as client:
        assert client.subscribe("tenants/acme/chat") == 1
        for _ in range(count):
            assert client.publish("tenants/acme/chat", "hello") == 0
        until(lambda: len(client.messages) == count)


def test_the_bill_counts_each_message_once_over_restarts(provider: Api) -> None:
    acme = add_tenant(provider, "acme", "acme:hel")
    beta = add_tenant(provider, "beta", "beta:hel")
    for region, device in [("acme:hel", "bus"), ("acme:hel", "van"), ("beta:hel", "bus")]:
        provider.report(region, device)
    exchange(provider, 3)

    def metrics(caller: Api) -> str:
        return caller.call("GET", "/metrics").text

    until(lambda: 'meridian_tenant_devices{tenant="acme"} 2\n' in metrics(acme))
    assert 'meridian_tenant_messages_received_total{tenant="acme"} 3\n' in metrics(provider)
    samples = [line for line in metrics(beta).splitlines() if line and line[0] != "#"]
    assert samples and all('tenant="beta"' in line for line in samples), samples
    assert beta.call("GET", "tenants/acme/usage").status == 404
    assert acme.call("GET", "tenants/acme/usage?from=yesterday").json["field"] == "from"

    for count in (2, 0):
        provider.node.stop()
        provider.node.start()
        if count:
            exchange(provider, count)
    total = provider.get(f"tenants/acme/usage?{ALL_DAYS}")["total"]
    assert total == {"messages_received": 5, "bytes_received": 25, "messages_sent": 5,
                     "bytes_sent": 25, "devices": 2}
    assert provider.get("tenants/acme/usage?to=2000-01-31")["days"] == []

    def lines(*flags: str) -> list[str]:
        command = [os.environ["MERIDIAN_BIN"], "tenant", "usage", "acme", "--from", "2000-01-01",
                   "--api", provider.node.url, "--token", provider.token, *flags]
        return subprocess.check_output(command, text=True).splitlines()

    assert lines()[-1] == "total\t5\t25\t5\t25\t2"
    heading, *days = (line.split(",") for line in lines("--csv"))
    assert set(heading) == {"day", *total}
    assert sum(int(day[heading.index("bytes_sent")]) for day in days) == 25
    assert sum(int(row.split("\t")[4]) for row in lines()[1:-1]) == 25


def signed_in(open_page: Callable[..., Page], url: str, user: str, refused: list[str],
              password: str = PASSWORD) -> Page:
    """Opens a page without a map, which is slow to draw. Adds forbidden calls to `refused`."""
    page = open_page("about:blank", map_kind="none")
    page.add_init_script("HTMLCanvasElement.prototype.getContext = () => null")
    page.on("response", lambda answer: answer.status == 403 and refused.append(answer.url))
    page.goto(url)
    page.get_by_label("User name").fill(user)
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Sign in", exact=True).click()
    return page


def test_a_provider_adds_a_tenant_whose_admin_uses_the_dashboard(
    provider: Api, open_page: Callable[..., Page]
) -> None:
    add_user(provider, "root", role="admin")
    refused: list[str] = []
    page = signed_in(open_page, f"{provider.node.url}/#/access/tenants", "root", refused)
    page.get_by_role("button", name="New tenant").click()
    page.get_by_label("Name", exact=True).fill("nord")
    page.get_by_label("Regions").fill("nord:oulu")
    page.get_by_label("Devices").fill("50")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("row", name="nord")).to_contain_text("Devices ≤ 50")
    provider.report("nord:oulu", "plough")
    page.get_by_role("button", name="Users").click()
    page.get_by_role("button", name="New user").click()
    page.get_by_label("Name", exact=True).fill("nora")
    page.get_by_label("Password").fill("long enough")
    page.get_by_role("combobox", name="Tenant").select_option("nord")
    page.get_by_role("combobox", name="Role").select_option("admin")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("row", name="nora")).to_contain_text("nord")
    page.close()

    page = signed_in(open_page, f"{provider.node.url}/#/fleet", "nora", refused, "long enough")
    expect(page.locator("nav .state.live")).to_be_visible()
    provider.report("nord:oulu", "sander")
    expect(page.get_by_role("option")).to_contain_text(["plough", "sander"])
    expect(page.get_by_role("link", name="Operations")).to_have_count(0)
    until(lambda: provider.get(f"tenants/nord/usage?{ALL_DAYS}")["total"]["devices"])
    page.get_by_role("link", name="Access").click()
    page.get_by_role("button", name="Usage").click()
    page.get_by_label("First day").fill("2000-01-01")
    expect(page.get_by_role("row", name="Total")).to_be_visible()
    with page.expect_download() as download:
        page.get_by_role("button", name="CSV").click()
    assert download.value.path().read_text("utf-8-sig").startswith("Day,Devices,Messages from")
    assert refused == []
