//! `meridian device`: the state of devices, and why their fixes count or not.

use clap::Subcommand;
use serde_json::Value;

use super::CommandResult;
use super::api::{ApiArgs, display, escaped};
use super::terminal::counted;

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
    let answer = api.list(&path)?;
    if api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    print_stdout!("device\tregion\tstate\tmotion\tage\tfences");
    for device in rows(&answer) {
        let age = std::time::Duration::from_secs(device["age_s"].as_u64().unwrap_or(0));
        print_stdout!(
            "{}\t{}\t{}\t{}\t{}\t{}",
            display(&device["device"]),
            display(&device["region"]),
            display(&device["state"]),
            display(&device["motion"]),
            humantime::format_duration(age),
            fences(device)
        );
    }
    Ok(())
}

fn show(one: &One) -> CommandResult {
    let device = one.api.get(&one.path(""))?;
    if one.api.json {
        print_stdout!("{device}");
        return Ok(());
    }
    for (name, value) in device.as_object().into_iter().flatten() {
        match name.as_str() {
            "fences" => print_stdout!("fences\t{}", fences(&device)),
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
    let fixes: Vec<String> = rows(answer)
        .map(|fix| {
            let (result, detail) = (display(&fix["result"]), display(&fix["detail"]));
            format!("{}\t{result}\t{detail}", time(fix))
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
    if one.api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    print_stdout!("start\tend\tdistance\tstop");
    for trip in rows(&answer) {
        let distance_km = trip["distance_m"].as_f64().unwrap_or(0.0) / 1000.0;
        let stop = trip["stop_s"].as_u64().map_or_else(
            || "-".to_owned(),
            |stop_s| {
                let stop = std::time::Duration::from_secs(stop_s);
                humantime::format_duration(stop).to_string()
            },
        );
        let end = match &trip["end"] {
            Value::Null => "-".to_owned(),
            end => time(end),
        };
        print_stdout!(
            "{}\t{end}\t{distance_km:.1} km\t{stop}",
            time(&trip["start"])
        );
    }
    Ok(())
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
    if one.api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    print_stdout!("time\tlon,lat\tregion");
    for position in rows(&answer) {
        print_stdout!(
            "{}\t{},{}\t{}",
            time(position),
            position["lon"],
            position["lat"],
            display(&position["region"])
        );
    }
    Ok(())
}

fn forget(api: &ApiArgs, path: &str) -> CommandResult {
    let done = api.ask("DELETE", path)?;
    if api.json {
        print_stdout!("{done}");
    } else {
        let count = |key: &str, noun| counted(done[key].as_u64().unwrap_or(0), noun);
        let (devices, events) = (count("devices", "device"), count("events", "event"));
        print_stdout!("{devices} deleted, with {events}");
    }
    Ok(())
}

fn rows(answer: &Value) -> impl Iterator<Item = &Value> {
    answer["data"].as_array().into_iter().flatten()
}

fn fences(device: &Value) -> String {
    let fences = device["fences"].as_array().into_iter().flatten();
    let fences: Vec<String> = fences.map(display).collect();
    if fences.is_empty() {
        "-".to_owned()
    } else {
        fences.join(", ")
    }
}

/// The time of a fix in UTC, or its arrival if it has none.
fn time(fix: &Value) -> String {
    let ms = fix["ts"].as_u64().or_else(|| fix["heard"].as_u64());
    let since = std::time::Duration::from_millis(ms.unwrap_or(0));
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since).to_string()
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
