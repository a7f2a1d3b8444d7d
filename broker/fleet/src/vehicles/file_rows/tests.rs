use serde_json::json;

use super::*;
use crate::spreadsheet::FileChoices;
use crate::vehicles::csv_file::write;

fn read(bytes: &[u8]) -> VehicleFile {
    VehicleFile::of(Spreadsheet::parse(bytes, &VEHICLE_FILE, &FileChoices::default()).unwrap())
}

fn mistakes(text: &str) -> serde_json::Value {
    let all = read(text.as_bytes()).preview.finished().mistakes;
    all.iter()
        .map(|one| json!([one.line, json!(one)["code"]]))
        .collect()
}

fn names(bytes: &[u8]) -> Vec<(usize, String, String)> {
    let file = read(bytes);
    assert!(file.preview.mistakes.is_empty(), "{:?}", file.preview);
    let row = |row: VehicleRow| (row.line, row.device, row.values.name.unwrap_or_default());
    file.rows().map(row).collect()
}

#[test]
fn each_way_to_save_a_table_gives_the_same_vehicle() {
    let tabs = "\u{feff}device\tname\r\n007\tMüller’s, \"big\"; €\r\n";
    let utf16: Vec<u8> = tabs.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let forms: [(usize, &[u8]); 6] = [
        (
            2,
            "device,name\n007,\"Müller’s, \"\"big\"\"; €\"".as_bytes(),
        ),
        (
            2,
            b"Ger\xe4t;Name\r\n007;\"M\xfcller\x92s, \"\"big\"\"; \x80\"\r\n;\r\n",
        ),
        (2, &utf16),
        (
            3,
            "\u{feff}sep=|\rName | Device ID\rMüller’s, \"big\"; €|=\"007\"\r".as_bytes(),
        ),
        (
            6,
            "Our fleet\n\nID\tNom\n\n\n007\tMüller’s, \"big\"; €\n".as_bytes(),
        ),
        (
            2,
            "id|imei|name|\n1|007|Müller’s, \"big\"; €|\nid|imei|name|\n".as_bytes(),
        ),
    ];
    for (line, bytes) in forms {
        let expected = (line, "007".to_owned(), "Müller’s, \"big\"; €".to_owned());
        assert_eq!(names(bytes), [expected], "{}", bytes.escape_ascii());
    }
}

#[test]
fn all_mistakes_are_named_with_their_lines() {
    let text =
        "device,icon,notes\na,car,\"two\nlines\"\n\n,lorry\n3.5E+14\nb,van,x,y\nc,,\"open\nd";
    let expected = [
        (5, "empty"),
        (5, "unknown_icon"),
        (6, "rounded_number"),
        (7, "too_many_cells"),
        (8, "open_quote"),
    ];
    assert_eq!(mistakes(text), json!(expected));
    for (text, code) in [
        ("", "no_header"),
        ("a,Van 1\n", "no_header"),
        ("device,name,Nombre\n", "repeated_column"),
    ] {
        assert_eq!(mistakes(text), json!([[1, code]]));
    }
}

#[test]
fn an_exported_file_has_no_formula_and_is_read_back_unchanged() {
    let vehicle = Vehicle {
        name: Some("=1+1".to_owned()),
        plate: Some("'-A".to_owned()),
        driver: Some("+358 40; \"x\"".to_owned()),
        notes: Some("one\ntwo".to_owned()),
        ..Vehicle::default()
    };
    for separator in *b",;" {
        let bytes = write([("-7", &vehicle)].into_iter(), separator).unwrap();
        assert!(String::from_utf8_lossy(&bytes).contains("'=1+1"));
        let row = read(&bytes).rows().next().unwrap();
        assert_eq!((&*row.device, &row.values), ("-7", &vehicle));
    }
}
