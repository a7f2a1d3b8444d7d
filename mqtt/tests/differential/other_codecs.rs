//! Frames that go through rmqtt-codec or mqttbytes.

use bytes::BytesMut;
use meridian_mqtt::packet::Version;
use tokio_util::codec::{Decoder as _, Encoder as _};

const SIZE_MAX: usize = 1 << 20;

/// Reads `frame` with rmqtt-codec, and writes it again. Returns `None` if rmqtt-codec refuses it.
pub(super) fn by_rmqtt(version: Version, frame: &[u8]) -> Option<Vec<u8>> {
    let (mut input, mut output) = (BytesMut::from(frame), BytesMut::new());
    match version {
        Version::V311 => {
            let mut codec = rmqtt_codec::v3::Codec::new(0);
            let (packet, _) = codec.decode(&mut input).ok()??;
            codec
                .encode(packet, &mut output)
                .expect("it writes what it read");
        }
        Version::V5 => {
            let (packet, _) = rmqtt_codec::v5::Codec::new(0, 0)
                .decode(&mut input)
                .ok()??;
            rmqtt_codec::v5::Codec::new(0, 0)
                .encode(packet, &mut output)
                .expect("it writes what it read");
        }
    }
    Some(output.to_vec())
}

/// Does the same with mqttbytes.
pub(super) fn by_mqttbytes(version: Version, frame: &[u8]) -> Option<Vec<u8>> {
    use mqttbytes::{v4, v5};
    let (mut input, mut to) = (BytesMut::from(frame), BytesMut::new());
    let written = match version {
        Version::V311 => match v4::read(&mut input, SIZE_MAX).ok()? {
            v4::Packet::Connect(packet) => packet.write(&mut to),
            v4::Packet::ConnAck(packet) => packet.write(&mut to),
            v4::Packet::Publish(packet) => packet.write(&mut to),
            v4::Packet::PubAck(packet) => packet.write(&mut to),
            v4::Packet::PubRec(packet) => packet.write(&mut to),
            v4::Packet::PubRel(packet) => packet.write(&mut to),
            v4::Packet::PubComp(packet) => packet.write(&mut to),
            v4::Packet::Subscribe(packet) => packet.write(&mut to),
            v4::Packet::SubAck(packet) => packet.write(&mut to),
            v4::Packet::Unsubscribe(packet) => packet.write(&mut to),
            v4::Packet::UnsubAck(packet) => packet.write(&mut to),
            v4::Packet::PingReq => v4::PingReq.write(&mut to),
            v4::Packet::PingResp => v4::PingResp.write(&mut to),
            v4::Packet::Disconnect => v4::Disconnect.write(&mut to),
        },
        Version::V5 => match v5::read(&mut input, SIZE_MAX).ok()? {
            v5::Packet::Connect(packet) => packet.write(&mut to),
            v5::Packet::ConnAck(packet) => packet.write(&mut to),
            v5::Packet::Publish(packet) => packet.write(&mut to),
            v5::Packet::PubAck(packet) => packet.write(&mut to),
            v5::Packet::PubRec(packet) => packet.write(&mut to),
            v5::Packet::PubRel(packet) => packet.write(&mut to),
            v5::Packet::PubComp(packet) => packet.write(&mut to),
            v5::Packet::Subscribe(packet) => packet.write(&mut to),
            v5::Packet::SubAck(packet) => packet.write(&mut to),
            v5::Packet::Unsubscribe(packet) => packet.write(&mut to),
            v5::Packet::UnsubAck(packet) => packet.write(&mut to),
            v5::Packet::PingReq => v5::PingReq.write(&mut to),
            v5::Packet::PingResp => v5::PingResp.write(&mut to),
            v5::Packet::Disconnect(packet) => packet.write(&mut to),
        },
    };
    written.expect("it writes what it read");
    Some(to.to_vec())
}
