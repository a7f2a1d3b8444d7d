"""Vehicles, groups and commands in a real browser.

MERIDIAN_PICTURES names the folder for the pictures. Without it, they go to a temporary one.
"""

import os
import re
from collections.abc import Callable
from datetime import date, timedelta
from pathlib import Path

from conftest import Broker
from fleet_api import WAIT_S, done, drive, get, until, yard
from playwright.sync_api import Page, expect
from test_paho import Peer

OpenPage = Callable[..., Page]


def picture(page: Page, node: Broker, name: str) -> None:
    page.screenshot(path=Path(os.environ.get("MERIDIAN_PICTURES", node.folder)) / f"{name}.png")


def import_file(page: Page, text: str, encoding: str = "cp1252") -> None:
    file = {"name": "fleet.csv", "mimeType": "text/csv", "buffer": text.encode(encoding)}
    page.locator("input[type=file]").set_input_files(file)


def test_a_vehicle_is_described_and_commanded(own_broker: Broker, open_page: OpenPage) -> None:
    node = own_broker
    done(node, "PUT", "fences/yard", yard(name="Yard"))
    for device in "t-17", "t-18":
        drive(node, device, 60.01, seconds_ago=100)
        drive(node, device, 60)
    tracker = Peer(node, "t-17", "5.0")
    tracker.subscribe("cmd/hel/t-17/#", 1)
    page = open_page(f"http://127.0.0.1:{node.http}/#/fleet/t-17", map_kind="none")
    page.get_by_role("button", name="Edit the vehicle").click()
    form = page.get_by_role("dialog")
    for label, value in ("Name", "Van 7"), ("Number plate", "ABC-123"), ("Group", "North"):
        form.get_by_label(label).fill(value)
    form.get_by_label("Icon").select_option("van")
    picture(page, node, "vehicle-form")
    form.get_by_role("button", name="Save").click()
    expect(page.get_by_role("heading", name="Van 7")).to_be_visible()

    page.get_by_text("Commands", exact=True).click()
    page.get_by_label("Command", exact=True).fill("lock")
    page.get_by_role("button", name="Send").click()
    command = tracker.message(WAIT_S)
    expect(page.get_by_text("Delivered:")).to_be_visible()
    tracker.publish(command.properties.ResponseTopic, "all doors locked", 1)
    expect(page.get_by_text("all doors locked")).to_be_visible()
    page.get_by_text("all doors locked").scroll_into_view_if_needed()
    picture(page, node, "vehicle-commands")
    tracker.leave()

    page.get_by_role("link", name="North").click()
    expect(page.get_by_role("listbox").get_by_role("option")).to_have_text([re.compile("Van 7")])
    picture(page, node, "vehicle-list")
    page.reload()
    page.get_by_role("navigation").get_by_role("link", name="Alerts").click()
    expect(page.get_by_role("option", name="Van 7 entered Yard")).to_be_visible()

    days = f"from={date.today() - timedelta(days=1)}&to={date.today() + timedelta(days=1)}"
    page.goto(f"http://127.0.0.1:{node.http}/#/reports?{days}")
    page.get_by_role("button", name="By group").click()
    expect(page.get_by_role("rowheader")).to_have_text(["Without a group", "North", "Total"])
    picture(page, node, "vehicle-report")
    page.get_by_role("button", name="Visits").click()
    page.get_by_role("combobox", name="Group").select_option("North")
    expect(page.get_by_role("rowheader")).to_have_text(["Van 7", "Total"])

    page.goto(f"http://127.0.0.1:{node.http}/#/fences/yard")
    page.get_by_text("More rules").click()
    page.get_by_role("combobox", name="Group").select_option("North")
    expect(page.get_by_text("t-18").last).to_be_visible()
    picture(page, node, "vehicle-fence")
    page.get_by_role("button", name="Save").click()
    until(lambda: get(node, "devices/t-18")["fences"] == [])
    assert get(node, "devices/t-17")["fences"] == ["yard"]


