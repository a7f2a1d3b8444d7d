//! Recorded traces, as subscribers to areas see them. After each movement of a device, a subscriber
//! must know exactly the devices that `expected` calculates, also while leaders of the shards die.
//!
//! A *marker* in each region, which is in all areas, separates the steps of a trace. A subscriber
//! that has its next position has also got all changes before it.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use meridian_mqtt::packet::{Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::{Value, json};

use super::expected::{Area, Devices, Reports};
use super::{Stream, connect, text};
use crate::support::client::{Client, Received, WAIT};
use crate::support::{Broker, Cluster, input_topic, publish_all, read_trace};

/// Reports depend on the distance alone.
const CONFIG: &str = "[sharding]\nregions = [\"west\", \"east\"]\ndefault_shards = 1\n\
                      [limits]\ndevice_rate = \"off\"\n\
                      [geo]\nmax_silence = \"off\"\noffline_grace = \"off\"\nmax_speed = \"off\"\nmax_late = \"off\"\n";
const REGIONS: [&str; 2] = ["west", "east"];

/// A trace, and areas that its devices enter and leave.
struct Scene {
    trace: &'static str,
    /// The longitude at which the region `east` begins.
    border: f64,
    boxes: [[f64; 4]; 2],
    circle: [f64; 3],
    /// A file of fences, and a polygon with a hole in it.
    fence: (&'static str, &'static str),
    /// Longitude and latitude. It is in all areas, and so is a place 111 m north of it.
    marker: [f64; 2],
}

const LIVERPOOL: Scene = Scene {
    trace: "liverpool_bus",
    border: -2.95,
    boxes: [
        [-2.955, 53.42, -2.925, 53.445],
        [-2.97, 53.41, -2.938, 53.44],
    ],
    circle: [-2.945, 53.43, 1500.0],
    fence: ("liverpool", "liv-star"),
    marker: [-2.944, 53.43],
};

const HELSINKI: Scene = Scene {
    trace: "helsinki_quick",
    border: 24.94,
    boxes: [[24.8, 60.15, 24.95, 60.25], [24.7, 60.14, 24.85, 60.2]],
    circle: [24.85, 60.18, 5000.0],
    fence: ("helsinki", "hki-mun-3"),
    marker: [24.825, 60.185],
};

fn is_long() -> bool {
    std::env::var_os("MERIDIAN_LONG").is_some()
}

/// A part of a trace in which each device moves once at most, so that a subscriber is told of each
/// movement.
struct Step {
    /// The places in the messages behind its fixes, and behind the markers that follow them.
    ends: [usize; 2],
    /// The time of these markers, epoch milliseconds.
    marker_ms: i64,
    /// Whether a device changes its region.
    has_crossing: bool,
}

/// The topics and payloads of a trace with its markers.
#[derive(Default)]
struct Script(Vec<(String, String)>);

impl Script {
    /// `is_east` tells the region of a device at a longitude. The first step has only markers.
    fn read(scene: &Scene, is_east: impl Fn(&str, f64) -> bool) -> (Script, Vec<Step>) {
        let mut script = Script::default();
        let mut steps = vec![script.end_step(scene, 0, false)];
        let (mut reports, mut moved) = (Reports::default(), BTreeSet::new());
        let mut has_crossing = false;
        for (device, payload) in read_trace(scene.trace) {
            let fix: Value = serde_json::from_str(&payload).unwrap();
            let region = REGIONS[usize::from(is_east(&device, fix["lon"].as_f64().unwrap()))];
            let topic = input_topic(region, &device);
            let effect = reports.publish(&topic, &payload);
            if effect.is_reported || effect.has_crossed {
                if !moved.insert(device.clone()) {
                    steps.push(script.end_step(scene, steps.len(), has_crossing));
                    moved = BTreeSet::from([device]);
                    has_crossing = false;
                }
                has_crossing |= effect.has_crossed;
            }
            script.0.push((topic, payload));
        }
        steps.push(script.end_step(scene, steps.len(), has_crossing));
        (script, steps)
    }

