//! Guarantees that must survive `kill -9`, on the real binary.

use rumqttc::QoS;
use rumqttc::mqttbytes::v4::Packet;

use crate::support::client::WAIT;
use crate::support::{Broker, becomes_true};
use crate::wire::{Receiver, Wire};

/// The step in the flow of one QoS 2 message at which the broker dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    Publish,
    PubRec,
    PubRel,
    PubComp,
}

/// Proves [MQTT-4.3.3-1 v3.1.1] [MQTT-4.3.3-2 v3.1.1] [MQTT-4.4.0-1 v3.1.1].
#[test]
fn a_qos_2_message_comes_once_wherever_in_its_flow_the_broker_is_killed() {
    // PUBREL more often than the others: with it the client forgets the identifier by which it
    // would recognise a repetition.
    let moments = [
        Moment::PubRel,
        Moment::Publish,
        Moment::PubRel,
        Moment::PubRec,
        Moment::PubRel,
        Moment::PubComp,
        Moment::PubRel,
    ];
    let mut broker = Broker::start("");
    let mut receiver = Receiver::default();
    let mut subscriber = Wire::connect(broker.mqtt, "subscriber", false);
    subscriber.subscribe("t/#");
    let rounds = 2 * moments.len();
    for (round, moment) in moments.iter().cycle().take(rounds).enumerate() {
        let mut publisher = Wire::connect(broker.mqtt, "publisher", true);
        publisher.publish("t/1", QoS::ExactlyOnce, &round.to_string());
        let mut id = None;
        loop {
            let packet = subscriber.receive();
            let answer = receiver.take(&packet);
            let of_round = match &packet {
                Packet::Publish(publish) if publish.payload == round.to_string() => {
                    id = Some(publish.pkid);
                    true
                }
                Packet::PubRel(pubrel) => id == Some(pubrel.pkid),
                _ => false,
            };
            let is_publish = matches!(packet, Packet::Publish(_));
            let before = if is_publish {
                Moment::Publish
            } else {
                Moment::PubRel
            };
            let after = if is_publish {
                Moment::PubRec
            } else {
                Moment::PubComp
            };
            if of_round && *moment == before {
                break;
            }
            subscriber.send(&answer);
            if of_round && *moment == after {
                break;
            }
        }
        broker.kill_and_restart();
        subscriber = Wire::connect(broker.mqtt, "subscriber", false);
        assert!(subscriber.session_present, "the session survives");
    }
    let mut publisher = Wire::connect(broker.mqtt, "publisher", true);
    publisher.publish("t/1", QoS::ExactlyOnce, "end");
    receiver.take_until(&mut subscriber, |got| {
        got.iter().any(|payload| payload == "end")
    });
    let numbers = (0..rounds).map(|round| round.to_string());
    let wanted: Vec<String> = numbers.chain(["end".to_owned()]).collect();
    assert_eq!(receiver.got, wanted, "each once, in order");
}

/// Wills of a round, each with a topic of its own, so that they go to several shards.
const WILLS: usize = 8;

/// All messages of the wills' topics, with repetitions.
struct Observer {
    receiver: Receiver,
    wire: Wire,
}

impl Observer {
    fn new(broker: &Broker) -> Observer {
        let mut wire = Wire::connect(broker.mqtt, "observer", false);
        wire.subscribe("will/#");
        Observer {
            receiver: Receiver::default(),
            wire,
        }
    }

    fn reconnect(&mut self, broker: &Broker) {
        self.wire = Wire::connect(broker.mqtt, "observer", false);
        assert!(self.wire.session_present, "the session survives");
    }

    fn wait_for_round(&mut self, round: usize) {
        for number in 0..WILLS {
            let wanted = will(round, number);
            self.receiver
                .take_until(&mut self.wire, |got| got.contains(&wanted));
        }
    }

    /// All messages up to now, including those that were still on their way.
    fn finish(mut self, broker: &Broker) -> Vec<String> {
        // Wills are published in order: after this one there is none from before.
        drop(Wire::with_will(broker.mqtt, "last", "will/last", "last"));
        self.receiver.take_until(&mut self.wire, |got| {
            got.iter().any(|payload| payload == "last")
        });
        // Each shard's messages arrive in their order.
        let mut publisher = Wire::connect(broker.mqtt, "publisher", true);
        for number in 0..WILLS {
            let end = format!("end {number}");
            publisher.publish(&format!("will/{number}"), QoS::ExactlyOnce, &end);
            self.receiver
                .take_until(&mut self.wire, |got| got.contains(&end));
        }
        let mut got = self.receiver.got;
        got.retain(|payload| payload.starts_with("will"));
        got.sort();
        got
    }
}

fn will(round: usize, number: usize) -> String {
    format!("will {round} {number}")
}

fn all_wills(rounds: usize) -> Vec<String> {
    let of_round = |round| (0..WILLS).map(move |number| will(round, number));
    let mut all: Vec<String> = (0..rounds).flat_map(of_round).collect();
    all.sort();
    all
}