def test_the_preview_asks_about_each_doubt(own_broker: Broker, open_page: OpenPage) -> None:
    node = own_broker
    drive(node, "0451", 60)
    page = open_page("about:blank", locale="es-ES", map_kind="none")
    page.add_init_script("HTMLCanvasElement.prototype.getContext = () => null")
    page.goto(f"http://127.0.0.1:{node.http}/#/fleet?file")
    import_file(page, "ID;Lokalizator;Grupo\n1;451;Łódź\n2;452;ŁÓDŹ\n;Total;\n", "cp1250")
    store = page.get_by_role("button", name="Importar", exact=True)
    page.get_by_role("button", name="Łódź").click()
    expect(page.get_by_text("solo numere las filas")).to_be_visible()
    expect(store).to_be_disabled()
    page.get_by_label("Lokalizator").select_option("device")
    for answer in "Usar «0451»", "Usar «Łódź»", "Omitir la línea":
        page.get_by_role("button", name=answer).click()
        expect(page.get_by_role("button", name=answer)).to_be_hidden()
    expect(page.get_by_text("una posición: 1 de 2")).to_be_visible()
    assert get(node, "vehicles")["data"] == []
    store.click()
    with page.expect_download() as download:
        page.get_by_role("button", name="Exportar").click()
    exported = download.value.path().read_text("utf-8")
    assert exported.startswith("\ufeffId del dispositivo;Región;")
    assert exported.splitlines()[1:] == ["0451;;;;Łódź;;;", "452;;;;Łódź;;;"]
    again = done(node, "POST", "vehicles", exported.encode())
    assert (again["unchanged"], again["ignored_columns"]) == (2, [])

    page.goto(f"http://127.0.0.1:{node.http}/#/access")
    expect(page.get_by_role("button", name="Nuevo usuario")).to_be_visible()
    import_file(page, "usuario;clave;rol\nroot;x;admin\n")
    expect(page.get_by_text("al menos 8 caracteres")).to_be_visible()
    expect(store).to_be_disabled()
    page.keyboard.press("Escape")
    import_file(page, "usuario;clave\ntruck-7;x\n")
    store.click()
    expect(page.get_by_role("rowheader", name="truck-7")).to_be_visible()


def test_50000_vehicles_are_imported_and_found(own_broker: Broker, open_page: OpenPage) -> None:
    page = open_page(f"http://127.0.0.1:{own_broker.http}/#/fleet")
    page.get_by_role("link", name="Import and export").click()
    import_file(page, "device;icon\na;lorry\n;van\n")
    expect(page.get_by_role("listitem").filter(has_text="Line")).to_contain_text(
        ["Line 2, column Icon: “lorry”", "Line 3, column Id of the device: The cell is empty."])
    picture(page, own_broker, "vehicle-import")
    page.keyboard.press("Escape")
    lines = [f"t{at};Kühlwagen {at};K-{at};Depot {at % 50}" for at in range(50_000)]
    import_file(page, "\r\n".join(["device;name;plate;group", *lines]))
    page.get_by_role("button", name="Import", exact=True).click()
    expect(page.get_by_text("imported. New: 50,000, changed: 0")).to_be_visible()
    with page.expect_download() as download:
        page.get_by_role("button", name="Export all as CSV").click()
    assert download.value.path().read_text().count("Kühlwagen") == len(lines)

    page.get_by_role("link", name="Back to all vehicles").click()
    expect(page.get_by_text("50,000 vehicles")).to_be_visible()
    page.get_by_label("Find a vehicle or a fence").fill("k 49999")
    page.get_by_role("option", name="Kühlwagen 49999").click()
    expect(page.get_by_role("link", name="Depot 49")).to_be_visible()

    page.get_by_role("link", name="Back to all vehicles").click()
    page.get_by_role("button", name="Add a vehicle").click()
    page.get_by_label("Id of the device").fill("spare")
    page.get_by_label("Name").fill("Spare van")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("heading", name="Spare van")).to_be_visible()


def test_a_job_is_sent_to_a_fence_and_cancelled(own_broker: Broker, open_page: OpenPage) -> None:
    node = own_broker
    done(node, "PUT", "fences/yard", yard(name="Yard"))
    for device, lat in ("t-17", 60), ("t-18", 60), ("t-19", 61):
        drive(node, device, lat)
    tracker = Peer(node, "t-17", "5.0")
    tracker.subscribe("cmd/hel/t-17/#", 1)
    page = open_page(f"http://127.0.0.1:{node.http}/#/fleet", map_kind="none")
    page.get_by_role("link", name="Jobs").click()
    page.get_by_role("combobox", name="Fence").select_option("yard")
    page.get_by_label("Command", exact=True).fill("lock")
    page.get_by_label("Also vehicles that come later").check()
    page.get_by_role("button", name="Send").click()
    question = page.get_by_role("dialog", name="Send “lock” to 2 vehicles?")
    expect(question).to_be_visible()
    assert get(node, "jobs")["data"] == []
    question.get_by_role("button", name="Start the job").click()
    tracker.publish(tracker.message(WAIT_S).properties.ResponseTopic, "all doors locked", 1)
    page.get_by_text("1 \u00d7 waiting, 1 \u00d7 answered").click()
    expect(page.get_by_text("all doors locked")).to_be_visible()
    expect(page.get_by_text("t-18 waits until it is connected")).to_be_visible()
    page.get_by_role("button", name="Cancel the job").click()
    expect(page.get_by_text("t-18 not sent")).to_be_visible()
    picture(page, node, "jobs")
    assert get(node, "jobs")["data"][0]["include_later"]
    tracker.leave()