    /// Adds markers. They go back and forth between two places, so that each is reported.
    fn end_step(&mut self, scene: &Scene, number: usize, has_crossing: bool) -> Step {
        let fixes = self.0.len();
        let marker_ms = 1_700_000_000_000 + 1000 * i64::try_from(number).unwrap();
        let [lon, south] = scene.marker;
        let lat = match number.is_multiple_of(2) {
            true => south,
            false => south + 0.001,
        };
        let fix = json!({ "ts": marker_ms, "lat": lat, "lon": lon }).to_string();
        let markers = REGIONS.map(|region| (input_topic(region, &marker(region)), fix.clone()));
        self.0.extend(markers);
        Step {
            ends: [fixes, self.0.len()],
            marker_ms,
            has_crossing,
        }
    }
}

/// The marker of a region.
fn marker(region: &str) -> String {
    format!("marker-{region}")
}

/// Publishes a script, and calculates what subscribers must know.
struct Replay {
    script: Script,
    reports: Reports,
    /// Number of published messages.
    published: usize,
    acknowledged: Arc<AtomicUsize>,
    allowed: Arc<AtomicUsize>,
    publisher: JoinHandle<()>,
}

impl Replay {
    /// Publishes to the node with this port.
    fn start(script: Script, port: u16) -> Replay {
        let (acknowledged, allowed) = <(Arc<AtomicUsize>, Arc<AtomicUsize>)>::default();
        let publisher = std::thread::spawn({
            let (messages, acknowledged) = (script.0.clone(), Arc::clone(&acknowledged));
            let allowed = Arc::clone(&allowed);
            move || {
                let runtime = tokio::runtime::Runtime::new().unwrap();
                let ports = [port];
                let all = publish_all("areas", messages, &ports, acknowledged, allowed);
                runtime.block_on(all);
            }
        });
        Replay {
            script,
            reports: Reports::default(),
            published: 0,
            acknowledged,
            allowed,
            publisher,
        }
    }

    /// Begins to publish the fixes of a step.
    fn begin(&self, step: &Step) {
        self.allowed.store(step.ends[0], Ordering::Relaxed);
    }

    /// Publishes a step. Its markers follow when its fixes are acknowledged.
    fn publish(&mut self, step: &Step) {
        for end in step.ends {
            self.allowed.store(end, Ordering::Relaxed);
            loop {
                let is_over = self.publisher.is_finished();
                if self.acknowledged.load(Ordering::Relaxed) >= end {
                    break;
                }
                assert!(!is_over, "the publisher has failed");
                std::thread::sleep(Duration::from_millis(1));
            }
            for (topic, payload) in &self.script.0[self.published..end] {
                self.reports.publish(topic, payload);
            }
            self.published = end;
        }
    }
}

/// The connection of a subscriber.
enum Connection {
    Mqtt(Client),
    /// Server-sent events.
    Http(Stream),
}

/// A client that keeps the devices in an area, as the documentation tells.
struct Subscriber {
    name: &'static str,
    area: Area,
    /// A region, or `+` for all.
    region: &'static str,
    connection: Connection,
    devices: Devices,
}

