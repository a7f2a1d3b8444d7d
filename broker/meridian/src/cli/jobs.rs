//! `meridian job`: one command to many devices.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::CommandResult;
use super::answers::{AnswerList, elements, read};
use super::api::{ApiArgs, display, escaped};
use super::table::{cells, print_list, print_table, utc_time};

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
    /// Only devices in this region; may be repeated. Default: your regions, but for the provider
    /// none of a tenant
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
    /// Only check the job and count its devices
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Deserialize)]
struct ShownJob {
    id: String,
    name: String,
    state: String,
    expires_ts: i64,
    totals: ShownJobTotals,
    payload: String,
    target: Option<Value>,
    include_later: bool,
    only_while: Vec<String>,
    by: Option<String>,
}

#[derive(Deserialize)]
struct ShownJobTotals {
    devices: u64,
    waiting: u64,
    queued: u64,
    delivered: u64,
    answered: u64,
    expired: u64,
    unsent: u64,
}

#[derive(Deserialize)]
struct ShownJobDevice {
    device: String,
    region: Option<String>,
    state: String,
    command: Option<ShownJobCommand>,
    name: Option<String>,
    waiting_for: Option<String>,
}

#[derive(Deserialize)]
struct ShownJobTrial {
    devices: u64,
}

#[derive(Deserialize)]
struct ShownJobCommand {
    sent_ts: i64,
    answer: Option<String>,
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
            api.print(&jobs, |jobs: AnswerList<ShownJob>| print_jobs(&jobs.data))
        }
        JobCommand::Show { id, state, api } => show(&id, state.as_deref(), &api),
        JobCommand::Cancel { id, api } => {
            let job = api.ask("POST", &format!("/api/v1/jobs/{}/cancel", escaped(&id)))?;
            api.print(&job, |job: ShownJob| {
                let (id, unsent, all) = (display(&job.id), job.totals.unsent, job.totals.devices);
                print_stdout!("job {id} was cancelled; unsent: {unsent} of {all}");
            })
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
    if new.dry_run {
        let trial = new.api.exchange("POST", "/api/v1/jobs/preview", &body)?;
        return new.api.print(&trial, |ShownJobTrial { devices }| {
            print_stdout!("no job was added; devices: {devices}. Leave out --dry-run to add it");
        });
    }
    let job = new.api.exchange("POST", "/api/v1/jobs", &body)?;
    new.api.print(&job, |job: ShownJob| {
        let (id, count) = (display(&job.id), job.totals.devices);
        print_stdout!("job {id} was added; devices: {count}. See `meridian job show {id}`");
    })
}

fn show(id: &str, state: Option<&str>, api: &ApiArgs) -> CommandResult {
    let path = format!("/api/v1/jobs/{}", escaped(id));
    let mut job = api.get(&path)?;
    let query = state.map(|state| format!("?state={state}"));
    let answer = api.list(&format!("{path}/devices{}", query.unwrap_or_default()))?;
    if api.json {
        job["devices"] = Value::Array(elements(&answer)?);
        print_stdout!("{job}");
        return Ok(());
    }
    let job: ShownJob = read(&job)?;
    print_stdout!("payload: {}", display(&job.payload));
    print_stdout!("target: {}", display(&job.target));
    print_stdout!("include_later: {}", display(&job.include_later));
    print_stdout!("only_while: {}", display(&job.only_while));
    print_stdout!("by: {}", display(&job.by));
    print_stdout!();
    print_jobs(&[job]);
    print_stdout!();
    let headings = [
        "device",
        "region",
        "state",
        "sent",
        "answer",
        "name",
        "waiting_for",
    ];
    print_list(api, &answer, headings, |device: ShownJobDevice| {
        let sent = device
            .command
            .as_ref()
            .map(|command| utc_time(command.sent_ts));
        let reply = device.command.and_then(|command| command.answer);
        cells![
            device.device,
            device.region,
            device.state,
            sent,
            reply,
            device.name,
            device.waiting_for
        ]
    })
}

fn print_jobs(jobs: &[ShownJob]) {
    let headings = [
        "id",
        "name",
        "state",
        "expires",
        "devices",
        "waiting",
        "queued",
        "delivered",
        "answered",
        "expired",
        "unsent",
    ];
    let row = |job: &ShownJob| {
        cells![
            job.id,
            job.name,
            job.state,
            utc_time(job.expires_ts),
            job.totals.devices,
            job.totals.waiting,
            job.totals.queued,
            job.totals.delivered,
            job.totals.answered,
            job.totals.expired,
            job.totals.unsent
        ]
    };
    print_table(headings, jobs.iter().map(row));
}
