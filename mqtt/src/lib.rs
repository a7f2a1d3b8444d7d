//! MQTT 3.1.1 and 5.0 without sockets: codec, topics, session flows.
//!
//! `bytes ─► codec ─► packet ─► session`. No code here uses a socket, a clock or a lock, so the
//! broker, its command-line client and all tests share it. Packets from the codec are valid: the
//! types ([`text::Text`], [`topic::TopicName`], [`packet::PacketId`] …) guarantee it.
#![forbid(unsafe_code)]

pub mod client;
pub mod codec;
pub mod packet;
mod qos;
pub mod reason;
pub mod session;
pub mod text;
pub mod topic;
pub mod topic_map;
pub mod topic_tree;
