//! `meridian device`: the state of devices, and why their fixes count or not.

use clap::Subcommand;
use serde::Deserialize;
use serde_json::{Number, Value};

use super::CommandResult;
use super::answers::{elements, read};
use super::api::{ApiArgs, display, escaped};
use super::table::{cells, print_list, utc_time};
use super::terminal::counted;
use super::wait::Wait;

#[derive(Debug, Subcommand)]
pub(super) enum DeviceCommand {
    /// List devices: their regions, states, ages and fences
    List {
        /// Only devices whose id contains this text
        search: Option<String>,
        /// Only devices of this region
        #[arg(long)]
        region: Option<String>,
        /// Only devices in this fence
        #[arg(long)]
        fence: Option<String>,
        /// Only devices in this state: online, offline, inactive, moving or parked
        #[arg(long)]
        state: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Show all data about one device
    Show(One),
    /// Show for each of the last 50 fixes why it was reported, filtered, late or rejected
    Explain(One),
    /// Show the reported positions of a device, as far back as the history reaches
    Track {
        /// Begin at this time: epoch seconds or milliseconds, or RFC 3339
        #[arg(long)]
        since: Option<String>,
        /// End at this time: epoch seconds or milliseconds, or RFC 3339
        #[arg(long)]
        until: Option<String>,
        #[command(flatten)]
        one: One,
    },
    /// Show the trips of a device, and how long it stopped after each
    Trips {
        /// Begin at this time: epoch seconds or milliseconds, or RFC 3339; without it, a day ago
        #[arg(long)]
        since: Option<String>,
        #[command(flatten)]
        one: One,
    },
    /// Delete a device: its state, its events, and its messages for later and offline subscribers
    Forget {
        /// Id of the device
        #[arg(required_unless_present = "silent_for")]
        id: Option<String>,
        /// Region of the device; required if devices of different regions have the same id
        #[arg(long, requires = "id")]
        region: Option<String>,
        /// Delete all devices that have sent nothing for this time, such as 90days
        #[arg(long, value_name = "TIME", conflicts_with = "id")]
        silent_for: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Rewrite the files of all nodes now, without the bytes of deleted devices, users and tenants
    Scrub {
        #[command(flatten)]
        wait: Wait,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct One {
    /// Id of the device
    id: String,
    /// Region of the device; required if devices of different regions have the same id
    #[arg(long)]
    region: Option<String>,
    #[command(flatten)]
    api: ApiArgs,
}

impl One {
    fn path(&self, what: &str) -> String {
        let region = self.region.as_deref().map(escaped);
        let region = region.map_or_else(String::new, |region| format!("?region={region}"));
        format!("/api/v1/devices/{}{what}{region}", escaped(&self.id))
    }
}

#[derive(Deserialize)]
struct ShownDevice {
    device: String,
    region: String,
    state: String,
    motion: String,
    age_s: i64,
    fences: Vec<String>,
}

#[derive(Deserialize)]
struct ShownFix {
    heard: i64,
    /// `None` if the fix has no readable time.
    ts: Option<i64>,
    result: String,
    detail: String,
}

#[derive(Deserialize)]
struct ShownTrip {
    start: ShownMoment,
    end: Option<ShownMoment>,
    distance_m: f64,
    stop_s: Option<i64>,
    /// Release 0.3 does not send it.
    #[serde(default)]
    carried: bool,
}

#[derive(Deserialize)]
struct ShownScrub {
    requested: u64,
    completed: u64,
    unfinished_nodes: Vec<u64>,
}

#[derive(Deserialize)]
struct ShownMoment {
    ts: i64,
}

#[derive(Deserialize)]
struct ShownTrackPoint {
    ts: i64,
    lon: Number,
    lat: Number,
    region: String,
}

#[derive(Deserialize)]
struct ShownDeletion {
    devices: u64,
    events: u64,
}

pub(super) fn run(command: DeviceCommand) -> CommandResult {
    match command {
        DeviceCommand::List {
            search,
            region,
            fence,
            state,
            api,
        } => list(
            &api,
            [
                ("q", search),
                ("region", region),
                ("fence", fence),
                ("state", state),
            ],
        ),
        DeviceCommand::Show(one) => show(&one),
        DeviceCommand::Explain(one) => explain(&one),
        DeviceCommand::Trips { since, one } => trips(&one, since.as_deref()),
        DeviceCommand::Track { since, until, one } => {
            track(&one, [("since", since), ("until", until)])
        }
        DeviceCommand::Forget {
            id: Some(id),
            region,
            api,
            ..
        } => {
            let one = One { id, region, api };
            forget(&one.api, &one.path(""))
        }
        DeviceCommand::Forget {
            silent_for, api, ..
        } => {
            let silent_for = escaped(&silent_for.unwrap_or_default());
            forget(&api, &format!("/api/v1/devices?silent_for={silent_for}"))
        }
        DeviceCommand::Scrub { wait, api } => scrub(&api, &wait),
    }
}

/// Lists the devices that meet all `conditions`: parameters of the query, with their values.
fn list(api: &ApiArgs, conditions: [(&str, Option<String>); 4]) -> CommandResult {
    let mut path = "/api/v1/devices?limit=1000".to_owned();
    for (name, value) in conditions {
        if let Some(value) = value {
            path.push_str(&format!("&{name}={}", escaped(&value)));
        }
    }
    let headings = ["device", "region", "state", "motion", "age", "fences"];
    let answer = api.list(&path)?;
    print_list(api, &answer, headings, |device: ShownDevice| {
        cells![
            device.device,
            device.region,
            device.state,
            device.motion,
            duration(device.age_s.max(0)),
            fences(&device)
        ]
    })
}

fn show(one: &One) -> CommandResult {
    let device = one.api.get(&one.path(""))?;
    if one.api.json {
        print_stdout!("{device}");
        return Ok(());
    }
    for (name, value) in device.as_object().into_iter().flatten() {
        match name.as_str() {
            "fences" => print_stdout!("fences\t{}", fences(&read(&device)?)),
            _ => print_stdout!("{name}\t{}", display(value)),
        }
    }
    Ok(())
}

fn explain(one: &One) -> CommandResult {
    let answer = one.api.get(&one.path("/explain"))?;
    if one.api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    for line in explanation(&one.id, &answer)? {
        print_stdout!("{line}");
    }
    Ok(())
}

/// The table of the fixes in `answer`.
///
/// # Errors
/// If there are none: the possible reasons, and the next step.
fn explanation(device: &str, answer: &Value) -> Result<Vec<String>, String> {
    let fixes: Vec<String> = elements::<ShownFix>(answer)?
        .iter()
        .map(|fix| {
            let (result, detail) = (display(&fix.result), display(&fix.detail));
            let time = utc_time(fix.ts.filter(|ts| *ts >= 0).unwrap_or(fix.heard));
            format!("{time}\t{result}\t{detail}")
        })
        .collect();
    if fixes.is_empty() {
        return Err(format!(
            "no node remembers a fix of device \"{device}\". The node that judged its fixes has \
             restarted, has left the cluster or does not answer (see `meridian cluster status`), \
             or the device has been silent for long. Run this command again after its next fix; \
             `meridian device track` shows the positions that it reported before"
        ));
    }
    let heading = "time\tresult\tdetail".to_owned();
    Ok(std::iter::once(heading).chain(fixes).collect())
}

fn trips(one: &One, since: Option<&str>) -> CommandResult {
    let mut path = one.path("/trips");
    if let Some(since) = since {
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str(&format!("since={}", escaped(since)));
    }
    let answer = one.api.get(&path)?;
    let headings = ["start", "end", "distance", "stop"];
    print_list(&one.api, &answer, headings, |trip: ShownTrip| {
        let note = if trip.carried { " (carried)" } else { "" };
        cells![
            utc_time(trip.start.ts),
            trip.end.map(|end| utc_time(end.ts)),
            format!("{:.1} km{note}", trip.distance_m / 1000.0),
            trip.stop_s.and_then(duration)
        ]
    })
}

/// Lists the reported positions between the `times`: parameters of the query, with their values.
fn track(one: &One, times: [(&str, Option<String>); 2]) -> CommandResult {
    let mut path = one.path("/track");
    path.push(if path.contains('?') { '&' } else { '?' });
    path.push_str("limit=10000");
    for (name, time) in times {
        if let Some(time) = time {
            path.push_str(&format!("&{name}={}", escaped(&time)));
        }
    }
    let answer = one.api.list(&path)?;
    let headings = ["time", "lon,lat", "region"];
    print_list(&one.api, &answer, headings, |point: ShownTrackPoint| {
        let place = format!("{},{}", point.lon, point.lat);
        cells![utc_time(point.ts), place, point.region]
    })
}

fn forget(api: &ApiArgs, path: &str) -> CommandResult {
    let done = api.ask("DELETE", path)?;
    api.print(&done, |done: ShownDeletion| {
        let devices = counted(done.devices, "device");
        print_stdout!("{devices} deleted, with {}", counted(done.events, "event"));
    })
}

fn scrub(api: &ApiArgs, wait: &Wait) -> CommandResult {
    const PATH: &str = "/api/v1/scrub";
    let own: ShownScrub = read(&api.ask("POST", PATH)?)?;
    wait.until(api, "all nodes have rewritten their files", |api| {
        let now: ShownScrub = read(&api.get(PATH)?)?;
        let nodes = Vec::from_iter(now.unfinished_nodes.iter().map(|id| format!("node {id}")));
        Ok(
            (now.completed < own.requested).then(|| match nodes.is_empty() {
                true => "waiting for the scrub to begin".to_owned(),
                false => format!("waiting for {}", nodes.join(", ")),
            }),
        )
    })
}

fn fences(device: &ShownDevice) -> String {
    let fences: Vec<String> = device.fences.iter().map(display).collect();
    if fences.is_empty() {
        "-".to_owned()
    } else {
        fences.join(", ")
    }
}

/// `1h 5m`; `None` for a negative duration.
fn duration(seconds: i64) -> Option<String> {
    let duration = std::time::Duration::from_secs(u64::try_from(seconds).ok()?);
    Some(humantime::format_duration(duration).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_explanation_without_fixes_is_an_error_with_the_next_step() {
        let fix = json!({ "heard": 1000, "result": "late", "detail": "5m older" });
        assert_eq!(
            explanation("bike-1", &json!({ "data": [fix] })).unwrap(),
            [
                "time\tresult\tdetail",
                "1970-01-01T00:00:01Z\tlate\t5m older"
            ]
        );
        let error = explanation("bike-1", &json!({ "data": [] })).unwrap_err();
        assert!(
            error.contains("device \"bike-1\"") && error.contains("again after its next fix"),
            "{error}"
        );
    }
}
