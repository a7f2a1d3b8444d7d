//! A client with a will, which ends its connections in different ways.

use bytes::Bytes;
use fastrand::Rng;
use meridian_mqtt::packet::{Disconnect, Packet, QoS, Will};
use meridian_mqtt::reason::ReasonCode;

use super::Environment;
use super::connection::{Client, Received, connect_packet, topic};
use crate::history::{self, WillEnd};
use crate::sim::{MS, Nanos, SECOND};

/// Time within which the node must close the connection after DISCONNECT.
const CLOSING: Nanos = 20 * SECOND;

/// Session expiry interval, seconds.
const EXPIRY_S: u32 = 20;
/// A client that returns within this time must find its session. It is less than the session
/// expiry, because the node may notice the end of the previous connection earlier than the client.
const BACK_IN_TIME: Nanos = 10 * SECOND;

/// A client with a will.
pub struct WillClient {
    /// The client id.
    pub name: String,
    /// Its random number generator.
    pub rng: Rng,
}

impl WillClient {
    /// Runs until the faults end.
    pub async fn run(mut self, environment: Environment) {
        let mut last: Option<String> = None;
        let mut lives = 0;
        let mut seen_at: Option<Nanos> = None;
        while !environment.heals() {
            lives += 1;
            let payload = format!("{}/{lives}", self.name);
            let delay_s = self.rng.u32(..4);
            let will = Will {
                topic: topic(&format!("wills/{}", self.name)),
                payload: Bytes::copy_from_slice(payload.as_bytes()),
                qos: QoS::AtLeastOnce,
                retain: false,
                delay_s,
                properties: Default::default(),
            };
            let connect = connect_packet(&self.name, false, EXPIRY_S, Some(will));
            let node = environment.cluster.any_node(&mut self.rng);
            let Some((mut client, connack)) = Client::open(&environment, node, connect).await
            else {
                // The node may have accepted this connection or not, so its will proves nothing.
                environment.pause(&mut self.rng, SECOND).await;
                continue;
            };
            let now = environment.now();
            let in_time = seen_at.is_some_and(|seen_at| now < seen_at + BACK_IN_TIME);
            if in_time && !connack.session_present {
                let fault = format!("the session of {} is gone before its time", self.name);
                environment.history.lock().faults.push(fault);
            }
            {
                let mut history = environment.history.lock();
                if let Some(before) = last.as_ref().and_then(|last| history.wills.get_mut(last)) {
                    before.back = Some(now);
                }
                let will = history::Will {
                    client: self.name.clone(),
                    delay_s,
                    node,
                    opened: now,
                    end: WillEnd::Lives,
                    back: None,
                };
                history.wills.insert(payload.clone(), will);
            }
            last = Some(payload.clone());
            let end = self.live(&mut client, &environment).await;
            seen_at = Some(environment.now());
            if let Some(will) = environment.history.lock().wills.get_mut(&payload) {
                will.end = end;
            }
            if matches!(end, WillEnd::Cut(_)) {
                client.cut();
            }
            environment.pause(&mut self.rng, 5 * SECOND).await;
        }
    }

    async fn live(&mut self, client: &mut Client, environment: &Environment) -> WillEnd {
        let life = environment.lifetime(&mut self.rng);
        loop {
            match client.receive(life).await {
                Received::Lost | Received::Packet(Packet::Disconnect(_)) => {
                    return WillEnd::Lost(environment.now());
                }
                Received::Packet(_) => {}
                Received::Nothing => break,
            }
        }
        if self.rng.bool() {
            return WillEnd::Cut(environment.now());
        }
        client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
        let until = environment.now() + CLOSING;
        let node_lives = |environment: &Environment| environment.now() < until - MS;
        loop {
            match client.receive(until).await {
                Received::Lost if node_lives(environment) && client.was_closed_in_order() => {
                    return WillEnd::Disconnected(environment.now());
                }
                Received::Lost | Received::Nothing => return WillEnd::Unknown,
                Received::Packet(_) => {}
            }
        }
    }
}
