//! `meridian demo`: a cluster of nodes with fences of Helsinki, and a fleet that drives through
//! them in a loop.

use std::io::IsTerminal as _;
use std::iter::Peekable;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use meridian_base::clock::wall_ms;
use meridian_mqtt::packet::{QoS, Version};

use super::CommandResult;
use super::answers::read;
use super::api::ApiArgs;
use super::client::{ConnectOptions, MqttClient};
use super::demo_journeys::{FENCES, JourneyStep, journeys};
use super::demo_nodes::{DemoNodes, Ports};
use super::http::ShownFences;
use super::terminal::{counted, write_output};

const REGION: &str = "hel";
/// Steps between two vehicles on the same journey.
const STEPS_APART: usize = 37;

#[derive(Debug, Args)]
pub(super) struct DemoArgs {
    /// Number of nodes; each runs in its own process
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Number of vehicles, each with its own MQTT connection. If the recording has fewer, it is
    /// used several times, with an offset in time
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    devices: u32,
    /// Speed of the replay: how many times faster than real time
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
    let vehicles = Arc::new(journeys()?);
    let ports = Ports {
        mqtt: args.port,
        ws: args.ws_port,
        http: args.http_port,
        cluster: args.cluster_port,
    };
    let mut nodes = DemoNodes::start(args.nodes, &args.data_dir, ports, REGION)?;
    let api = ApiArgs::at(format!("http://127.0.0.1:{}", ports.http));
    super::runtime()?.block_on(async {
        let interrupted = super::serve::stopped();
        tokio::pin!(interrupted);
        tokio::select! {
            ready = nodes.wait_until_ready() => ready?,
            () = &mut interrupted => {
                nodes.stop().await;
                return Ok(());
            }
        }
        let fences = put_fences(&api)?;
        introduce(args, fences);
        let published = Arc::new(AtomicU64::new(0));
        let mut fleet = Vec::new();
        for number in 0..args.devices {
            // Vehicles are spread over the nodes; a vehicle whose node has stopped connects to the
            // next one.
            let first = u16::try_from(number % u32::from(args.nodes)).unwrap_or(0);
            let mut mqtt: Vec<u16> = (0..args.nodes).map(|at| ports.mqtt + at).collect();
            mqtt.rotate_left(usize::from(first));
            fleet.push(tokio::spawn(drive(
                number,
                vehicles.clone(),
                args.speed,
                mqtt,
                Arc::clone(&published),
            )));
        }
        let progress = tokio::spawn(progress(ports.http, args.nodes, Arc::clone(&published)));
        let ended = tokio::select! {
            () = &mut interrupted => None,
            all = nodes.all_ended() => Some(all),
        };
        progress.abort();
        fleet.iter().for_each(tokio::task::JoinHandle::abort);
        if let Some(reason) = ended {
            return Err(reason);
        }
        print_stdout!("\nstopping");
        nodes.stop().await;
        Ok(())
    })
}

fn introduce(args: &DemoArgs, fences: usize) {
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
        "Meridian's demo: {nodes}, {fences}, and {vehicles} on recorded journeys through Helsinki, {pace}.\n\n\
         dashboard   http://127.0.0.1:{http}/\n\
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
        fences = counted(fences, "fence"),
        vehicles = counted(args.devices, "vehicle"),
    );
}

/// Puts the demo's fences, unless they exist. Returns their number.
fn put_fences(api: &ApiArgs) -> Result<usize, String> {
    let wanted: ShownFences = serde_json::from_str(FENCES).map_err(|error| error.to_string())?;
    let wanted = wanted.features.len();
    let known: ShownFences = read(&api.get("/api/v1/fences")?)?;
    let known = known.features.len();
    if known < wanted {
        api.send("PUT", "/api/v1/fences", Some(FENCES))?;
        return Ok(wanted);
    }
    Ok(known)
}

/// Drives one vehicle, for ever: sends its fixes at their time, with the current timestamp.
async fn drive(
    number: u32,
    vehicles: Arc<Vec<(String, Vec<JourneyStep>)>>,
    speed: u32,
    ports: Vec<u16>,
    published: Arc<AtomicU64>,
) {
    let index = number as usize % vehicles.len().max(1);
    let round = number as usize / vehicles.len().max(1);
    let Some((name, journey)) = vehicles.get(index) else {
        return;
    };
    let device = if round == 0 {
        name.clone()
    } else {
        format!("{name}-{round}")
    };
    let mut options = ConnectOptions {
        host: "127.0.0.1".into(),
        port: ports[0],
        source: None,
        tls: None,
        websocket: false,
        version: Version::V5,
        client_id: format!("demo-{device}"),
        clean_start: true,
        session_expiry_s: 0,
        keep_alive_s: 60,
        username: None,
        password: None,
        will: None,
        debug: false,
    };
    let topic = format!("gps/{REGION}/{device}/position");
    tokio::time::sleep(Duration::from_millis(137 * u64::from(number) % 10_000)).await;
    // After a lost connection, the vehicle goes on from its place.
    let mut steps = journey.iter().cycle().skip(round * STEPS_APART).peekable();
    for port in ports.into_iter().cycle() {
        options.port = port;
        let outcome = drive_once(&options, &topic, &mut steps, speed, &published).await;
        if let Err(error) = outcome {
            tracing::warn!(device, error, "A vehicle lost its connection; reconnecting");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn drive_once<'a>(
    options: &ConnectOptions,
    topic: &str,
    steps: &mut Peekable<impl Iterator<Item = &'a JourneyStep>>,
    speed: u32,
    published: &AtomicU64,
) -> Result<(), String> {
    let mut client = MqttClient::connect(options).await?;
    let mut due = tokio::time::Instant::now();
    while let Some(JourneyStep { to, speed_mps, .. }) = steps.next() {
        client.meanwhile(tokio::time::sleep_until(due)).await?;
        due += Duration::from_millis(steps.peek().map_or(0, |next| next.takes_ms)) / speed;
        // The speed is that of the recording, also in a faster replay.
        let (ts, lat, lon) = (wall_ms(), to.lat_deg(), to.lon_deg());
        let payload =
            format!(r#"{{"ts":{ts},"lat":{lat},"lon":{lon},"speed_mps":{speed_mps:.1}}}"#);
        client
            .publish(topic, Bytes::from(payload), QoS::AtLeastOnce, false)
            .await?;
        published.fetch_add(1, Ordering::Relaxed);
    }
    client.disconnect().await
}

async fn progress(http_port: u16, nodes: u16, published: Arc<AtomicU64>) {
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
            published.load(Ordering::Relaxed),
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
