//! A subscriber, which acknowledges its messages, and measures their order and their delay.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use mqttbytes::QoS;
use mqttbytes::v4::{Packet, PubAck, PubComp, PubRec, Publish};
use serde_json::Value;
use tokio::time::timeout;

use super::{HEADER, Run, Shape};
use crate::client::Client;
use crate::histogram::Histogram;
use crate::sequence::Sequence;

/// Interval of a subscriber's PINGREQs. A subscriber may have nothing else to send for hours.
const PING: Duration = Duration::from_secs(60);

/// The messages of a subscriber, or of all.
#[derive(Default)]
pub(super) struct Received {
    /// From the intended time of sending to the arrival.
    pub(super) latency: Histogram,
    pub(super) alerts: u64,
    pub(super) last_ns: u64,
}

/// Receives messages until the run stops. `subscription` is an index into [`Run::sequences`].
pub(super) async fn subscribe(
    mut client: Client,
    subscription: usize,
    run: Arc<Run>,
) -> io::Result<Received> {
    let mut got = Received::default();
    let mut pinged = Instant::now();
    while !run.stop.load(Relaxed) {
        if pinged.elapsed() > PING {
            pinged = Instant::now();
            client.ping()?;
            client.flush().await?;
        }
        match timeout(Duration::from_millis(50), client.fill()).await {
            Ok(filled) => filled?,
            Err(_) => continue,
        }
        let mut count = 0;
        let now_ns = run.started.elapsed().as_nanos() as u64;
        while let Some(packet) = client.next()? {
            let publish = acknowledge(&mut client, packet)?;
            if run.load.single_acks {
                client.flush().await?;
            }
            let Some(publish) = publish else { continue };
            let sent_ns = if run.shape == Shape::Fleet {
                let Some(sent_ns) = fix_sent_ns(&publish.payload) else {
                    continue;
                };
                got.alerts += u64::from(publish.topic.contains("/alert/"));
                sent_ns
            } else {
                note_delivery(&run, subscription, &publish.payload)?
            };
            got.latency
                .record(Duration::from_nanos(now_ns.saturating_sub(sent_ns)));
            count += 1;
        }
        got.last_ns = if count > 0 { now_ns } else { got.last_ns };
        run.received.fetch_add(count, Relaxed);
        client.flush().await?;
    }
    Ok(got)
}

/// Adds the answer to `packet` to the output buffer. Returns the packet if it is a message.
fn acknowledge(client: &mut Client, packet: Packet) -> io::Result<Option<Publish>> {
    let publish = match packet {
        Packet::Publish(publish) => publish,
        Packet::PubRel(release) => {
            client.acknowledge(&Packet::PubComp(PubComp::new(release.pkid)))?;
            return Ok(None);
        }
        Packet::PingResp => return Ok(None),
        other => return Err(io::Error::other(format!("a subscriber received {other:?}"))),
    };
    match publish.qos {
        QoS::AtMostOnce => {}
        QoS::AtLeastOnce => client.acknowledge(&Packet::PubAck(PubAck::new(publish.pkid)))?,
        QoS::ExactlyOnce => client.acknowledge(&Packet::PubRec(PubRec::new(publish.pkid)))?,
    }
    Ok(Some(publish))
}

/// Records the sequence number of a message, and tells its publisher. Returns the intended time of
/// sending.
fn note_delivery(run: &Run, subscription: usize, payload: &[u8]) -> io::Result<u64> {
    let header = payload
        .get(..HEADER)
        .ok_or_else(|| io::Error::other("received a message of another program"))?;
    let number =
        |from: usize| u64::from_be_bytes(header[from..from + 8].try_into().expect("8 bytes"));
    let index = u32::from_be_bytes(header[16..].try_into().expect("4 bytes")) as usize;
    let mut sequences = run.sequences_of(subscription);
    if sequences.len() <= index {
        sequences.resize_with(index + 1, Sequence::default);
    }
    sequences[index].receive(number(8));
    let (delivered, waiting) = &run.delivered[index];
    delivered.fetch_add(1, Relaxed);
    waiting.notify_one();
    Ok(number(0))
}

/// The intended time of sending of the fix that caused this output. `None` for output that no fix
/// of this run caused.
fn fix_sent_ns(payload: &[u8]) -> Option<u64> {
    let value: Value = serde_json::from_slice(payload).ok()?;
    let attrs = value
        .get("attrs")
        .or_else(|| value.get("position")?.get("attrs"))?;
    attrs.get("sent_ns")?.as_u64()
}