/// Connects clients, each of which has a will.
fn will_clients(broker: &Broker, round: usize) -> Vec<Wire> {
    let will_client = |number| {
        let client_id = format!("mortal-{number}");
        let topic = format!("will/{number}");
        Wire::with_will(broker.mqtt, &client_id, &topic, &will(round, number))
    };
    (0..WILLS).map(will_client).collect()
}

/// Proves [MQTT-3.1.2-8 v3.1.1].
#[test]
fn the_will_of_a_client_that_was_connected_when_the_broker_was_killed_comes_once_mqtt_3_1_2_8() {
    let mut broker = Broker::start("");
    let mut observer = Observer::new(&broker);
    let rounds = 5;
    for round in 0..rounds {
        let will_clients = will_clients(&broker, round);
        broker.kill_and_restart();
        drop(will_clients);
        // Kills the broker again while the wills are on their way, at different times.
        for again in 0..3 {
            std::thread::sleep(std::time::Duration::from_millis((round * 3 + again) as u64));
            broker.kill_and_restart();
        }
        observer.reconnect(&broker);
        observer.wait_for_round(round);
    }
    assert_eq!(observer.finish(&broker), all_wills(rounds));
}

/// Proves [MQTT-3.1.2-10 v3.1.1].
#[test]
fn a_will_that_was_published_does_not_come_again_after_a_kill_mqtt_3_1_2_8() {
    let mut broker = Broker::start("");
    let mut observer = Observer::new(&broker);
    let rounds = 5;
    for round in 0..rounds {
        drop(will_clients(&broker, round));
        // Kills the broker after all wills are published, or earlier.
        if round % 2 == 0 {
            observer.wait_for_round(round);
        } else {
            std::thread::sleep(std::time::Duration::from_millis(round as u64));
        }
        broker.kill_and_restart();
        observer.reconnect(&broker);
        observer.wait_for_round(round);
    }
    assert_eq!(observer.finish(&broker), all_wills(rounds));
}

/// (oldest, next) offset of the event log that is longest.
fn events(broker: &Broker) -> (u64, u64) {
    let shards = broker.get("shards");
    let of_shard = |shard: &serde_json::Value| {
        let number = |name: &str| shard[name].as_u64().unwrap();
        (number("events_first"), number("events_next"))
    };
    let all = shards["data"].as_array().unwrap().iter().map(of_shard);
    all.max_by_key(|(_, next)| *next).unwrap()
}

/// Publishes `count` messages to one topic, and waits until the last one is owned by the broker.
fn fill(broker: &Broker, count: u16) {
    let mut publisher = Wire::connect(broker.mqtt, "publisher", true);
    publisher.publish_all("t/1", QoS::AtLeastOnce, (0..count).map(|_| "x".to_owned()));
}

/// Waits until an event log that has grown beyond `kept` is truncated. Returns whether it was.
fn is_cut(broker: &Broker, kept: u64) -> bool {
    becomes_true(WAIT, || {
        let (first, next) = events(broker);
        next - first <= kept + kept / 8
    })
}

#[test]
fn the_event_log_is_bounded_despite_persistent_sessions_without_matching_messages() {
    let kept = 1000;
    let mut broker = Broker::start("[limits]\nmax_events = 1000\n");
    drop(Wire::connect(broker.mqtt, "wants nothing", false));
    fill(&broker, 1500);
    assert!(is_cut(&broker, kept), "{:?}", events(&broker));
    // A queue with a subscription to another topic.
    let mut other = Wire::connect(broker.mqtt, "wants another topic", false);
    other.subscribe("other/#");
    fill(&broker, 1500);
    assert!(is_cut(&broker, kept), "{:?}", events(&broker));
    broker.kill_and_restart();
    fill(&broker, 1500);
    assert!(is_cut(&broker, kept), "{:?}", events(&broker));
}

#[test]
fn the_event_log_is_cut_only_behind_what_a_session_has_in_its_queue() {
    let mut broker = Broker::start("[limits]\nmax_events = 1000\nmax_queued = 5000\n");
    let mut receiver = Receiver::default();
    let mut subscriber = Wire::connect(broker.mqtt, "subscriber", false);
    subscriber.subscribe("t/#");
    drop(subscriber);
    let mut publisher = Wire::connect(broker.mqtt, "publisher", true);
    let wanted: Vec<String> = (0..1500).map(|number| number.to_string()).collect();
    publisher.publish_all("t/1", QoS::ExactlyOnce, wanted.clone());
    assert!(is_cut(&broker, 1000), "{:?}", events(&broker));
    broker.kill_and_restart();
    let mut subscriber = Wire::connect(broker.mqtt, "subscriber", false);
    receiver.take_until(&mut subscriber, |got| got.len() == 1500);
    assert_eq!(receiver.got, wanted);
}
