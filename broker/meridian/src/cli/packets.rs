//! One line for each packet, for the option `-d`: in mosquitto's words, and never with a password.

use meridian_mqtt::packet::{Ack, Packet};

/// `PUBLISH (d0, q1, r0, m1, 'a/b', ... (5 bytes))`
pub(super) fn line(packet: &Packet) -> String {
    let acknowledges =
        |name: &str, ack: &Ack| format!("{name} (m{}, {})", ack.packet_id.get(), ack.reason);
    match packet {
        Packet::Connect(connect) => format!(
            "CONNECT (c{}, k{}, '{}')",
            u8::from(connect.clean_start),
            connect.keep_alive_s,
            connect.client_id
        ),
        Packet::ConnAck(connack) => format!("CONNACK ({})", connack.reason),
        Packet::Publish(publish) => format!(
            "PUBLISH (d{}, q{}, r{}, m{}, '{}', ... ({} bytes))",
            u8::from(publish.dup),
            publish.qos as u8,
            u8::from(publish.retain),
            publish.packet_id.map_or(0, |id| id.get()),
            publish.topic.as_ref().map_or("", |topic| topic.as_str()),
            publish.payload.len()
        ),
        Packet::PubAck(ack) => acknowledges("PUBACK", ack),
        Packet::PubRec(ack) => acknowledges("PUBREC", ack),
        Packet::PubRel(ack) => acknowledges("PUBREL", ack),
        Packet::PubComp(ack) => acknowledges("PUBCOMP", ack),
        Packet::Subscribe(subscribe) => {
            let filters = subscribe.filters.iter().map(|one| &one.filter);
            let filters = filters.flatten().map(|filter| format!(", '{filter}'"));
            format!(
                "SUBSCRIBE (m{}{})",
                subscribe.packet_id.get(),
                filters.collect::<String>()
            )
        }
        Packet::SubAck(suback) => format!("SUBACK (m{})", suback.packet_id.get()),
        Packet::Unsubscribe(unsubscribe) => {
            let filters = unsubscribe.filters.iter().flatten();
            let filters = filters.map(|filter| format!(", '{filter}'"));
            format!(
                "UNSUBSCRIBE (m{}{})",
                unsubscribe.packet_id.get(),
                filters.collect::<String>()
            )
        }
        Packet::UnsubAck(unsuback) => format!("UNSUBACK (m{})", unsuback.packet_id.get()),
        Packet::PingReq => "PINGREQ".to_owned(),
        Packet::PingResp => "PINGRESP".to_owned(),
        Packet::Disconnect(disconnect) => format!("DISCONNECT ({})", disconnect.reason),
        Packet::Auth(auth) => format!("AUTH ({})", auth.reason),
    }
}
