//! Counters of the message path. Each count costs one relaxed addition; the packets to a client are
//! counted in batches.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use meridian_mqtt::packet::{Packet, QoS};
use metrics::{Counter, Histogram};

use crate::{clock, telemetry};

/// Counts since the start. The metrics are made from these when they are asked for.
#[derive(Debug)]
pub struct Counters {
    delivery: Histogram,
    /// Fixes by result. To find a counter by its labels takes longer than to count.
    positions: Vec<(&'static str, Counter)>,
    connections: AtomicI64,
    connected: AtomicU64,
    connections_max: AtomicI64,
    received: [AtomicU64; 3],
    sent: [AtomicU64; 3],
    packets: [AtomicU64; 2],
    bytes: [AtomicU64; 2],
    payload: [AtomicU64; 2],
    connects: AtomicU64,
    dropped: AtomicU64,
    expired: AtomicU64,
}

/// Traffic on the connections of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traffic {
    /// MQTT packets of all kinds.
    pub packets_received: u64,
    /// MQTT packets sent.
    pub packets_sent: u64,
    /// Bytes of MQTT, without those of TLS and WebSocket.
    pub bytes_received: u64,
    /// Bytes of MQTT sent.
    pub bytes_sent: u64,
    /// Bytes of the payloads of PUBLISH packets.
    pub payload_received: u64,
    /// Bytes of the payloads of PUBLISH packets sent.
    pub payload_sent: u64,
}

/// Packets that a connection has encoded since it last counted them in [`Counters`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SentPackets {
    packets: u32,
    /// PUBLISH packets, by QoS.
    publishes: [u32; 3],
    /// Bytes of the payloads of PUBLISH packets.
    payload: u64,
}

impl SentPackets {
    /// Adds a packet.
    pub fn add(&mut self, packet: &Packet) {
        self.packets += 1;
        if let Packet::Publish(publish) = packet {
            self.publishes[publish.qos as usize] += 1;
            self.payload += publish.payload.len() as u64;
        }
    }

    /// The number of PUBLISH packets, and the bytes of their payloads.
    #[must_use]
    pub fn messages_and_bytes(&self) -> (u64, u64) {
        let messages = self.publishes.iter().copied().map(u64::from).sum();
        (messages, self.payload)
    }
}

impl Default for Counters {
    /// Uses the recorder that is installed now; without one, durations and fixes are not counted.
    fn default() -> Self {
        Counters {
            delivery: telemetry::delivery(),
            positions: telemetry::positions(),
            connections: AtomicI64::default(),
            connected: AtomicU64::default(),
            connections_max: AtomicI64::default(),
            received: Default::default(),
            sent: Default::default(),
            packets: Default::default(),
            bytes: Default::default(),
            payload: Default::default(),
            connects: AtomicU64::default(),
            dropped: AtomicU64::default(),
            expired: AtomicU64::default(),
        }
    }
}

