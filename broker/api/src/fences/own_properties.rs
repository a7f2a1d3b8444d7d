//! Properties of a fence that are its author's own, although a setting has the same name.
//!
//! `file ─► **set aside** ─► fence ─► **record** ─► log`, and `log ─► **as given** ─► answer`.
//! Release 0.1 keeps all unknown properties without effect. So programs may have fences with a
//! `schedule` such as `"Mon-Fri 08:00-18:00"`, or with the address of a driver in `announce`. A
//! value that is no valid setting stays without effect, and so does one that the fence has had
//! since that release. The answer warns of both.
//!
//! All replicas must read the same fence, and those of release 0.2 refuse such a value in a
//! record of theirs. So the record says that it has the meaning of release 0.1, if the fence uses
//! nothing newer. Otherwise the value is stored beside `properties`.

use std::borrow::Cow;

use meridian_geo_engine::{
    Fence, GROUP_MEMBERS, JsonMembers, change_features, extended_properties,
};
use meridian_shard::{FenceStore, log};
use serde_json::{Map, Value, json};

/// The member of a stored Feature with the properties that were set aside.
const ASIDE: &str = "meridian_own_properties";
/// Added to a `schedule` by the node that takes the fence.
const OFFSETS: &str = "utc_offsets";

/// Sets aside the properties without effect in a Feature or a FeatureCollection. `stored`: the
/// fences before the change. Text that is no JSON is left for the next parser.
pub(crate) fn set_aside<'a>(text: Cow<'a, str>, stored: &FenceStore) -> Cow<'a, str> {
    if !extended_properties().any(|name| text.contains(name)) {
        return text;
    }
    let changed = change_features(&text, |feature, _| set_aside_anew(feature, stored));
    changed.map_or(text, Cow::Owned)
}

/// [`set_aside`] for the members of a Feature. Returns whether they were changed.
pub(super) fn set_aside_anew(feature: &mut JsonMembers<'_>, stored: &FenceStore) -> bool {
    let is_restored = restore(feature);
    let properties = feature.get("properties").unwrap_or_default();
    let has_settings = extended_properties().any(|name| properties.contains(name));
    (has_settings && set_aside_in(feature, stored)) || is_restored
}

fn set_aside_in(feature: &mut JsonMembers<'_>, stored: &FenceStore) -> bool {
    let id = id(feature);
    let former = id.and_then(|id| stored.get(&id).map(|(record, _)| without_effect(record)));
    let former = former.unwrap_or_default();
    let mut aside = Vec::new();
    feature.change("properties", |properties| {
        let mut properties = JsonMembers::read(properties).ok()?;
        for name in extended_properties() {
            let value = properties.get(name).map(without_offsets);
            let Some(value) = value.filter(|value| !value.is_null()) else {
                continue;
            };
            let given = properties.get(name).unwrap_or_default();
            if former.get(name) != Some(&value) && mistake(name, given).is_none() {
                continue;
            }
            aside.push(format!("\"{name}\":{}", own_text(given)));
            properties.remove(name);
        }
        (!aside.is_empty()).then(|| properties.to_string())
    });
    if !aside.is_empty() {
        feature.set(ASIDE, format!("{{{}}}", aside.join(",")));
    }
    !aside.is_empty()
}

/// The text of a property as the author gave it.
fn own_text(given: &str) -> String {
    match JsonMembers::read(given) {
        Ok(mut members) if members.get(OFFSETS).is_some() => {
            members.remove(OFFSETS);
            members.to_string()
        }
        _ => given.to_owned(),
    }
}

fn without_offsets(text: &str) -> Value {
    serde_json::from_str(&own_text(text)).unwrap_or_default()
}

/// The id of a Feature, as [`Fence`] reads it.
pub(super) fn id(feature: &JsonMembers<'_>) -> Option<String> {
    let read = |text: Option<&str>| text.and_then(|text| serde_json::from_str(text).ok());
    let own: Option<Value> = read(feature.get("id")).filter(|id: &Value| !id.is_null());
    let own = own.or_else(|| {
        let properties = JsonMembers::read(feature.get("properties")?).ok()?;
        read(properties.get("id"))
    });
    match own? {
        Value::String(id) => Some(id),
        Value::Number(id) => Some(id.to_string()),
        _ => None,
    }
}

