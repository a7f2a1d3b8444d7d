"""Files of vehicles and users as offices save them: each is read rightly, or gets a question."""

import io
import os
import subprocess
import zipfile
from collections.abc import Iterator
from typing import Any

import pytest
from conftest import Broker
from fleet_api import call, done, drive, get, running, yard


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    with running(tmp_path_factory.mktemp("files"), 1) as [one]:
        yield one


def doubts(node: Broker, file: bytes, path: str = "vehicles") -> list[tuple[int, str]]:
    status, problem = call(node, "POST", path, file)
    assert status == 422, problem
    return [(one["line"], one["code"]) for one in problem["mistakes"]]


def workbook(*sheets: str, shared: str = "") -> bytes:
    """The sheets are named S0, S1, … Style 1 has five digits, and style 2 is a date."""
    parts = {f"S{at}": f"<worksheet><sheetData>{rows}</sheetData></worksheet>"
             for at, rows in enumerate(sheets)}
    names = "".join(f'<sheet name="{name}" r:id="{name}"/>' for name in parts)
    parts["sharedStrings"] = f"<sst>{shared}</sst>"
    parts["styles"] = ('<styleSheet><numFmt numFmtId="164" formatCode="00000"/><cellXfs><xf/>'
                       '<xf numFmtId="164"/><xf numFmtId="14"/></cellXfs></styleSheet>')
    links = "".join(f'<Relationship Id="{name}" Type="/{name}" Target="{name}"/>' for name in parts)
    parts["_rels/workbook.xml.rels"] = f"<Relationships>{links}</Relationships>"
    parts["workbook.xml"] = f"<workbook>{names}</workbook>"
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in parts.items():
            archive.writestr(f"xl/{name}", text)
    return file.getvalue()


def row(*texts: str) -> str:
    cells = "".join(f'<c t="inlineStr"><is><t>{text}</t></is></c>' for text in texts)
    return f"<row>{cells}</row>"


def test_an_encoding_in_doubt_is_asked_about(node: Broker) -> None:
    for encoding, names in {
        "windows-1250": "Łódź Ciężarówka Gdańsk Dębica Třebíč Přerov Poreč Győr Braşov Peć",
        "windows-1251": "Грузовик ГАЗ", "windows-1253": "Αθήνα", "windows-1254": "Muğla",
        "windows-1257": "Šiauliai", "macintosh": "Köln Orléans",
    }.items():
        for name in names.split():
            file = f"device;name\nplain;Van\nfar;{name}\n".encode(encoding)
            assert doubts(node, file) == [(3, "unclear_encoding")], name
            assert f'{encoding} for "{name}"' in call(node, "POST", "vehicles", file)[1]["detail"]
            done(node, "POST", f"vehicles?encoding={encoding}", file)
            assert get(node, "vehicles/far")["name"] == name
    assert doubts(node, b"device\n\xff", "vehicles?encoding=utf-8") == [(2, "wrong_encoding")]


def test_western_text_needs_no_answer(node: Broker) -> None:
    notes = "Größe LOGROÑO Camión Nº 7 Genève Forêt à São København Tromsø Umeå Città 12 m³ £5 9 €"
    done(node, "POST", "vehicles", f"device;notes\nwest;{notes}".encode("cp1252"))
    assert get(node, "vehicles/west")["notes"] == notes


def test_an_id_without_its_leading_zeros_is_asked_about(node: Broker) -> None:
    done(node, "PUT", "vehicles/000000042", {"name": "Described"})
    drive(node, "012345678901234", 60)
    file = b"device,name\n42,A\n12345678901234,B\n43,C\n"
    assert doubts(node, file) == [(2, "lost_zeros"), (3, "lost_zeros")]
    trial = done(node, "POST", "vehicles?dry_run=true&correct=lost_zeros", file)
    assert (trial["added"], trial["changed"], trial["known_devices"]) == (2, 1, 1)
    assert call(node, "GET", "vehicles/43")[0] == 404
    done(node, "POST", "vehicles?correct=lost_zeros&keep=2", file)
    names = [get(node, f"vehicles/{one}")["name"] for one in ("000000042", "42", "012345678901234")]
    assert names == ["Described", "A", "B"]
    assert doubts(node, file) == [(3, "lost_zeros")]


def test_the_words_of_the_page_are_understood(node: Broker) -> None:
    for at, (titles, icon) in enumerate([
        ("Id of the device;Number plate;Icon", "Truck"),
        ("ID del dispositivo;matricula;icono", "camion"),
        ("Kennung des Geraets;Kennzeichen;Symbol", "LKW"),
        ("Identifiant de l'appareil;Immatriculation;Ico\u0302ne", "Camion"),
        ("IMEI list, May\nTracker IMEI;Placa;Icono", "Camión"),
    ]):
        done(node, "POST", "vehicles", f"{titles}\nw{at};A-1;{icon}".encode())
        assert get(node, f"vehicles/w{at}") == {"device": f"w{at}", "plate": "A-1", "icon": "truck"}


def test_a_column_in_doubt_is_chosen(node: Broker) -> None:
    for at, (top, code, header) in enumerate([
        ("ID,Tracker IMEI\n1", "repeated_column", ""), ("ID,Serial\n17", "unclear_column", ""),
        ("Nr,Laite\n1", "no_header", "&header=1"), ("1", "no_header", "&header=0"),
    ]):
        file = f"{top},35693803564380{at}".encode()
        assert doubts(node, file) == [(1, code)]
        assert done(node, "POST", f"vehicles?columns=-,device{header}", file)["added"] == 1
        assert get(node, f"vehicles/35693803564380{at}")
    assert doubts(node, b"id,name\n1,A\n2,B") == [(1, "unclear_column")]
    assert doubts(node, b"a,A\nb,B", "vehicles?columns=device,name") == [(1, "no_header")]
    for wrong in "columns=device,device", "encoding=morse", "header=-1", "skip=some":
        assert call(node, "POST", f"vehicles?{wrong}", b"device")[1]["field"] == wrong.split("=")[0]


