//! The routes of commands to one device; see [`meridian_fleet::commands`].

use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_base::clock::wall_ms;
use meridian_fleet::commands::{self, CommandRecord, CommandState, IdSuffix, NewCommand};
use meridian_fleet::named_device::NamedDevice;
use meridian_gateways::http::{HttpProblem, read_body};
use serde::Serialize;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, RegionOfDevice};

const BODY_MAX: usize = 16 << 10;

/// A command with its fate. Times are epoch milliseconds.
#[derive(Serialize, ToSchema)]
#[schema(as = Command)]
pub(crate) struct CommandAnswer {
    state: CommandState,
    #[serde(flatten)]
    command: CommandRecord,
}

type CommandPage = Paged<CommandAnswer>;

fn shown(mut command: Arc<CommandRecord>) -> CommandAnswer {
    // The caller may have no right to see client ids.
    Arc::make_mut(&mut command).unsent_after.clear();
    CommandAnswer {
        state: command.state(wall_ms()),
        command: Arc::unwrap_or_clone(command),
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
    let device = NamedDevice {
        name: &device,
        region: parameters.get("region"),
    };
    let commands = commands::list(&api.node, caller.scope(), device).await?;
    let answers = commands.into_iter().map(shown).collect();
    Ok(Json(Paged::new(answers, None)))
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
    let new: NewCommand = request::object(&read_body(body, BODY_MAX).await?)?;
    let device = NamedDevice {
        name: &device,
        region: parameters.get("region"),
    };
    let command =
        commands::send(&api.node, caller.scope(), device, new, IdSuffix::random()).await?;
    let object = Extension(AuditedObject(command.topic()));
    Ok((StatusCode::CREATED, object, Json(shown(command))))
}

/// Withdraw a single command that waits in the session of its device.
///
/// The status 409 means that it is too late: the device has the command, or may have it.
#[utoipa::path(
    post, path = "/api/v1/devices/{device}/commands/{id}/withdraw",
    operation_id = "withdrawCommand",
    params(DeviceInPath, ("id" = String, Path, description = "Id of the command"), RegionOfDevice),
    responses(
        (status = 200, body = CommandAnswer, description = "The device never gets the command"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn withdraw(
    State(api): ApiState,
    caller: Caller,
    path: Result<Path<(String, String)>, PathRejection>,
    parameters: Parameters,
) -> Result<Json<CommandAnswer>, HttpProblem> {
    let Path((device, id)) =
        path.map_err(|error| HttpProblem::malformed("path", error.body_text()))?;
    let device = NamedDevice {
        name: &device,
        region: parameters.get("region"),
    };
    let command = commands::withdraw(&api.node, caller.scope(), device, &id).await?;
    Ok(Json(shown(command)))
}