/// The properties of a stored fence that have no effect although settings have their names.
fn without_effect(record: &log::FenceRecord) -> Map<String, Value> {
    let mut feature: Value = serde_json::from_str(&record.feature_json).unwrap_or_default();
    let place = if record.extended { ASIDE } else { "properties" };
    match feature[place].take() {
        Value::Object(properties) => properties,
        _ => Map::new(),
    }
}

/// Why `text` is no value of the setting `name`, if it is none.
fn mistake(name: &str, text: &str) -> Option<String> {
    let value: Value = serde_json::from_str(text).unwrap_or_default();
    let feature = json!({
        "type": "Feature", "id": "x", "properties": { "radius_m": 1, name: value },
        "geometry": { "type": "Point", "coordinates": [0, 0] },
    });
    let error = Fence::from_geojson(&feature.to_string(), 0).err()?;
    let words = error.in_words(&feature);
    let words = words.strip_prefix("fence \"x\": ").unwrap_or(&words);
    Some(words.replacen("properties.", "", 1))
}

/// The warnings about properties of a Feature that were set aside.
pub(crate) fn warnings(feature: &Value) -> Vec<String> {
    let aside = feature[ASIDE].as_object().into_iter().flatten();
    let warning = |(name, value): (&String, &Value)| match mistake(name, &value.to_string()) {
        Some(mistake) => {
            format!("{name} is kept without effect, because it is no setting: {mistake}")
        }
        None => format!(
            "{name} is kept without effect, as release 0.1 stored it; to use the setting, put the fence without it, \
             and then with it"
        ),
    };
    aside.map(warning).collect()
}

/// The record of a valid Feature after [`set_aside`]. `stored`: the fences before the change.
pub(crate) fn record(id: &str, text: String, stored: &FenceStore) -> log::FenceRecord {
    let former = stored.get(id).map(|(record, _)| record);
    let former = former.filter(|record| !record.extended);
    let has_former_meaning = (former.is_some() || text.contains(ASIDE))
        && (!Fence::is_new_in_kind(&text)
            || former.is_some_and(|former| has_same_area(&text, &former.feature_json)));
    log::FenceRecord {
        id: id.to_owned(),
        feature_json: match has_former_meaning {
            true => as_given(&text).into_owned(),
            false => text,
        },
        rev: 0,
        extended: !has_former_meaning,
    }
}

/// Whether a Feature without newer settings has the area of the stored one, which keeps its reading
/// at the meridian of 180°.
fn has_same_area(text: &str, stored: &str) -> bool {
    let [new, stored] = [text, stored].map(|text| -> Value {
        // Each has been parsed before.
        serde_json::from_str(text).unwrap_or_default()
    });
    let properties = &new["properties"];
    extended_properties().all(|name| properties[name].is_null())
        && new["geometry"] == stored["geometry"]
        && ["radius_m", "buffer_m"]
            .iter()
            .all(|name| properties[*name] == stored["properties"][*name])
}

/// A stored Feature as its author gave it.
pub(crate) fn as_given(feature_json: &str) -> Cow<'_, str> {
    if !feature_json.contains(ASIDE) && !feature_json.contains(GROUP_MEMBERS) {
        return Cow::Borrowed(feature_json);
    }
    let restored = JsonMembers::read(feature_json)
        .ok()
        .and_then(|mut feature| {
            let has_members = feature.get(GROUP_MEMBERS).is_some();
            feature.remove(GROUP_MEMBERS);
            let is_restored = restore(&mut feature);
            (is_restored || has_members).then(|| feature.to_string())
        });
    restored.map_or(Cow::Borrowed(feature_json), Cow::Owned)
}