def test_sums_remarks_and_second_spellings_are_asked_about(node: Broker) -> None:
    file = "device,name,group\ntotal-1,A,Süd\ns2,B,sud\nSumme:,2,\n```\nSaved in May\n".encode()
    assert doubts(node, file) == [(3, "similar_group"), *((at, "no_vehicle") for at in (4, 5, 6))]
    assert done(node, "POST", "vehicles?skip=no_vehicle&correct=3", file)["added"] == 2
    done(node, "POST", "vehicles", "device,group\ns2,Su\u0308d".encode())
    assert get(node, "vehicles/s2")["group"] == "Süd"
    assert doubts(node, b"device,group\ns3,SUD.") == [(2, "similar_group")]
    assert done(node, "POST", "vehicles", b"device,group\ntotal-1,SUD\ns2,SUD")["changed"] == 2


def test_a_workbook_is_read_as_it_is_shown(node: Broker) -> None:
    shared = "<si><r><t>Fish &amp; </t></r><r><t>&#321;</t></r><rPh><t>x</t></rPh></si>"
    fleet = row("Our fleet") + row("device", "name", "notes") + (
        '<row r="7"><c r="A7" s="1"><v>815</v></c><c r="C7" s="2"><v>46023</v></c></row>'
        '<row><c><v>3.56938035643899E+14</v></c><c t="s"><v>0</v></c></row>')
    done(node, "POST", "vehicles", workbook(row("Cover"), fleet, "", shared=shared))
    assert get(node, "vehicles/00815") == {"device": "00815", "notes": "2026-01-01"}
    assert get(node, "vehicles/356938035643899")["name"] == "Fish & Ł"
    rounded = row("device") + '<row r="9"><c><v>8935806123456780000</v></c></row>'
    both = workbook(fleet, rounded, shared=shared)
    assert doubts(node, both) == [(0, "unclear_sheet")]
    assert doubts(node, both, "vehicles?sheet=S1") == [(9, "rounded_number")]


def test_long_titles_are_shortened(node: Broker) -> None:
    header = row("device").replace("</row>", '<c t="s"><v>0</v></c>' * 50 + "</row>")
    file = workbook(header + row("wide"), shared=f"<si><t>{'x' * 7000}</t></si>")
    trial = done(node, "POST", "vehicles?dry_run=true", file)
    assert max(map(len, trial["preview"]["titles"] + trial["ignored_columns"])) == 40


def test_a_damaged_or_inflated_workbook_is_refused(node: Broker) -> None:
    whole = workbook(row("device") + row("x"))
    size_at = whole.index(b"PK\1\2") + 24

    def claiming(size: int) -> bytes:
        return whole[:size_at] + size.to_bytes(4, "little") + whole[size_at + 4:]

    for file in whole[:-30], claiming(9), workbook("<a>" * 99), b"\xd0\xcf\x11\xe0":
        assert doubts(node, file) == [(0, "unreadable")]
    repeating = workbook('<row><c t="s"><v>0</v></c></row>' * 2000,
                         shared=f"<si><t>{'x' * 100_000}</t></si>")
    for file in claiming(1 << 30), repeating:
        assert doubts(node, file) == [(0, "workbook_too_large")]


def test_the_mistakes_in_a_file_of_users_show_no_password(node: Broker) -> None:
    file = b"user,password,role\na,hush,\na,hush,\nb,,\nc,hush,chief\nd, hush,\n"
    assert doubts(node, file, "users") == [
        (3, "repeated"), (4, "no_password"), (5, "unknown_role"), (6, "wrong_password")]
    assert "hush" not in str(done(node, "POST", "users?dry_run=true", file))
    assert doubts(node, b"user,password,tenant\na,hush,acme", "users") == [(1, "unknown_column")]
    assert get(node, "users")["data"] == []


def test_users_are_imported_and_weak_spots_get_warnings(own_broker: Broker) -> None:
    node = own_broker

    def as_root(method: str, path: str, body: Any = None) -> Any:
        return done(node, method, path, body, "root")

    file = node.folder / "Users.CSV"
    file.write_text("Usuario;Contraseña;Rol;Regiones\nroot;secret-1;Administrador;\n"
                    "desk;long enough;observador;hel, oulu\ntruck;t;;\n", encoding="cp1252")
    ran = subprocess.run(
        [os.environ["MERIDIAN_BIN"], "user", "import", file, "--api", f"127.0.0.1:{node.http}"],
        capture_output=True, text=True, check=True)
    assert "3 added" in ran.stdout and "require a sign-in" in ran.stderr
    as_root("POST", "users", b"name,role\ndesk,dispatcher")
    desk = as_root("GET", "users/desk")
    assert (desk["role"], desk["regions"]) == ("dispatcher", ["hel", "oulu"])
    assert "warnings" not in as_root("PUT", "users/truck", {"password": "x"})

    as_root("PUT", "fences/yard", yard())
    saved = as_root("PUT", "tenants/acme", {"regions": ["acme:hel"]})
    assert "1 in all, such as yard" in saved["warnings"][-1]
    as_root("POST", "users?tenant=acme", b"user,password,role\nboss,secret-1,admin")
    done(node, "POST", "users", b"user,password\nroot,another", "boss")
    assert as_root("GET", "users/root@acme")["tenant"] == "acme"
