//! The bill and the metrics of a tenant.
//!
//! `meters ─► facts of the bill ─► **usage** ─► JSON, CSV`.

use std::fmt::Write as _;

use axum::Json;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use jiff::SignedDuration;
use jiff::civil::Date;
use meridian_core::tenant_usage::TenantLimit;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_node::tenant_bill::{self, DailyUsage};
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use crate::access::caller::Caller;
use crate::http::request::{Name, Parameters};
use crate::{Api, ApiState};

/// Day 0 of the bill.
const EPOCH: Date = Date::constant(1970, 1, 1);
const CSV_HEADING: &str = "day,messages_received,bytes_received,messages_sent,bytes_sent,devices";

/// The days that a request asks for.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "only describes the parameters")]
pub(crate) struct UsagePeriod {
    /// First UTC day, such as 2030-01-31. Default: the first day of the month of `to`.
    from: Option<String>,
    /// Last UTC day, included. Default: today.
    to: Option<String>,
}

/// The usage of a tenant on all nodes.
#[derive(Serialize, ToSchema)]
#[schema(as = TenantUsage)]
pub(crate) struct UsageAnswer {
    tenant: String,
    /// First UTC day.
    from: String,
    /// Last UTC day, included.
    to: String,
    total: UsageCounts,
    /// The days with messages or devices, oldest first.
    days: Vec<UsageDay>,
}

/// The usage on one day.
#[derive(Serialize, ToSchema)]
struct UsageDay {
    /// The UTC day, such as 2030-01-31.
    day: String,
    #[serde(flatten)]
    counts: UsageCounts,
}

/// Messages and devices in some time.
#[derive(Serialize, ToSchema)]
struct UsageCounts {
    /// Messages from the tenant's clients.
    messages_received: u64,
    /// Bytes of their payloads.
    bytes_received: u64,
    /// Messages to the tenant's clients.
    messages_sent: u64,
    /// Bytes of their payloads.
    bytes_sent: u64,
    /// The highest number of devices with a position, also of silent ones.
    devices: u64,
}

impl From<DailyUsage> for UsageCounts {
    fn from(usage: DailyUsage) -> Self {
        UsageCounts {
            messages_received: usage.messages_received,
            bytes_received: usage.bytes_received,
            messages_sent: usage.messages_sent,
            bytes_sent: usage.bytes_sent,
            devices: usage.devices,
        }
    }
}

/// The messages and devices of a tenant, by day.
///
/// Each node adds its counts every 5 s. The last 400 days are kept, also of a removed tenant.
#[utoipa::path(
    get, path = "/api/v1/tenants/{name}/usage", operation_id = "getTenantUsage",
    params(("name" = String, Path, description = "Name of the tenant"), UsagePeriod),
    responses((status = 200, body = UsageAnswer, description = "The usage"), (status = 404)),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(name): Name,
    parameters: Parameters,
) -> Result<Json<UsageAnswer>, HttpProblem> {
    read(&api, &caller, name, &parameters).map(Json)
}

/// The same days as a CSV file.
#[utoipa::path(
    get, path = "/api/v1/tenants/{name}/usage.csv", operation_id = "exportTenantUsage",
    params(("name" = String, Path, description = "Name of the tenant"), UsagePeriod),
    responses(
        (status = 200, body = String, content_type = "text/csv", description = "The file"),
        (status = 404),
    ),
)]
pub(crate) async fn export(
    State(api): ApiState,
    caller: Caller,
    Name(name): Name,
    parameters: Parameters,
) -> Result<impl IntoResponse, HttpProblem> {
    let usage = read(&api, &caller, name, &parameters)?;
    let mut file = format!("{CSV_HEADING}\r\n");
    for UsageDay { day, counts } in &usage.days {
        let _infallible = write!(
            file,
            "{day},{},{},{},{},{}\r\n",
            counts.messages_received,
            counts.bytes_received,
            counts.messages_sent,
            counts.bytes_sent,
            counts.devices
        );
    }
    let disposition = format!("attachment; filename=\"usage-{}.csv\"", usage.tenant);
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (header::CONTENT_DISPOSITION, disposition),
    ];
    Ok((headers, file))
}

fn read(
    api: &Api,
    caller: &Caller,
    tenant: String,
    parameters: &Parameters,
) -> Result<UsageAnswer, HttpProblem> {
    let to = date(parameters, "to")?.unwrap_or_else(|| date_of(tenant_bill::today()));
    let from = date(parameters, "from")?.unwrap_or_else(|| to.first_of_month());
    if from > to {
        return Err(HttpProblem::invalid("from", format!("is after {to}")));
    }
    let is_visible = caller
        .scope()
        .tenant()
        .is_none_or(|own| *own.name == *tenant);
    if !is_visible || api.node.broker.auth.cluster().tenant(&tenant).is_none() {
        let detail = format!("there is no tenant {tenant}");
        return Err(HttpProblem::not_found(detail));
    }
    let wanted = day_of(from)..=day_of(to);
    #[expect(
        clippy::disallowed_methods,
        reason = "the caller may know this tenant, as checked above"
    )]
    let by_day = tenant_bill::usage_by_day(api.node.cluster.meta.lock().facts(), &tenant, wanted);
    let mut total = DailyUsage::default();
    let mut days = Vec::new();
    for (day, usage) in by_day {
        total.add(usage);
        let (day, counts) = (date_of(day).to_string(), usage.into());
        days.push(UsageDay { day, counts });
    }
    Ok(UsageAnswer {
        tenant,
        from: from.to_string(),
        to: to.to_string(),
        total: total.into(),
        days,
    })
}

fn date(parameters: &Parameters, name: &str) -> Result<Option<Date>, HttpProblem> {
    let mistake = |_| HttpProblem::invalid(name, "must be a date such as 2030-01-31");
    let parse = |text| Date::strptime("%Y-%m-%d", text).map_err(mistake);
    parameters.get(name).map(parse).transpose()
}

fn day_of(date: Date) -> i64 {
    date.duration_since(EPOCH).as_hours() / 24
}

fn date_of(day: i64) -> Date {
    EPOCH.saturating_add(SignedDuration::from_hours(day * 24))
}

/// Sets the metrics of one tenant.
pub(crate) fn measure(node: &Node, tenant: &str) {
    let meter = node.broker.tenant_usage.meter(tenant);
    let (labels, traffic) = ([("tenant", tenant.to_owned())], meter.traffic());
    metrics::gauge!("meridian_tenant_connections", &labels).set(meter.connections() as f64);
    metrics::gauge!("meridian_tenant_devices", &labels).set(meter.counted_devices() as f64);
    metrics::counter!("meridian_tenant_messages_received_total", &labels)
        .absolute(traffic.messages_received);
    metrics::counter!("meridian_tenant_received_bytes_total", &labels)
        .absolute(traffic.bytes_received);
    metrics::counter!("meridian_tenant_messages_sent_total", &labels)
        .absolute(traffic.messages_sent);
    metrics::counter!("meridian_tenant_sent_bytes_total", &labels).absolute(traffic.bytes_sent);
    for limit in TenantLimit::ALL {
        let labels = [labels[0].clone(), ("limit", limit.as_str().to_owned())];
        metrics::counter!("meridian_tenant_limit_refusals_total", &labels)
            .absolute(meter.refusals(limit));
    }
}