/// Puts the properties that were set aside back to the others. Returns whether there were any.
fn restore(feature: &mut JsonMembers<'_>) -> bool {
    let Some(aside) = feature.get(ASIDE).map(str::to_owned) else {
        return false;
    };
    let is_restored = feature.change("properties", |properties| {
        let mut properties = JsonMembers::read(properties).ok()?;
        let aside = JsonMembers::read(&aside).ok()?;
        for name in extended_properties() {
            if let Some(value) = aside.get(name) {
                properties.set(name, value.to_owned());
            }
        }
        Some(properties.to_string())
    });
    if is_restored {
        feature.remove(ASIDE);
    }
    is_restored
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test has no guard")]
mod tests {
    use meridian_shard::{MemoryStore, MetaState};

    use super::*;

    fn yard(properties: Value) -> Value {
        let mut feature = json!({
            "type": "Feature", "id": "yard", "properties": { "radius_m": 300, "colour": "red" },
            "geometry": { "type": "Point", "coordinates": [25, 60] },
        });
        if let (Some(all), Value::Object(more)) =
            (feature["properties"].as_object_mut(), properties)
        {
            all.extend(more);
        }
        feature
    }

    /// The fences of a cluster.
    #[derive(Default)]
    struct Fences {
        meta: MetaState,
        store: MemoryStore,
    }

    impl Fences {
        fn store(&mut self, record: log::FenceRecord) {
            let put = log::PutFences {
                upserts: vec![record],
                ..Default::default()
            };
            let entry = log::MetaEntry {
                put_fences: Some(put),
                ..Default::default()
            };
            self.meta.apply(&entry, &mut self.store);
        }

        /// Stores a fence as release 0.1 does.
        fn store_former(&mut self, feature: &Value) {
            self.store(log::FenceRecord {
                id: "yard".to_owned(),
                feature_json: feature.to_string(),
                ..Default::default()
            });
        }

        /// Puts a fence as the HTTP API does. Returns the record and the warnings, after checking
        /// that release 0.2 can read the record and that the fence is given back as it was put.
        fn put(&mut self, feature: &Value) -> (log::FenceRecord, Vec<String>) {
            let fences = self.meta.fences().clone();
            let text = set_aside(feature.to_string().into(), &fences).into_owned();
            Fence::from_geojson(&text, 0).expect("a fence");
            let warnings = warnings(&serde_json::from_str(&text).expect("JSON"));
            let record = record("yard", text, &fences);
            Fence::from_record(&record.feature_json, 1, record.extended).expect("a fence");
            self.store(record.clone());
            assert_eq!(&self.get(), feature);
            (record, warnings)
        }

        fn get(&self) -> Value {
            let (record, _) = self.meta.fences().get("yard").expect("a fence");
            serde_json::from_str(&as_given(&record.feature_json)).expect("JSON")
        }
    }

    /// Values that programs of release 0.1 can have under the names of newer settings.
    fn own_values() -> Vec<(&'static str, Value)> {
        vec![
            ("schedule", json!("Mon-Fri 08:00-18:00")),
            ("schedule", json!(["Mon", "Tue"])),
            ("schedule", json!({ "mon": "08:00-18:00" })),
            ("schedule", json!({ "hours": ["Mon 7-18"] })),
            (
                "schedule",
                json!({ "time_zone": "Europe/Helsinky", "hours": ["07:00-18:00"] }),
            ),
            ("schedule", json!(7)),
            ("announce", json!("driver@example.com")),
            ("announce", json!(1)),
            ("confirm_s", json!("by phone")),
            ("confirm_s", json!(-1)),
            ("max_accuracy_m", json!({ "gps": 5 })),
            ("crossed_within_m", json!(0)),
            ("speed_limit_after_s", json!([30, 50])),
            ("speed_limit_after_s", json!(true)),
        ]
    }

    #[test]
    fn a_fence_is_given_back_without_the_members_of_its_groups() {
        let given = yard(json!({ "vehicle_groups": ["North"] }));
        let mut stored = given.clone();
        stored[GROUP_MEMBERS] = json!({ "groups": ["North"], "devices": ["van"] });
        assert_eq!(as_given(&stored.to_string()), given.to_string());
    }

    #[test]
    fn a_value_that_is_no_setting_is_kept_without_effect_and_told() {
        for (name, value) in own_values() {
            let mut fences = Fences::default();
            let (record, warnings) = fences.put(&yard(json!({ name: value })));
            assert!(!record.extended, "as in release 0.1: {name} {value}");
            assert!(!record.feature_json.contains(ASIDE));
            let [warning] = &warnings[..] else {
                panic!("{name} {value}: {warnings:?}");
            };
            assert!(
                warning.starts_with(&format!("{name} is kept without effect")),
                "{warning}"
            );
            let read_again = fences.get();
            assert_eq!(fences.put(&read_again), (record, warnings));
        }
    }

    #[test]
    fn other_settings_of_the_fence_keep_their_effect() {
        for (name, value) in own_values() {
            let other = if name == "announce" {
                json!({ "confirm_s": 30 })
            } else {
                json!({ "announce": true })
            };
            let mut feature = yard(other.clone());
            feature["properties"][name] = value.clone();
            let mut fences = Fences::default();
            let (record, warnings) = fences.put(&feature);
            assert!(
                record.extended && warnings.len() == 1,
                "{name} {value}: {warnings:?}"
            );
            let expected = Fence::from_geojson(&yard(other).to_string(), 1).expect("a fence");
            let (_, fence) = fences.meta.fences().get("yard").expect("a fence");
            assert_eq!(format!("{fence:?}"), format!("{expected:?}"));
            assert_eq!(fences.put(&fences.get()).0, record);
        }
    }

    #[test]
    fn a_valid_setting_has_its_effect() {
        for setting in [
            json!({ "schedule": { "hours": ["Mon-Fri 08:00-18:00"] } }),
            json!({ "announce": true, "confirm_s": 5, "max_accuracy_m": 5 }),
            json!({ "crossed_within_m": 5, "speed_limit_after_s": 5, "schedule": null }),
        ] {
            let (record, warnings) = Fences::default().put(&yard(setting));
            assert!(record.extended && warnings.is_empty(), "{warnings:?}");
        }
    }

    #[test]
    fn a_fence_of_release_0_1_that_is_read_and_put_back_keeps_its_meaning() {
        let mut fences = Fences::default();
        fences.store_former(&yard(json!({ "confirm_s": 30, "announce": true })));
        let mut feature = fences.get();
        feature["properties"]["name"] = json!("The yard");
        feature["properties"]["radius_m"] = json!(400);
        let (record, warnings) = fences.put(&feature);
        assert!(!record.extended && warnings.len() == 2, "{warnings:?}");
        assert!(warnings[0].contains("announce is kept without effect, as release 0.1"));
        // The program now uses one of the settings.
        feature["properties"]["confirm_s"] = json!(60);
        let (record, warnings) = fences.put(&feature);
        assert!(record.extended && warnings.len() == 1, "{warnings:?}");
        assert_eq!(fences.put(&feature), (record, warnings));
        // The advice of the warning.
        fences.put(&yard(json!({})));
        let (record, warnings) = fences.put(&feature);
        assert!(record.extended && warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn an_area_of_release_0_1_across_180_degrees_is_read_as_before_until_it_is_changed() {
        let mut feature = yard(json!({}));
        let area = |east: i32| json!({ "type": "Polygon", "coordinates": [[[177, -19], [east, -19], [east, -16], [177, -16], [177, -19]]] });
        feature["geometry"] = area(-178);
        let mut fences = Fences::default();
        fences.store_former(&feature);
        feature["properties"]["name"] = json!("Fiji");
        assert!(!fences.put(&feature).0.extended);
        feature["geometry"] = area(-179);
        assert!(fences.put(&feature).0.extended);
    }

    #[test]
    fn only_the_fences_of_a_file_that_need_it_are_changed() {
        let stored = FenceStore::default();
        let plain = yard(json!({ "schedule": null, "note": "no schedule" })).to_string();
        let own = yard(json!({ "schedule": "never" })).to_string();
        let file = format!(r#"{{"features":[{plain},{own}],"type":"FeatureCollection"}}"#);
        let changed = set_aside(file.as_str().into(), &stored);
        assert!(
            changed.contains(&plain) && !changed.contains(&own),
            "{changed}"
        );
        for text in ["{", "[\"schedule\"]", r#"{"properties":"schedule"}"#] {
            assert_eq!(set_aside(text.into(), &stored), text);
        }
    }
}
