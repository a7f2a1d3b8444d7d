//! The requests of the dashboard to kill a node.
//!
//! `page ─► POST publish ─► **kill requests** ─► nodes`. A request is an ordinary MQTT message with
//! the number of a node. Only the process of the demo acts on it, so no node has this ability.

use meridian_mqtt::packet::{Packet, QoS};
use tokio::sync::mpsc::Sender;

use super::nodes::{RECONNECT_DELAY, client_options};
use crate::cli::CommandResult;
use crate::cli::client::MqttClient;

const TOPIC: &str = "demo/kill-node";

/// Passes the requests on, for ever. If its node stops, the client connects to the next one.
pub(super) async fn listen(ports: Vec<u16>, requests: Sender<usize>) {
    for port in ports.into_iter().cycle() {
        if let Err(error) = listen_at(port, &requests).await {
            tracing::warn!(error, "The demo lost its connection; reconnecting");
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }
}

async fn listen_at(port: u16, requests: &Sender<usize>) -> CommandResult {
    let mut client = MqttClient::connect(&client_options("demo".to_owned(), port)).await?;
    client
        .subscribe(&[TOPIC.to_owned()], QoS::AtMostOnce, false)
        .await?;
    loop {
        let Packet::Publish(request) = client.receive().await? else {
            continue;
        };
        match String::from_utf8_lossy(&request.payload).trim().parse() {
            Ok(node) => requests
                .send(node)
                .await
                .map_err(|error| error.to_string())?,
            Err(_) => tracing::warn!("Ignored a message to {TOPIC}: send the number of a node"),
        }
    }
}