impl Counters {
    /// A connection takes its waiting messages, the first of which was received at `received_ms`,
    /// epoch milliseconds.
    pub fn delivered(&self, received_ms: i64) {
        let took_ms = clock::wall_ms().saturating_sub(received_ms);
        // If the clock was set back meanwhile, the duration is unknown.
        if let Ok(took_ms) = u64::try_from(took_ms) {
            self.delivery.record(Duration::from_millis(took_ms));
        }
    }
    /// A fix got this result.
    pub fn judged(&self, result: &'static str) {
        let mut known = self.positions.iter();
        match known.find(|(known, _)| *known == result) {
            Some((_, counter)) => counter.increment(1),
            None => metrics::counter!("meridian_positions_total", "result" => result).increment(1),
        }
    }
    /// A connection began.
    pub fn connected(&self) {
        let now = 1 + self.connections.fetch_add(1, Relaxed);
        self.connections_max.fetch_max(now, Relaxed);
        self.connected.fetch_add(1, Relaxed);
    }
    /// A connection received a CONNECT.
    pub fn connect_received(&self) {
        self.connects.fetch_add(1, Relaxed);
    }
    /// A message was dropped because the queue of its receiver was full.
    pub fn dropped(&self) {
        self.dropped.fetch_add(1, Relaxed);
    }
    /// A session expired because its client was offline for too long.
    pub fn session_expired(&self) {
        self.expired.fetch_add(1, Relaxed);
    }
    /// A connection ended.
    pub fn disconnected(&self) {
        self.connections.fetch_sub(1, Relaxed);
    }
    /// A PUBLISH came in, with so many bytes of payload.
    pub fn received(&self, qos: QoS, payload: usize) {
        self.received[qos as usize].fetch_add(1, Relaxed);
        self.payload[0].fetch_add(payload as u64, Relaxed);
    }
    /// Adds the packets of one batch. All connections share the counters, so counting each packet
    /// would make their threads wait for each other.
    pub fn packets_sent(&self, sent: &SentPackets) {
        if sent.packets == 0 {
            return;
        }
        self.packets[1].fetch_add(sent.packets.into(), Relaxed);
        for (total, count) in self.sent.iter().zip(sent.publishes) {
            if count > 0 {
                total.fetch_add(count.into(), Relaxed);
            }
        }
        if sent.payload > 0 {
            self.payload[1].fetch_add(sent.payload, Relaxed);
        }
    }
    /// Adds the number of packets in one read.
    pub fn packets_received(&self, packets: u64) {
        self.packets[0].fetch_add(packets, Relaxed);
    }
    /// Adds the number of bytes read.
    pub fn bytes_received(&self, bytes: usize) {
        self.bytes[0].fetch_add(bytes as u64, Relaxed);
    }
    /// Adds the number of bytes written.
    pub fn bytes_sent(&self, bytes: usize) {
        self.bytes[1].fetch_add(bytes as u64, Relaxed);
    }
    /// Traffic in both directions since the start.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        let both = |counts: &[AtomicU64; 2]| [counts[0].load(Relaxed), counts[1].load(Relaxed)];
        let [packets_received, packets_sent] = both(&self.packets);
        let [bytes_received, bytes_sent] = both(&self.bytes);
        let [payload_received, payload_sent] = both(&self.payload);
        Traffic {
            packets_received,
            packets_sent,
            bytes_received,
            bytes_sent,
            payload_received,
            payload_sent,
        }
    }
    /// Largest number of simultaneous connections.
    #[must_use]
    pub fn connections_max(&self) -> i64 {
        self.connections_max.load(Relaxed)
    }
    /// Connections now.
    #[must_use]
    pub fn connections(&self) -> i64 {
        self.connections.load(Relaxed)
    }
    /// Connections since the start.
    #[must_use]
    pub fn connections_total(&self) -> u64 {
        self.connected.load(Relaxed)
    }
    /// CONNECT packets since the start.
    #[must_use]
    pub fn connects_total(&self) -> u64 {
        self.connects.load(Relaxed)
    }
    /// Messages dropped since the start because the queues of their receivers were full.
    #[must_use]
    pub fn dropped_total(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
    /// Sessions since the start that expired because their clients were offline for too long.
    #[must_use]
    pub fn sessions_expired_total(&self) -> u64 {
        self.expired.load(Relaxed)
    }
    /// PUBLISH packets received, by QoS.
    #[must_use]
    pub fn received_by_qos(&self) -> [u64; 3] {
        [0, 1, 2].map(|qos: usize| self.received[qos].load(Relaxed))
    }
    /// PUBLISH packets sent, by QoS.
    #[must_use]
    pub fn sent_by_qos(&self) -> [u64; 3] {
        [0, 1, 2].map(|qos: usize| self.sent[qos].load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_mqtt::packet::{Publish, PublishProperties};

    use super::*;

    #[test]
    fn the_packets_of_a_batch_are_counted_by_kind() {
        let publish = Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: None,
            packet_id: None,
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: PublishProperties::default(),
            payload: Bytes::from_static(b"moved"),
        };
        let mut sent = SentPackets::default();
        for packet in [Packet::Publish(publish), Packet::PingResp] {
            sent.add(&packet);
        }
        let counters = Counters::default();
        counters.packets_sent(&sent);
        counters.packets_sent(&SentPackets::default());
        let traffic = counters.traffic();
        assert_eq!((traffic.packets_sent, traffic.payload_sent), (2, 5));
        assert_eq!(counters.sent_by_qos(), [1, 0, 0]);
    }
}
