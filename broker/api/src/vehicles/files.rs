//! The routes that import and export all vehicles as CSV.

use std::collections::HashMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use meridian_auth::VisibleRegions;
use meridian_base::runtime;
use meridian_fleet::vehicles::csv_file::{self, LineMistake, VehicleFile};
use meridian_fleet::vehicles::fields::{VehicleFault, VehicleField};
use meridian_fleet::vehicles::implied_region::ImpliedRegions;
use meridian_fleet::vehicles::seen::SeenVehicles;
use meridian_fleet::vehicles::store::{self, VEHICLES_MAX};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::device_name;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicle};
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::request::Parameters;

/// Largest file, bytes.
const FILE_BYTES_MAX: usize = 32 << 20;
/// Mistakes that one answer names.
const MISTAKES_MAX: usize = 1000;

/// A CSV file in UTF-8, UTF-16 or Windows-1252.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes the body")]
struct CsvBytes(Vec<u8>);

/// The result of an import.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct ImportedVehicles {
    added: usize,
    changed: usize,
    unchanged: usize,
    /// Titles of the columns that are no field of a vehicle.
    ignored_columns: Vec<String>,
}

/// Add or change the vehicles of a CSV file, or change nothing.
///
/// The file needs the column `device`. Other vehicles stay, and so do the fields for which the file
/// has no column. With status 422, `detail` has one line for each mistake, and `mistakes` has the
/// same for programs: `line`, `column`, `value` and `code`. The body may have 32 MiB.
#[utoipa::path(
    post, path = "/api/v1/vehicles", operation_id = "importVehicles",
    // Generators of clients know no body of the type `text/csv`. The route takes any type.
    request_body(content = inline(CsvBytes), content_type = "application/octet-stream"),
    responses(
        (status = 200, body = ImportedVehicles, description = "The vehicles are stored"),
        (status = 503),
    ),
)]
pub(crate) async fn import(
    State(api): ApiState,
    caller: Caller,
    _refuses_all: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    let body = read_body(body, FILE_BYTES_MAX).await?;
    catch_up(&api.node).await?;
    let (node, regions) = (Arc::clone(&api.node), caller.regions().clone());
    let read = move || {
        let file = csv_file::read(&body, VEHICLES_MAX + 1);
        let is_whole = file.rows.len() <= VEHICLES_MAX;
        is_whole.then(|| (possible_keys(&node, &regions, &file), file))
    };
    let (keys, file) = runtime::blocking(read).await.ok_or_else(|| {
        HttpProblem::too_large(
            "/",
            format!("the file has more than {VEHICLES_MAX} vehicles"),
        )
    })?;
    let seen = SeenVehicles::read(&api.node, caller.regions(), keys).await?;
    let (node, regions) = (Arc::clone(&api.node), caller.regions().clone());
    let planned = runtime::blocking(move || plan(&node, (&regions, &seen), file)).await;
    let (changes, result) = match planned {
        Ok(planned) => planned,
        Err(mistakes) => return Ok(refusal(mistakes)),
    };
    if !changes.is_empty() {
        store::change(&api.node, caller.tenant.as_deref(), changes).await?;
    }
    let object = AuditedObject(format!(
        "{} added, {} changed",
        result.added, result.changed
    ));
    Ok((Extension(object), Json(result)).into_response())
}

/// The keys that the devices of a file can have.
fn possible_keys(node: &Node, regions: &VisibleRegions, file: &VehicleFile) -> Vec<String> {
    let (rule, mut keys) = (node.cluster.agreed.device_keys(), Vec::new());
    let implied = ImpliedRegions::new(node, regions);
    for row in &file.rows {
        let region = row.values.region.as_deref();
        keys.push((rule.key(region.unwrap_or_default(), &row.device)).into_owned());
        if region.is_none() {
            keys.extend(implied.keys_of(&row.device));
        }
    }
    keys
}

