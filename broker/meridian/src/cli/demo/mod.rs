//! `meridian demo`: a cluster on this machine, and a delivery company in Helsinki that uses it.
//!
//! The nodes are ordinary ones. The company reaches them only through MQTT and the HTTP API.

mod company;
mod itinerary;
mod kill_requests;
mod nodes;
mod setup;
mod streets;
mod tracker;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Args;
use company::{OWN_VEHICLES, REGION};
use meridian_base::clock::wall_ms;
use nodes::{DemoNodes, Ports};
use setup::DemoSetup;
use tokio::task::JoinSet;
use tracker::FleetRun;

use super::CommandResult;
use super::api::ApiArgs;
use super::terminal::{counted, write_output};

#[derive(Debug, Args)]
pub(super) struct DemoArgs {
    /// Number of nodes; each runs in its own process
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Number of vehicles, each with its own MQTT connection. The first 30 have a past
    #[arg(long, default_value_t = OWN_VEHICLES, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    devices: u32,
    /// Speed of the vehicles: how many times faster than real time
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    speed: u32,
    /// Directory of the demo's data; kept between runs
    #[arg(long, default_value = "./meridian-demo-data")]
    data_dir: PathBuf,
    /// MQTT port of the first node; the other nodes use the next ports
    #[arg(long, default_value_t = 1883)]
    port: u16,
    /// WebSocket port of the first node
    #[arg(long, default_value_t = 8083)]
    ws_port: u16,
    /// HTTP port of the first node
    #[arg(long, default_value_t = 18083)]
    http_port: u16,
    /// Port of the first node for connections between nodes
    #[arg(long, default_value_t = 7883)]
    cluster_port: u16,
}

pub(super) fn run(args: &DemoArgs) -> CommandResult {
    super::logging::log_to_stderr(false)?;
    super::serve::private_files();
    // Each vehicle has a socket.
    let _files_max = meridian_base::descriptors::raise();
    let ports = Ports {
        mqtt: args.port,
        ws: args.ws_port,
        http: args.http_port,
        cluster: args.cluster_port,
    };
    (0..args.nodes).try_for_each(|at| nodes::require_free(ports.http + at))?;
    let mut nodes = DemoNodes::start(args.nodes, &args.data_dir, ports, REGION)?;
    super::runtime()?.block_on(async {
        tokio::select! {
            biased;
            () = super::serve::stopped() => {}
            failed = operate(args, &mut nodes) => return failed,
        }
        print_stdout!("\nstopping");
        nodes.stop().await;
        Ok(())
    })
}

/// Runs the company. Returns only after a failure.
async fn operate(args: &DemoArgs, nodes: &mut DemoNodes) -> CommandResult {
    print_stdout!(
        "Starting {}, and sending the past week.",
        counted(args.nodes, "node")
    );
    nodes.wait_until_ready().await?;
    let ports: Vec<u16> = (0..args.nodes).map(|at| args.port + at).collect();
    let mut tasks = JoinSet::new();
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    tasks.spawn(kill_requests::listen(ports.clone(), sender));
    let api = ApiArgs::at(format!("http://127.0.0.1:{}", args.http_port));
    let setup = DemoSetup(Arc::new(api));
    let fleet = setup.enter_company(args.devices).await?;
    let run = Arc::new(FleetRun {
        started_ms: wall_ms(),
        speed: args.speed,
        devices: args.devices,
        ports,
        published: AtomicU64::new(0),
    });
    introduce(args, &setup.customer_link().await?);
    if setup.has_earlier_demo().await? {
        print_stdout!(
            "{} has the fences and journeys of an earlier release's demo.\n\
             To see the company alone, stop the demo and delete that directory.\n",
            args.data_dir.display()
        );
    }
    for itinerary in fleet {
        tasks.spawn(tracker::drive(itinerary, Arc::clone(&run)));
    }
    tasks.spawn(progress(args.http_port, args.nodes, run));
    nodes.supervise(requests).await
}

fn introduce(args: &DemoArgs, customer_link: &str) {
    let (http, ws, port) = (args.http_port, args.ws_port, args.port);
    let to = |first: u16| match args.nodes {
        1 => String::new(),
        nodes => format!(" to {}", first + nodes - 1),
    };
    let data = args.data_dir.display();
    let pace = match args.speed {
        1 => "in real time".to_owned(),
        speed => format!("{speed} times as fast"),
    };
    print_stdout!(
        "Meridian's demo: {nodes}, and a company with {vehicles} in Helsinki, {pace}.\n\n\
         dashboard   http://127.0.0.1:{http}/\n\
         customer    {customer_link}\n\
         MQTT        mqtt://127.0.0.1:{port}{}\n\
         WebSocket   ws://127.0.0.1:{ws}/mqtt (ports {ws}{})\n\
         HTTP API    http://127.0.0.1:{http}/api/v1/   metrics http://127.0.0.1:{http}/metrics (ports {http}{})\n\
         events      {data}/node-1/events.ndjson, and the same for each node\n\
         logs        {data}/node-1/log, and the same for each node\n\n\
         Try, in another terminal (meridian is target/debug/meridian, or where `make run` says):\n\
         \x20 meridian sub -p {port} -t 'geo/#' -v\n\
         \x20 meridian sub -p {port} -t 'geo/+/+/alert/#' -v\n\
         \x20 meridian cluster status --api http://127.0.0.1:{http}\n\
         \x20 meridian position near 24.94,60.17 --limit 3 --api http://127.0.0.1:{http}\n\
         \x20 kill -9 the process of a node (its id is in {data}/node-2/pid): the others continue\n\n\
         Ctrl-C stops it.\n",
        to(port),
        to(ws),
        to(http),
        nodes = counted(args.nodes, "node"),
        vehicles = counted(args.devices, "vehicle"),
    );
}

async fn progress(http_port: u16, nodes: u16, run: Arc<FleetRun>) {
    let terminal = std::io::stdout().is_terminal();
    let every = Duration::from_secs(if terminal { 1 } else { 10 });
    loop {
        tokio::time::sleep(every).await;
        let asked = tokio::task::spawn_blocking(move || poll_progress(http_port, nodes)).await;
        let Ok(Some((up, events, devices, connections))) = asked else {
            continue;
        };
        let line = format!(
            "{} fixes published, {events} events in the log, {devices} devices, {connections} connections, {up} of {nodes} nodes",
            run.published.load(Ordering::Relaxed),
        );
        if terminal {
            write_output(format!("\r{line}   ").as_bytes());
        } else {
            print_stdout!("{line}");
        }
    }
}

/// Nodes that are up, events, devices and connections, as the first node that answers reports them.
fn poll_progress(http_port: u16, nodes: u16) -> Option<(usize, u64, u64, i64)> {
    (0..nodes).find_map(|at| {
        let api = ApiArgs::at(format!("http://127.0.0.1:{}", http_port + at));
        let (nodes, shards) = (api.nodes().ok()?, api.shards().ok()?);
        let up = nodes.iter().filter(|node| node.up).count();
        let events = shards.iter().map(|shard| shard.events_next).sum();
        let devices = shards.iter().map(|shard| shard.devices as u64).sum();
        let reports = nodes.iter().filter_map(|node| node.report.as_ref());
        let connections = reports.map(|report| report.connections).sum();
        Some((up, events, devices, connections))
    })
}
