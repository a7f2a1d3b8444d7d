//! The commands that call the HTTP API of a running node.

use std::io::{IsTerminal as _, Read as _, stdout};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use meridian_geo_engine::{FenceError, read_fence_file, with_ids_from};
use serde::Deserialize;
use serde_json::{Number, Value, json};

use super::answers::{read, warn};
use super::api::{ApiArgs, display, escaped};
use super::progress::with_progress;
use super::table::{cells, utc_time};
use super::terminal::{counted, printable, printable_json};
use super::{CommandResult, clients, wrong_usage};

#[derive(Debug, Subcommand)]
pub(super) enum FenceSubcommand {
    /// List all fences
    List(#[command(flatten)] ApiArgs),
    /// Add or replace the fences of a GeoJSON or KML file (- for standard input): all of them, or
    /// none if one has an error
    Put {
        /// Path of the file
        file: PathBuf,
        /// Also remove all fences that are not in the file
        #[arg(long)]
        replace: bool,
        /// Property that has the id of each fence, for files without ids
        #[arg(long, value_name = "NAME")]
        id_property: Option<String>,
        /// Change nothing; show the devices that would enter or leave a fence
        #[arg(long)]
        dry_run: bool,
        /// With --dry-run: also list the alerts that the fences would have given in this last
        /// duration, such as 7d, or since this time
        #[arg(long, requires = "dry_run", value_name = "WHEN")]
        since: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Show one fence as GeoJSON, as it was stored
    Get {
        /// Id of the fence
        id: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove one fence
    Rm {
        /// Id of the fence
        id: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum PositionCommand {
    /// Show the last position of one device
    Get {
        /// Id of the device
        device: String,
        /// Read from the leader, so that the position includes every acknowledged fix; fails
        /// without a majority
        #[arg(long)]
        linearizable: bool,
        /// The position at this time of the past, such as 2026-11-24T14:00:00Z
        #[arg(long, value_name = "TIME", conflicts_with = "linearizable")]
        at: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// List the devices nearest to a point
    Near {
        /// Point, as lon,lat
        #[arg(allow_hyphen_values = true)]
        point: String,
        /// Number of devices
        #[arg(long, default_value_t = 10)]
        limit: u32,
        /// The positions at this time of the past, such as 2026-11-24T14:00:00Z
        #[arg(long, value_name = "TIME")]
        at: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// List the devices within a radius, a box or a fence
    Within {
        /// Centre, as lon,lat; requires --radius-m
        #[arg(long, allow_hyphen_values = true, requires = "radius_m")]
        near: Option<String>,
        /// Radius in metres
        #[arg(long)]
        radius_m: Option<f64>,
        /// Box, as west,south,east,north
        #[arg(long, allow_hyphen_values = true, conflicts_with_all = ["near", "fence"])]
        bbox: Option<String>,
        /// Id of a fence
        #[arg(long, conflicts_with = "near")]
        fence: Option<String>,
        /// The positions at this time of the past, such as 2026-11-24T14:00:00Z
        #[arg(long, value_name = "TIME")]
        at: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum ClientCommand {
    /// List the sessions of all nodes: connection, user, subscriptions, queue, lag, last disconnect
    List {
        /// Only clients of this node that read too slowly, with their waiting and dropped messages
        #[arg(long)]
        slow: bool,
        /// Only persistent sessions that are at least 5 s behind the event log, also offline ones;
        /// the one that is furthest behind comes first
        #[arg(long, conflicts_with = "slow")]
        lagging: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Show one client, with its limits, its subscriptions, and why its last connections were
    /// refused or ended
    Show {
        /// Id of the client
        id: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Disconnect a client
    Kick {
        /// Id of the client
        id: String,
        /// Also end its session, whichever user owns it. Any user can then connect with this client
        /// id
        #[arg(long)]
        end_session: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// A GeoJSON FeatureCollection.
#[derive(Deserialize)]
pub(super) struct ShownFences {
    pub(super) features: Vec<ShownFence>,
}

/// A feature is stored as its author wrote it, so its members may have any form.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ShownFence {
    id: Option<Value>,
    geometry: Value,
    properties: Value,
}

impl ShownFence {
    fn id(&self) -> &Value {
        self.id.as_ref().unwrap_or(&self.properties["id"])
    }
}

pub(super) fn fence(command: FenceSubcommand) -> CommandResult {
    match command {
        FenceSubcommand::List(api) => {
            let all = api.get("/api/v1/fences")?;
            if api.json {
                print_stdout!("{all}");
                return Ok(());
            }
            if stdout().is_terminal() {
                print_stdout!("id\ttype\tname");
            }
            for fence in read::<ShownFences>(&all)?.features {
                let row = cells![fence.id(), fence.geometry["type"], fence.properties["name"]];
                print_stdout!("{}", row.join("\t"));
            }
            Ok(())
        }
        FenceSubcommand::Put {
            file,
            replace,
            id_property,
            dry_run,
            since,
            api,
        } => {
            let text = read_fences(&file, id_property.as_deref())?;
            let outcome = if dry_run {
                try_fences(&text, replace, since.as_deref(), &api)
            } else {
                put_fences(&text, replace, &api)
            };
            outcome.map_err(|error| {
                if error.starts_with("fence ") {
                    in_file(&file, &error)
                } else {
                    error
                }
            })
        }
        FenceSubcommand::Get { id, api } => {
            let feature = api
                .get(&format!("/api/v1/fences/{}", escaped(&id)))?
                .to_string();
            if api.json {
                print_stdout!("{feature}");
            } else {
                print_stdout!("{}", printable_json(&feature));
            }
            Ok(())
        }
        FenceSubcommand::Rm { id, api } => {
            api.send("DELETE", &format!("/api/v1/fences/{}", escaped(&id)), None)
        }
    }
}

/// An error with the name of its file: `zones.geojson, fence "yard": …`.
fn in_file(file: &Path, error: &str) -> String {
    let joint = if error.starts_with("fence ") {
        ","
    } else {
        ":"
    };
    format!("{}{joint} {error}", file.display())
}

/// The text of a FeatureCollection.
fn read_fences(file: &Path, id_property: Option<&str>) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = if file.as_os_str() == "-" {
        std::io::stdin().read_to_end(&mut bytes).map(drop)
    } else {
        std::fs::read(file).map(|read| bytes = read)
    };
    read.map_err(|error| in_file(file, &error.to_string()))?;
    let wrong = |error: &FenceError, text: &[u8]| {
        let value = serde_json::from_slice(text).unwrap_or_default();
        in_file(file, &error.in_words(&value))
    };
    let mut text = read_fence_file(&bytes).map_err(|error| wrong(&error, &bytes))?;
    if let Some(property) = id_property {
        let named = with_ids_from(&text, property);
        text = named
            .map_err(|error| wrong(&error, text.as_bytes()))?
            .into();
    }
    let value: Value =
        serde_json::from_str(&text).map_err(|error| in_file(file, &error.to_string()))?;
    if value["type"] == "FeatureCollection" {
        return Ok(text.into_owned());
    }
    // Its text as it is: a number that is parsed and written again can lose digits.
    Ok(format!(
        r#"{{"type":"FeatureCollection","features":[{text}]}}"#
    ))
}

#[derive(Deserialize)]
struct ShownTrial {
    dry_run: ShownCrossings,
    rehearsal: Option<ShownRehearsal>,
}

#[derive(Deserialize)]
struct ShownCrossings {
    affected: u64,
    devices: Vec<ShownCrossing>,
}

#[derive(Deserialize)]
struct ShownCrossing {
    device: String,
    enters: Vec<String>,
    leaves: Vec<String>,
}

#[derive(Deserialize)]
struct ShownRehearsal {
    since: i64,
    count: u64,
    alerts: Vec<ShownAlert>,
    devices_left_out: u64,
}

#[derive(Deserialize)]
struct ShownAlert {
    ts: i64,
    device: String,
    r#type: String,
    fence: String,
}

/// Shows what would change if the fences were put.
fn try_fences(text: &str, replace: bool, since: Option<&str>, api: &ApiArgs) -> CommandResult {
    let method = if replace { "PUT" } else { "POST" };
    let since = since.map_or_else(String::new, |since| format!("&since={}", escaped(since)));
    let answer = api.send_text(method, &format!("/api/v1/fences?dry_run=true{since}"), text)?;
    if api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    warn(&answer)?;
    let trial: ShownTrial = read(&answer)?;
    if let Some(rehearsal) = &trial.rehearsal {
        print_rehearsal(rehearsal);
    }
    let changes = trial.dry_run;
    for device in changes.devices {
        for (verb, fences) in [("enters", &device.enters), ("leaves", &device.leaves)] {
            for fence in fences {
                print_stdout!("{} {verb} {}", display(&device.device), display(fence));
            }
        }
    }
    print_stdout!(
        "{} would enter or leave a fence; nothing was changed",
        counted(changes.affected, "device")
    );
    Ok(())
}

/// Lists the alerts that fences would have given.
fn print_rehearsal(rehearsal: &ShownRehearsal) {
    let (alerts, count) = (&rehearsal.alerts, rehearsal.count);
    for alert in alerts {
        let [device, kind, fence] = cells![alert.device, alert.r#type, alert.fence];
        print_stdout!("{}  {device}  {kind}  {fence}", utc_time(alert.ts));
    }
    let listed = match (alerts.len() as u64) < count {
        true => format!("; the first {} are listed", alerts.len()),
        false => String::new(),
    };
    let since = utc_time(rehearsal.since);
    print_stdout!(
        "The fences would have given {} since {since}{listed}",
        counted(count, "alert")
    );
    if let left_out @ 1.. = rehearsal.devices_left_out {
        let left_out = counted(left_out, "device");
        print_stderr!("meridian: {left_out} could not be judged in time: choose a shorter time");
    }
}

/// Puts all fences, or none of them.
fn put_fences(text: &str, replace: bool, api: &ApiArgs) -> CommandResult {
    let method = if replace { "PUT" } else { "POST" };
    let collection: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let count = collection["features"].as_array().map_or(0, Vec::len);
    let fences = counted(count, "fence");
    let state = || format!("still putting {fences}");
    let answer = with_progress(state, || api.send_text(method, "/api/v1/fences", text))?;
    warn(&answer)?;
    if replace {
        if api.json {
            print_stdout!("{answer}");
        } else {
            print_stdout!("{fences} put; all others are removed");
        }
        return Ok(());
    }
    for fence in read::<ShownFences>(&collection)?.features {
        print_stdout!("{}", display(fence.id()));
    }
    Ok(())
}

#[derive(Deserialize)]
struct ShownPositions {
    data: Vec<ShownPosition>,
    meta: Option<ShownPositionsMeta>,
}

#[derive(Deserialize)]
struct ShownPositionsMeta {
    hint: Option<String>,
}

#[derive(Deserialize)]
struct ShownPosition {
    device: String,
    region: String,
    lon: Number,
    lat: Number,
    ts: i64,
    distance_m: Option<f64>,
}

/// Asks the API for positions. Returns its address, and the answer as a list.
fn ask_positions(command: PositionCommand) -> Result<(ApiArgs, Value), String> {
    let and_at =
        |at: Option<String>| at.map_or_else(String::new, |at| format!("&at={}", escaped(&at)));
    Ok(match command {
        PositionCommand::Get {
            device,
            linearizable,
            at,
            api,
        } => {
            let query = match at {
                Some(at) => format!("at={}", escaped(&at)),
                None if linearizable => "consistency=linearizable".to_owned(),
                None => "consistency=cache".to_owned(),
            };
            let device = escaped(&device);
            let path = format!("/api/v1/positions/{device}?{query}");
            let one = api.get(&path)?;
            (api, json!({ "data": [one] }))
        }
        PositionCommand::Near {
            point,
            limit,
            at,
            api,
        } => {
            let answer = api.get(&format!(
                "/api/v1/positions?near={}&limit={limit}{}",
                escaped(&point),
                and_at(at)
            ))?;
            (api, answer)
        }
        PositionCommand::Within {
            near,
            radius_m,
            bbox,
            fence,
            at,
            api,
        } => {
            let query = match (near, radius_m, bbox, fence) {
                (Some(near), Some(radius_m), _, _) => {
                    format!("near={}&radius_m={radius_m}", escaped(&near))
                }
                (_, _, Some(bbox), _) => format!("bbox={}", escaped(&bbox)),
                (_, _, _, Some(fence)) => format!("fence={}", escaped(&fence)),
                _ => wrong_usage("use --near with --radius-m, or --bbox, or --fence"),
            };
            let answer = api.list(&format!(
                "/api/v1/positions?{query}&limit=10000{}",
                and_at(at)
            ))?;
            (api, answer)
        }
    })
}

pub(super) fn position(command: PositionCommand) -> CommandResult {
    let (api, answer) = ask_positions(command)?;
    if api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    let positions: ShownPositions = read(&answer)?;
    if let Some(hint) = positions.meta.and_then(|meta| meta.hint) {
        print_stderr!("meridian: {}", printable(&hint));
    }
    // Scripts of earlier releases read the lines without a heading.
    let first = usize::from(!stdout().is_terminal());
    for line in position_table(&positions.data).iter().skip(first) {
        print_stdout!("{line}");
    }
    Ok(())
}

/// The lines of a table of positions. It has distances if the positions have them.
fn position_table(positions: &[ShownPosition]) -> Vec<String> {
    let has_distances = positions.iter().any(|found| found.distance_m.is_some());
    let distance = if has_distances { "\tdistance" } else { "" };
    let mut lines = vec![format!("device\tregion\tlon,lat\tts{distance}")];
    lines.extend(positions.iter().map(|found| {
        let distance = found
            .distance_m
            .map_or_else(String::new, |metres| format!("\t{metres:.0} m"));
        format!(
            "{}\t{}\t{},{}\t{}{distance}",
            display(&found.device),
            display(&found.region),
            found.lon,
            found.lat,
            found.ts
        )
    }));
    lines
}

pub(super) fn client(command: ClientCommand) -> CommandResult {
    match command {
        ClientCommand::List {
            lagging: true, api, ..
        } => clients::list_lagging(&api),
        ClientCommand::List {
            slow: false, api, ..
        } => clients::list(&api),
        ClientCommand::Show { id, api } => clients::show(&id, &api),
        ClientCommand::List {
            slow: true, api, ..
        } => clients::list_slow(&api),
        ClientCommand::Kick {
            id,
            end_session,
            api,
        } => {
            let id = escaped(&id);
            let path = if end_session {
                format!("/api/v1/clients/{id}?end_session=true")
            } else {
                format!("/api/v1/clients/{id}")
            };
            api.send("DELETE", &path, None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_a_single_fence_keeps_all_digits_of_its_numbers() {
        let feature = r#"{"type":"Feature","properties":{"account":89445012345678901234}}"#;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("fence.geojson");
        std::fs::write(&file, feature).unwrap();
        let collection = format!(r#"{{"type":"FeatureCollection","features":[{feature}]}}"#);
        assert_eq!(read_fences(&file, None), Ok(collection));
    }

    #[test]
    fn a_table_of_positions_has_a_heading_for_each_column() {
        let mut found = json!({
            "device": "bike-1", "region": "hel", "lon": 24.9, "lat": 60.1, "ts": 5,
        });
        let table = position_table(&[read(&found).unwrap()]);
        assert_eq!(
            table,
            ["device\tregion\tlon,lat\tts", "bike-1\thel\t24.9,60.1\t5"]
        );
        found["distance_m"] = json!(12.4);
        let table = position_table(&[read(&found).unwrap()]);
        assert_eq!(
            table,
            [
                "device\tregion\tlon,lat\tts\tdistance",
                "bike-1\thel\t24.9,60.1\t5\t12 m"
            ]
        );
    }
}
