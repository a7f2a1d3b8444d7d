//! The routes of commands to one device; see [`meridian_fleet::commands`].

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_auth::VisibleRegions;
use meridian_base::clock::wall_ms;
use meridian_core::router::RoutedMessage;
use meridian_core::shards::CommandRefusal;
use meridian_fleet::commands::record::{self, CommandRecord, CommandState};
use meridian_fleet::commands::{change, message};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::node::Node;
use meridian_queries::device_states::view;
use meridian_shard::facts;
use ring::rand::{self, SystemRandom};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, RegionOfDevice};
use crate::{Api, ApiState, devices};

const BODY_MAX: usize = 16 << 10;
const NAME_BYTES_MAX: usize = 64;
const PAYLOAD_BYTES_MAX: usize = 1000;
/// Characters that are kept of a user name.
const USER_CHARS_MAX: usize = 100;
const EXPIRY_DEFAULT_S: u32 = 3600;
const EXPIRY_MAX_S: u32 = 30 * 86_400;

/// A command to send.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewCommand {
    /// The last level of its topic, `cmd/REGION/DEVICE/NAME`: at most 64 bytes.
    pub(crate) name: String,
    /// At most 1,000 bytes.
    #[serde(default)]
    pub(crate) payload: String,
    /// After so many seconds, it is not sent any more. The default is an hour, the limit 30 days.
    pub(crate) expires_in_s: Option<u32>,
}

/// A command with its fate. Times are epoch milliseconds.
#[derive(Serialize, ToSchema)]
#[schema(as = Command)]
pub(crate) struct CommandAnswer {
    state: CommandState,
    #[serde(flatten)]
    command: CommandRecord,
}

type CommandPage = Paged<CommandAnswer>;

fn shown(command: CommandRecord) -> CommandAnswer {
    CommandAnswer {
        state: command.state(wall_ms()),
        command,
    }
}

/// The last 20 commands to a device with their fates, newest first.
#[utoipa::path(
    get, path = "/api/v1/devices/{device}/commands", operation_id = "listCommands",
    params(DeviceInPath, RegionOfDevice),
    responses(
        (status = 200, body = CommandPage, description = "The commands"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<CommandPage>, HttpProblem> {
    let (key, _) = find_device(&api, caller.regions(), &device, &parameters).await?;
    let commands = record::of_device(api.node.cluster.meta.lock().facts(), &key);
    let seen = commands.into_iter().rev();
    let seen = seen.filter(|command| caller.regions().has(&command.region));
    let seen = seen.take(record::OF_DEVICE_MAX).map(shown);
    Ok(Json(Paged::new(seen.collect(), None)))
}

/// Send a command to a device, and keep its fate.
///
/// The message has QoS 1, and goes to the region of the device's last position.
#[utoipa::path(
    post, path = "/api/v1/devices/{device}/commands", operation_id = "sendCommand",
    params(DeviceInPath, RegionOfDevice),
    request_body = NewCommand,
    responses(
        (status = 201, body = CommandAnswer, description = "The command is stored"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn send(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
    body: Body,
) -> Result<(StatusCode, Extension<AuditedObject>, Json<CommandAnswer>), HttpProblem> {
    let node = &*api.node;
    let new: NewCommand = request::object(&read_body(body, BODY_MAX).await?)?;
    let expiry_s = check(&new)?;
    let (device_key, region) = find_device(&api, caller.regions(), &device, &parameters).await?;
    let sent_ts = node.broker.dispatch.clocks.message_ms();
    let mut command = CommandRecord {
        id: new_id(sent_ts)?,
        device,
        region,
        name: new.name,
        payload: new.payload,
        by: user_of(&caller),
        sent_ts,
        expires_ts: sent_ts + 1000 * i64::from(expiry_s),
        ..CommandRecord::default()
    };
    let key = command.key(&device_key);
    let message = message(&command, &key)
        .ok_or_else(|| HttpProblem::invalid("/name", "is no level of a topic"))?;
    command.has_session = node.broker.dispatch.subscriptions.wants_queued(&message);
    let accounts = node.broker.auth.cluster();
    let displaced = record::displaced(node.cluster.meta.lock().facts(), accounts, &device_key);
    for old in displaced {
        change(node, facts::delete(&old)).await?;
    }
    // The record comes first, so that each receipt finds it.
    change(node, facts::put_json(&key, &command)).await?;
    publish(node, message, &key).await?;
    let object = Extension(AuditedObject(command.topic()));
    Ok((StatusCode::CREATED, object, Json(shown(command))))
}

/// Publishes the message of the command `key`. Removes the record if it certainly was not sent.
async fn publish(node: &Node, message: RoutedMessage, key: &str) -> Result<(), HttpProblem> {
    match node.broker.publish(message).await {
        Ok(()) => Ok(()),
        Err(CommandRefusal::Unknown) => Err(HttpProblem::unavailable(
            "it is unknown whether the command was sent: look at its fate before you repeat it",
        )),
        Err(error) => {
            change(node, facts::delete(key)).await?;
            let detail = format!("the command was not sent ({error}): try again");
            Err(HttpProblem::unavailable(detail))
        }
    }
}

/// Checks a command, and returns its expiry interval in seconds.
pub(crate) fn check(new: &NewCommand) -> Result<u32, HttpProblem> {
    let is_forbidden = |letter: char| letter.is_control() || "/+#".contains(letter);
    if !(1..=NAME_BYTES_MAX).contains(&new.name.len()) || new.name.contains(is_forbidden) {
        let detail = format!("must have 1 to {NAME_BYTES_MAX} bytes, without /, + and #");
        return Err(HttpProblem::invalid("/name", detail));
    }
    if new.payload.len() > PAYLOAD_BYTES_MAX {
        let detail = format!("has more than {PAYLOAD_BYTES_MAX} bytes: send it with POST publish");
        return Err(HttpProblem::too_large("/payload", detail));
    }
    match new.expires_in_s.unwrap_or(EXPIRY_DEFAULT_S) {
        expiry_s @ 1..=EXPIRY_MAX_S => Ok(expiry_s),
        _ => {
            let detail = format!("must be a number of seconds from 1 to {EXPIRY_MAX_S}");
            Err(HttpProblem::invalid("/expires_in_s", detail))
        }
    }
}

/// The key and the region of a device that the caller sees.
async fn find_device(
    api: &Api,
    regions: &VisibleRegions,
    device: &str,
    parameters: &Parameters,
) -> Result<(String, String), HttpProblem> {
    let key = devices::key(api, regions, device, parameters).await?;
    let view = view(&api.node, &key).await?;
    let view = view.filter(|view| regions.has(&view.region));
    let view = view.ok_or_else(|| devices::unknown(device))?;
    Ok((key, view.region))
}

/// The name of the caller as a record keeps it.
pub(crate) fn user_of(caller: &Caller) -> Option<String> {
    let user = caller.user.as_deref();
    user.map(|name| name.chars().take(USER_CHARS_MAX).collect())
}

/// Times have 13 digits until the year 2286, so the ids have the order of the times.
pub(crate) fn new_id(now_ms: i64) -> Result<String, HttpProblem> {
    let random = rand::generate::<[u8; 4]>(&SystemRandom::new());
    let random = random.map_err(|_| HttpProblem::unavailable("this node has no random numbers"))?;
    Ok(format!(
        "{now_ms:013}-{:08x}",
        u32::from_be_bytes(random.expose())
    ))
}