/// The changes that a file makes, or all its mistakes. `seen` has its [`possible_keys`].
fn plan(
    node: &Node,
    (regions, seen): (&VisibleRegions, &SeenVehicles),
    file: VehicleFile,
) -> Result<(Vec<log::VehicleChange>, ImportedVehicles), Vec<LineMistake>> {
    let (known, keys) = (store::all(node), node.cluster.agreed.device_keys());
    let (mut mistakes, mut changes) = (file.mistakes, Vec::new());
    let mut result = ImportedVehicles {
        ignored_columns: file.ignored,
        ..ImportedVehicles::default()
    };
    let mut lines: HashMap<String, usize> = HashMap::new();
    let implied = ImpliedRegions::new(node, regions);
    for mut row in file.rows {
        row.values.region = row.values.region.or_else(|| implied.of(&row.device, seen));
        let (line, device) = (row.line, &row.device);
        let mut refuse = |field, value: &str, fault| {
            mistakes.push(LineMistake::new(line, Some(field), value, fault));
        };
        let region = row.values.region.as_deref().unwrap_or_default();
        if keys.by_region && region.is_empty() {
            refuse(VehicleField::Region, "", VehicleFault::Empty);
            continue;
        }
        let key = keys.key(region, device).into_owned();
        let first_line = *lines.entry(key.clone()).or_insert(line);
        let former = known.get(&key).map(|vehicle| &**vehicle);
        let mut vehicle = former.cloned().unwrap_or_default();
        // The file may have no column for it.
        vehicle.region = row.values.region.clone().or(vehicle.region);
        for (_, field) in &file.columns {
            let places = (
                field.in_vehicle(&mut vehicle),
                field.in_vehicle(&mut row.values),
            );
            if let (Some(place), Some(value)) = places {
                *place = value.take();
            }
        }
        let is_seen = |vehicle: &Vehicle| seen.has(&key, vehicle);
        if first_line != line {
            refuse(
                VehicleField::Device,
                device,
                VehicleFault::Repeated { first_line },
            );
        } else if !former.is_none_or(is_seen) || !is_seen(&vehicle) {
            refuse(VehicleField::Device, device, VehicleFault::OtherRegion);
        } else if former == Some(&vehicle) {
            result.unchanged += 1;
        } else {
            result.added += usize::from(former.is_none());
            result.changed += usize::from(former.is_some());
            changes.push(vehicles::change(key, Some(&vehicle)));
        }
    }
    match mistakes.is_empty() {
        true => Ok((changes, result)),
        false => Err(mistakes),
    }
}

/// A problem document with the mistakes of a file, by line.
fn refusal(mut mistakes: Vec<LineMistake>) -> Response {
    let count = mistakes.len();
    mistakes.sort_by_key(|mistake| mistake.line);
    mistakes.truncate(MISTAKES_MAX);
    let mut lines = vec!["nothing was imported: correct these lines, and import again".to_owned()];
    lines.extend(mistakes.iter().map(LineMistake::in_words));
    lines.extend((count > MISTAKES_MAX).then(|| format!("and {} more", count - MISTAKES_MAX)));
    let problem = HttpProblem::invalid("/", lines.join("\n"));
    let mut document = problem.to_json();
    document["mistakes"] = json!(mistakes);
    document["mistake_count"] = json!(count);
    let kind = [(header::CONTENT_TYPE, "application/problem+json")];
    (problem.status(), kind, document.to_string()).into_response()
}

/// All vehicles as a CSV file, by device.
#[utoipa::path(
    get, path = "/api/v1/vehicles.csv", operation_id = "exportVehicles",
    params(
        ("separator" = Option<String>, Query,
            description = "`comma`, the default, or `semicolon`"),
    ),
    responses(
        (status = 200, body = String, content_type = "text/csv", description = "The file"),
        (status = 503),
    ),
)]
pub(crate) async fn export(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Response, HttpProblem> {
    let separator = match parameters.get("separator") {
        None | Some("comma") => b',',
        Some("semicolon") => b';',
        Some(_) => {
            return Err(HttpProblem::invalid(
                "separator",
                "must be comma or semicolon",
            ));
        }
    };
    let all = store::all(&api.node);
    let vehicles = all.clone();
    let keys = move || Vec::from_iter(vehicles.after("").map(|(key, _)| key.to_owned()));
    let keys = runtime::blocking(keys).await;
    let devices = SeenVehicles::read(&api.node, caller.regions(), keys).await?;
    let write = move || {
        let seen = all.after("");
        let seen = seen.filter(|(key, vehicle)| devices.has(key, vehicle));
        csv_file::write(
            seen.map(|(key, vehicle)| (device_name(key), vehicle)),
            separator,
        )
    };
    let file = runtime::blocking(write).await;
    let file = file.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
        (
            header::CONTENT_DISPOSITION,
            "attachment; filename=\"vehicles.csv\"",
        ),
    ];
    Ok((headers, file).into_response())
}
