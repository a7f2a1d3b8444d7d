//! `meridian job`: one command to many devices.

use std::time::{Duration, UNIX_EPOCH};

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};

use super::CommandResult;
use super::api::{ApiArgs, display, escaped, table};

const DEVICE_STATES: [&str; 6] = [
    "waiting",
    "queued",
    "delivered",
    "answered",
    "expired",
    "unsent",
];

#[derive(Debug, Subcommand)]
pub(super) enum JobCommand {
    /// Send a command to a list of devices, a group, or the devices in an area
    Add(Box<NewJobArgs>),
    /// List the jobs with their totals
    List(#[command(flatten)] ApiArgs),
    /// Show a job, and the state and the answer of each device
    Show {
        /// Id of the job
        id: String,
        /// Only devices in this state
        #[arg(long, value_parser = DEVICE_STATES)]
        state: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Cancel a job. Commands that it has sent already are not called back
    Cancel {
        /// Id of the job
        id: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("receivers").required(true).multiple(true)))]
pub(super) struct NewJobArgs {
    /// Name of the command: the last level of its topic, cmd/REGION/DEVICE/NAME
    name: String,
    /// Text of the command
    #[arg(long)]
    payload: Option<String>,
    /// Id of a device; may be repeated
    #[arg(long = "device", value_name = "ID", group = "receivers")]
    #[arg(conflicts_with_all = ["group", "fence", "near", "bbox"])]
    devices: Vec<String>,
    /// The vehicles of this group
    #[arg(long, group = "receivers")]
    group: Option<String>,
    /// The devices in this fence
    #[arg(long, value_name = "ID", group = "receivers")]
    fence: Option<String>,
    /// The devices in a circle around this place
    #[arg(long, value_name = "LON,LAT", group = "receivers", requires = "radius")]
    #[arg(allow_hyphen_values = true, value_parser = degrees::<2>)]
    near: Option<[f64; 2]>,
    /// Radius of that circle
    #[arg(long, value_name = "METRES", requires = "near")]
    radius: Option<f64>,
    /// The devices in this box
    #[arg(long, value_name = "WEST,SOUTH,EAST,NORTH", group = "receivers")]
    #[arg(allow_hyphen_values = true, value_parser = degrees::<4>)]
    bbox: Option<[f64; 4]>,
    /// Only devices in this region; may be repeated. Default: all regions that you see
    #[arg(long = "region", value_name = "REGION")]
    regions: Vec<String>,
    /// Also devices that enter the area or join the group before the job ends
    #[arg(long)]
    include_later: bool,
    /// Send the command only to a device in this state; may be repeated
    #[arg(long, value_name = "STATE", value_parser = ["parked", "moving", "inside"])]
    only_while: Vec<String>,
    /// Do not wait until a device is connected: for devices behind a gateway
    #[arg(long)]
    no_wait_for_connection: bool,
    /// The job ends after this time
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    #[arg(value_parser = humantime::parse_duration)]
    expires_in: Duration,
    #[command(flatten)]
    api: ApiArgs,
}

fn degrees<const N: usize>(text: &str) -> Result<[f64; N], String> {
    let read = |part: &str| part.trim().parse::<f64>().ok().filter(|n| n.is_finite());
    let numbers: Option<Vec<f64>> = text.split(',').map(read).collect();
    let numbers = numbers.and_then(|numbers| numbers.try_into().ok());
    numbers.ok_or_else(|| format!("write {N} numbers with commas between"))
}

pub(super) fn run(command: JobCommand) -> CommandResult {
    match command {
        JobCommand::Add(new) => add(&new),
        JobCommand::List(api) => {
            let jobs = api.list("/api/v1/jobs")?;
            match api.json {
                true => print_stdout!("{jobs}"),
                false => print_jobs(super::api::list(&jobs)),
            }
            Ok(())
        }
        JobCommand::Show { id, state, api } => show(&id, state.as_deref(), &api),
        JobCommand::Cancel { id, api } => {
            let job = api.ask("POST", &format!("/api/v1/jobs/{}/cancel", escaped(&id)))?;
            let (id, totals) = (display(&job["id"]), &job["totals"]);
            let (unsent, all) = (&totals["unsent"], &totals["devices"]);
            match api.json {
                true => print_stdout!("{job}"),
                false => print_stdout!("job {id} was cancelled; unsent: {unsent} of {all}"),
            }
            Ok(())
        }
    }
}

fn add(new: &NewJobArgs) -> CommandResult {
    let target = json!({
        "group": new.group, "fence": new.fence, "near": new.near, "radius_m": new.radius,
        "bbox": new.bbox,
    });
    let body = json!({
        "name": new.name,
        "payload": new.payload.as_deref().unwrap_or_default(),
        "expires_in_s": new.expires_in.as_secs(),
        "devices": (!new.devices.is_empty()).then_some(&new.devices),
        "target": new.devices.is_empty().then_some(target),
        "regions": (!new.regions.is_empty()).then_some(&new.regions),
        "include_later": new.include_later,
        "only_while": new.only_while,
        "wait_for_connection": !new.no_wait_for_connection,
    });
    let job = new.api.exchange("POST", "/api/v1/jobs", &body)?;
    let (id, count) = (display(&job["id"]), &job["totals"]["devices"]);
    match new.api.json {
        true => print_stdout!("{job}"),
        false => {
            print_stdout!("job {id} was added; devices: {count}. See `meridian job show {id}`")
        }
    }
    Ok(())
}

fn show(id: &str, state: Option<&str>, api: &ApiArgs) -> CommandResult {
    let path = format!("/api/v1/jobs/{}", escaped(id));
    let mut job = api.get(&path)?;
    let query = state.map(|state| format!("?state={state}"));
    let mut devices = api.list(&format!("{path}/devices{}", query.unwrap_or_default()))?;
    if api.json {
        job["devices"] = devices["data"].take();
        print_stdout!("{job}");
        return Ok(());
    }
    for member in ["payload", "target", "include_later", "only_while", "by"] {
        print_stdout!("{member}: {}", display(&job[member]));
    }
    print_stdout!();
    print_jobs(vec![job]);
    print_stdout!();
    for device in devices["data"].as_array_mut().into_iter().flatten() {
        let command = device["command"].take();
        device["sent"] = time(&command["sent_ts"]);
        device["answer"] = command["answer"].clone();
    }
    table(&devices, &["device", "region", "state", "sent", "answer"]);
    Ok(())
}

fn print_jobs(mut jobs: Vec<Value>) {
    let totals = [&["devices"][..], &DEVICE_STATES].concat();
    for job in &mut jobs {
        job["expires"] = time(&job["expires_ts"]);
        for total in &totals {
            job[*total] = job["totals"][*total].take();
        }
    }
    let columns = [&["id", "name", "state", "expires"][..], &totals].concat();
    table(&json!({ "data": jobs }), &columns);
}

/// Epoch milliseconds as RFC 3339.
fn time(ms: &Value) -> Value {
    let time = ms.as_u64().map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
    let text = time.map(|time| humantime::format_rfc3339_seconds(time).to_string());
    text.into()
}
