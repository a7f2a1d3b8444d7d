"""Reports by mail: they equal those of the dashboard, and are sent once although a node dies."""

import csv
import datetime
import io
import json
import pathlib
import time
import urllib.parse
from collections.abc import Callable

import pytest
from noon import NOON_ZONE
from playwright.sync_api import Page, expect
from receivers import call, change, cluster, kill_leader, mail_server, problems, text_of, until
from test_dashboard import first_entries, send, wait_for_history
from test_dashboard_reports import (
    FENCES,
    FORMULA,
    TRACKS,
    WEEK,
    download,
    moment_ms,
    rows_of,
    send_tracks,
    trips_of,
)

DAY_MS = 86_400_000
REPORTS = {"trips": "Trips", "stops": "Stops", "distance": "Distances", "visits": "Visits",
           "speeding": "Speeding", "groups": "By group", "drivers": "By driver"}


def cells(file: bytes) -> list[str | float]:
    """The fields of a CSV file, with its rows in the order of the vehicles."""
    def read(field: str) -> str | float:
        try:
            return float(field)
        except ValueError:
            return field

    titles, *rows = csv.reader(io.StringIO(file.decode("utf-8-sig")))
    rows.sort(key=lambda row: row[0])
    return [read(field) for row in [titles, *rows] for field in row]


def test_each_report_by_mail_equals_the_file_of_the_page(
        tmp_path: pathlib.Path, open_page: Callable[..., Page]) -> None:
    now = datetime.datetime.now(NOON_ZONE)
    midnight = now.replace(hour=0, minute=0, second=0, microsecond=0)
    yesterday = midnight.date() - datetime.timedelta(days=1)
    # The last days of the recorded week end yesterday.
    shift_ms = int(midnight.timestamp()) * 1000 - DAY_MS - moment_ms(WEEK[-1])
    tracks = {name: [fix._replace(ts=fix.ts + shift_ms) for fix in track
                     if fix.ts >= moment_ms(WEEK[-2])] for name, track in TRACKS.items()}
    geo = '[geo]\nmax_speed = "off"\nmax_silence = "off"\nmin_distance = "0m"\n'
    with mail_server(tmp_path / "smtp") as smtp, cluster(tmp_path, 1, geo + smtp.config) as (node,):
        send(node, "van-1", json.dumps(tracks["van-1"][0]._asdict()))
        wait_for_history(node, "van-1")
        change(node, "POST", "fences", {"type": "FeatureCollection", "features": FENCES})
        change(node, "PUT", "vehicles/van-1", {"name": "Courier", "plate": "A-1", "group": "North"})
        change(node, "PUT", "vehicles/van-2", {"group": "North", "driver": "Early shift"})
        send_tracks(node, tracks)
        for name, track in tracks.items():
            device, since_ms = urllib.parse.quote(name), list(trips_of(track))[-1].until_ms
            first_entries(node.http, f"alerts?device={device}&type=deviceStopped&since={since_ms}")

        address = f"http://127.0.0.1:{node.http}/#/reports?from={yesterday}&to={yesterday}"
        page = open_page(address, timezone_id=str(now.tzinfo), map_kind="none")
        statuses = set()
        page.on("response", lambda one: "/v1/reports/" in one.url and statuses.add(one.status))
        page.get_by_role("button", name="Reports by mail").click()
        page.get_by_role("button", name="New report by mail").click()
        page.get_by_label("Mail addresses").fill("office")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("Recipients")
        page.screenshot(path=tmp_path / "schedule.png")
        page.get_by_label("Mail addresses").fill("office@example.com")
        page.get_by_role("button", name="Save").click()
        page.get_by_role("button", name="Send now").click()
        expect(page.get_by_text("The message to office@example.com was sent.")).to_be_visible()
        page.screenshot(path=tmp_path / "schedules.png")
        page.keyboard.press("Escape")
        (first,) = smtp.mails
        assert first["Subject"] == f"Reports – Trips, {yesterday}"
        assert FORMULA in text_of(first) and FORMULA not in text_of(first, "html")
        (tmp_path / "mail.html").write_text(text_of(first, "html"), encoding="utf-8")
        kilometres = sum(float(row["Distance (km)"]) for row in rows_of(page, "Trips"))
        assert float(text_of(first).split()[-2]) == pytest.approx(kilometres, abs=0.1)

        (saved,) = node.get("/api/v1/report-schedules")["data"]
        path = f"report-schedules/{saved['id']}"
        *_, too_fast = first_entries(node.http, "alerts?type=deviceOverspeed&device=van-1")
        for fence in ("", too_fast["fence"]["id"]):
            page.get_by_role("combobox", name="Fence").select_option(fence)
            for report, title in REPORTS.items():
                change(node, "PUT", path, saved["settings"] | {"report": report, "fence": fence})
                assert change(node, "POST", f"{path}/test")["data"][0]["error"] is None
                (attachment,) = smtp.mails[-1].iter_attachments()
                assert attachment.get_filename() == f"{report}_{yesterday}_{yesterday}.csv"
                of_mail = cells(attachment.get_content().encode())
                # The last digit may be rounded differently.
                assert of_mail == pytest.approx(cells(download(page, title, "CSV")), abs=0.0011)
                assert fence or len(of_mail) > 10, report
        assert statuses == {200}, "the page must show the rows of the node"


def test_a_report_is_sent_once_although_the_leader_dies(tmp_path: pathlib.Path) -> None:
    with mail_server(tmp_path / "smtp") as smtp, cluster(tmp_path, 3, smtp.config) as nodes:
        place = {"ts": int(time.time()) - 60, "lat": 60, "lon": 25}
        change(nodes[0], "POST", "publish",
               {"topic": "gps/hel/van/position", "qos": 1, "payload": json.dumps(place)})
        wait_for_history(nodes[0], "van")
        smtp.refused.add("second@example.com")

        def is_saved_in_time() -> bool:
            at = datetime.datetime.now(NOON_ZONE) + datetime.timedelta(seconds=4)
            change(nodes[1], "PUT", "report-schedules/daily", {
                "name": "Flota", "language": "es", "at": f"{at:%H:%M:%S}",
                "time_zone": str(at.tzinfo),
                "recipients": ["first@example.com", "second@example.com"]})
            return time.time() < at.timestamp() - 1

        until(is_saved_in_time)
        until(lambda: "report_failed" in problems(nodes[0]))
        survivor = kill_leader(nodes)[0]
        smtp.refused.clear()
        until(lambda: smtp.to("second@example.com"))
        until(lambda: not call(survivor, "GET", "report-schedules")[1]["data"][0]["failures"])
        assert [mail["To"] for mail in smtp.mails] == ["first@example.com", "second@example.com"]
        assert "El informe abarca 1 vehículo." in text_of(smtp.mails[1])