impl Subscriber {
    /// Subscribes over MQTT. Here and below, `last` is the last published step.
    fn mqtt(
        broker: &Broker,
        name: &'static str,
        (area, region): (Area, &'static str),
        last: &Step,
    ) -> Subscriber {
        let mut subscriber = Subscriber {
            name,
            area,
            region,
            connection: Connection::Mqtt(connect(broker.mqtt, Version::V5, name)),
            devices: Devices::new(),
        };
        subscriber.subscribe();
        subscriber.follow(last);
        subscriber
    }

    fn http(
        broker: &Broker,
        name: &'static str,
        (area, region): (Area, &'static str),
        last: &Step,
    ) -> Subscriber {
        let stream = open_stream(broker, &area, region, None);
        let mut subscriber = Subscriber {
            name,
            area,
            region,
            connection: Connection::Http(stream),
            devices: Devices::new(),
        };
        subscriber.follow(last);
        subscriber
    }

    fn filter(&self) -> String {
        let (kind, value) = self.area.kind_and_value();
        format!("$geo/{kind}/{value}/geo/{}/+/position", self.region)
    }

    fn subscribe(&mut self) {
        let filter = self.filter();
        if let Connection::Mqtt(client) = &mut self.connection {
            let granted = client.subscribe(&[filter.as_str()], QoS::AtMostOnce);
            assert_eq!(granted, [ReasonCode::Success], "{filter}");
        }
    }

    /// Shows another part of the map.
    fn look_at(&mut self, area: Area, last: &Step) {
        let former = self.filter();
        if let Connection::Mqtt(client) = &mut self.connection {
            assert_eq!(client.unsubscribe(&former), [ReasonCode::Success]);
        }
        self.area = area;
        self.devices.clear();
        self.subscribe();
        self.follow(last);
    }

    /// Connects to another node. A stream continues behind the last id that it has seen.
    fn go_to(&mut self, broker: &Broker, last: &Step) {
        if let Connection::Http(stream) = &self.connection {
            let seen = stream.seen.clone();
            let stream = open_stream(broker, &self.area, self.region, seen.as_deref());
            self.connection = Connection::Http(stream);
            self.receive(&"the devices to keep");
        } else {
            self.connection = Connection::Mqtt(connect(broker.mqtt, Version::V5, self.name));
            self.devices.clear();
            self.subscribe();
        }
        self.follow(last);
    }

    /// Takes the next event. Fails with a description of what is `awaited` if none comes.
    fn receive(&mut self, awaited: &dyn Debug) {
        let event: Value = match &mut self.connection {
            Connection::Http(stream) => stream.data(),
            Connection::Mqtt(client) => match client.receive(2 * WAIT) {
                Received::Packet(packet) => match *packet {
                    Packet::Publish(publish) => serde_json::from_slice(&publish.payload).unwrap(),
                    other => panic!("{} got {other:?}", self.name),
                },
                silence => panic!(
                    "{} waits for {awaited:?} and knows {:?}: {silence:?}",
                    self.name, self.devices
                ),
            },
        };
        if let Some(kept) = event["keep"].as_array() {
            let is_kept = |device: &str| kept.iter().any(|kept| kept == device);
            self.devices.retain(|device, _| is_kept(device));
            return;
        }
        let device = format!("{}/{}", text(&event["region"]), text(&event["device"]));
        let change = text(&event["change"]);
        let known = match change.as_str() {
            "left" => self.devices.remove(&device),
            _ => self.devices.insert(device, event["ts"].as_i64().unwrap()),
        };
        // A stream that continues on another node may repeat what the client knows.
        if matches!(self.connection, Connection::Mqtt(_)) {
            let is_known = matches!(change.as_str(), "moved" | "left");
            assert_eq!(known.is_some(), is_known, "{}: {event}", self.name);
        }
    }

    /// Takes events until the subscriber has the markers of a step.
    fn follow(&mut self, step: &Step) {
        for region in REGIONS {
            let marker = format!("{region}/{}", marker(region));
            let is_wanted = self.region == "+" || self.region == region;
            while is_wanted && self.devices.get(&marker) != Some(&step.marker_ms) {
                self.receive(&(&marker, step.marker_ms));
            }
        }
    }

    /// Checks the devices after a step.
    fn check(&mut self, reports: &Reports, step: &Step) {
        self.follow(step);
        let expected = reports.known(&self.area, self.region);
        // The last position in the former region is deleted a moment later.
        while step.has_crossing && self.devices != expected {
            self.receive(&expected);
        }
        assert_eq!(
            self.devices, expected,
            "{} at {}",
            self.name, step.marker_ms
        );
    }
}

fn open_stream(broker: &Broker, area: &Area, region: &str, seen: Option<&str>) -> Stream {
    let (kind, value) = area.kind_and_value();
    let region = region.replace('+', "%2B");
    let query = format!("{kind}={value}&filter=geo/{region}/%2B/position");
    Stream::open(broker, &query, seen)
}

/// Subscribers to areas of all kinds, and to all devices of a region.
fn subscribers(broker: &Broker, scene: &Scene, last: &Step) -> Vec<Subscriber> {
    let (file, id) = scene.fence;
    let everywhere = Area::Box([-180.0, -90.0, 180.0, 90.0]);
    let wanted = [
        ("box", (Area::Box(scene.boxes[0]), "+")),
        ("circle", (Area::Circle(scene.circle), "+")),
        ("fence", (Area::fence(file, id), "+")),
        ("region", (everywhere, "east")),
    ];
    let wanted = wanted.into_iter();
    let subscribers = wanted.map(|(name, wanted)| Subscriber::mqtt(broker, name, wanted, last));
    subscribers.collect()
}

/// Waits until new subscribers to the whole world, one on each node, have the last position of each
/// device, and have it once. The region may be that of a late fix.
pub(crate) fn wait_for_positions(cluster: &Cluster, reports: &Reports) {
    let without_regions = |devices: &Devices| {
        let name = |device: &str| device.split_once('/').unwrap().1.to_owned();
        let named = devices.iter().map(|(device, ts_ms)| (name(device), *ts_ms));
        let mut named: Vec<(String, i64)> = named.collect();
        named.sort_unstable();
        named
    };
    for node in &cluster.nodes {
        let mut subscriber = Subscriber {
            name: "world",
            area: Area::Box([-180.0, -90.0, 180.0, 90.0]),
            region: "+",
            connection: Connection::Mqtt(connect(node.mqtt, Version::V5, "world")),
            devices: Devices::new(),
        };
        subscriber.subscribe();
        let expected = without_regions(&reports.known(&subscriber.area, "+"));
        while without_regions(&subscriber.devices) != expected {
            subscriber.receive(&expected);
        }
    }
}

#[test]
fn subscribers_to_areas_know_the_right_devices_after_each_movement_of_a_trace() {
    let scene = if is_long() { HELSINKI } else { LIVERPOOL };
    let broker = Broker::start(CONFIG);
    broker.put_fences(&[scene.fence.0]);
    let (script, steps) = Script::read(&scene, |_, lon| lon >= scene.border);
    let mut replay = Replay::start(script, broker.mqtt);
    replay.publish(&steps[0]);
    let mut subscribers = subscribers(&broker, &scene, &steps[0]);
    let circle = (Area::Circle(scene.circle), "+");
    subscribers.push(Subscriber::http(&broker, "stream", circle, &steps[0]));
    for at in 1..steps.len() {
        if at == steps.len() / 2 {
            subscribers[0].look_at(Area::Box(scene.boxes[1]), &steps[at - 1]);
        }
        replay.publish(&steps[at]);
        for subscriber in &mut subscribers {
            subscriber.check(&replay.reports, &steps[at]);
        }
    }
}

/// The subscribers of the first node notice nothing. Those of the node that dies connect to the
/// third one.
#[test]
fn subscribers_to_areas_know_the_right_devices_while_leaders_die() {
    let (scene, kills) = if is_long() {
        (HELSINKI, 20)
    } else {
        (LIVERPOOL, 2)
    };
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes[0].put_fences(&[scene.fence.0]);
    cluster.until("the fences", |cluster| {
        cluster.nodes[0].get("fences")["features"] != json!([])
    });
    // Each device stays in its region.
    let (script, steps) = Script::read(&scene, |device, _| device.ends_with(['1', '3', '6']));
    let mut replay = Replay::start(script, cluster.nodes[0].mqtt);
    replay.publish(&steps[0]);
    let mut staying = subscribers(&cluster.nodes[0], &scene, &steps[0]);
    let circle = |region| (Area::Circle(scene.circle), region);
    let mut moving = [
        Subscriber::mqtt(&cluster.nodes[1], "moving", circle("+"), &steps[0]),
        Subscriber::http(&cluster.nodes[1], "stream", circle("west"), &steps[0]),
    ];
    let mut killed = 0;
    for at in 1..steps.len() {
        if at == steps.len() / 2 {
            staying[0].look_at(Area::Box(scene.boxes[1]), &steps[at - 1]);
        }
        let is_kill = at == steps.len() * (killed + 1) / (kills + 1);
        let (leader, other) = (1 + killed % 2, 2 - killed % 2);
        if is_kill {
            cluster.wait_for_all_replicas();
            cluster.lead(&REGIONS.map(|region| (region, leader)));
            replay.begin(&steps[at]);
            std::thread::sleep(Duration::from_millis(killed as u64 % 4));
            cluster.nodes[leader].kill();
            killed += 1;
        }
        replay.publish(&steps[at]);
        for subscriber in &mut staying {
            subscriber.check(&replay.reports, &steps[at]);
        }
        for subscriber in &mut moving {
            if is_kill {
                subscriber.go_to(&cluster.nodes[other], &steps[at]);
            } else {
                subscriber.check(&replay.reports, &steps[at]);
            }
        }
        if is_kill {
            cluster.nodes[leader].restart();
        }
    }
    assert_eq!(killed, kills);
}
