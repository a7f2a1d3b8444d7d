//! Enters the company and its past into the cluster, through the HTTP API.
//!
//! `company, itinerary ─► **setup** ─► API`. A later start keeps the changes of the user, and sends
//! only the positions since the last run.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::clock::wall_ms;
use serde::Deserialize;
use serde_json::{Value, json};

use super::company::{self, BUSIEST, DemoVehicle, IN_DISTRESS};
use super::itinerary::{DAY_MS, DemoFix, Itinerary};
use crate::cli::CommandResult;
use crate::cli::answers::read;
use crate::cli::api::ApiArgs;

/// A new cluster refuses some requests until its nodes have agreed on their log format.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The fixes or the acknowledgements of one request.
const BATCH_MAX: usize = 500;

#[derive(Deserialize)]
struct KnownDevice {
    device: String,
    #[serde(flatten)]
    last: DemoFix,
}

/// The API of the first node.
pub(super) struct DemoSetup(pub(super) Arc<ApiArgs>);

impl DemoSetup {
    /// Returns the itineraries of the vehicles, whose past is in the cluster by then.
    pub(super) async fn enter_company(&self, devices: u32) -> Result<Vec<Itinerary>, String> {
        let known: Vec<KnownDevice> =
            read(&json!(self.list("positions?bbox=-180,-90,180,90").await?))?;
        let known: HashMap<_, _> = known
            .into_iter()
            .map(|one| (one.device, one.last))
            .collect();
        let vehicles = || (1..=devices).map(DemoVehicle);
        self.add_records(vehicles()).await?;
        let now_ms = wall_ms();
        let mut fleet = Vec::new();
        for vehicle in vehicles() {
            let last = known.get(&vehicle.device()).copied();
            let mut itinerary = Itinerary::new(vehicle, last, now_ms);
            if !vehicle.is_hired() {
                for fixes in itinerary.advance(now_ms).chunks(BATCH_MAX) {
                    self.publish(vehicle, &json!(fixes)).await?;
                }
            }
            fleet.push(itinerary);
        }
        self.acknowledge_past().await?;
        self.raise_sos(&mut fleet[IN_DISTRESS.0.min(devices) as usize - 1])
            .await?;
        Ok(fleet)
    }

    /// Makes a link for a customer, and returns its address. The cluster tells that only once, so
    /// each start needs a new link.
    pub(super) async fn customer_link(&self) -> Result<String, String> {
        let until = wall_ms() + DAY_MS;
        let link = json!({ "device": BUSIEST.device(), "until": until, "label": "Order 4711" });
        let add = move |api: &ApiArgs| api.exchange("POST", "/api/v1/customer-links", &link);
        read(&self.retried(add).await?["url"])
    }

    /// Whether the data have a fence of the demo of releases up to 0.3.
    pub(super) async fn has_earlier_demo(&self) -> Result<bool, String> {
        let fence = |api: &ApiArgs| api.get_unless("/api/v1/fences/hki-metro", 404);
        Ok(self.retried(fence).await?.is_some())
    }

    /// Describes the vehicles that have no description. The first start adds fences and a rule.
    async fn add_records(&self, vehicles: impl Iterator<Item = DemoVehicle>) -> CommandResult {
        let described = self.list("vehicles").await?;
        if described.is_empty() {
            self.send("POST", "fences", company::fences().to_string())
                .await?;
            // The past has no alarms, so the rule says nothing about it.
            let rule = json!({
                "name": "Alarms to the dispatcher",
                "types": ["alarm"],
                "recipients": [{ "channel": "page" }],
                "interval_s": 60,
                "time_zone": "Europe/Helsinki",
            });
            self.send("PUT", "alert-rules/alarms", rule.to_string())
                .await?;
        }
        let described: HashSet<_> = described
            .iter()
            .filter_map(|one| one["device"].as_str())
            .collect();
        let new = vehicles.filter(|vehicle| !described.contains(vehicle.device().as_str()));
        let rows: String = new.map(DemoVehicle::csv_row).collect();
        if rows.is_empty() {
            return Ok(());
        }
        self.send(
            "POST",
            "vehicles",
            [DemoVehicle::CSV_HEADER, &rows].concat(),
        )
        .await
    }

    /// The dispatchers of a company would have seen the warnings of the past week.
    async fn acknowledge_past(&self) -> CommandResult {
        let open = self
            .list("alerts?severity=warning&acknowledged=false")
            .await?;
        let warnings = open.iter().filter(|alert| alert["severity"] == "warning");
        let ids: Vec<&Value> = warnings.map(|alert| &alert["event_id"]).collect();
        for ids in ids.chunks(BATCH_MAX) {
            let body = json!({ "event_ids": ids }).to_string();
            self.send("POST", "alerts/acknowledged", body).await?;
        }
        Ok(())
    }

    /// Raises an SOS, unless that of an earlier run is still open.
    async fn raise_sos(&self, itinerary: &mut Itinerary) -> CommandResult {
        let open = self
            .retried(|api| api.get("/api/v1/alerts/critical"))
            .await?;
        if open["data"].get(0).is_some() {
            return Ok(());
        }
        let mut fix = json!(itinerary.fix_at(wall_ms()));
        fix["alarm"] = "sos".into();
        self.publish(itinerary.vehicle, &fix).await
    }

    async fn publish(&self, vehicle: DemoVehicle, payload: &Value) -> CommandResult {
        let topic = vehicle.position_topic();
        let message = json!({ "topic": topic, "qos": 1, "payload": payload.to_string() });
        self.send("POST", "publish", message.to_string()).await
    }

    async fn list(&self, path: &str) -> Result<Vec<Value>, String> {
        let joint = if path.contains('?') { '&' } else { '?' };
        let path = format!("/api/v1/{path}{joint}limit=10000");
        read(&self.retried(move |api| api.list(&path)).await?["data"])
    }

    async fn send(&self, method: &'static str, path: &str, body: String) -> CommandResult {
        let path = format!("/api/v1/{path}");
        self.retried(move |api| {
            let sent = api.send(method, &path, Some(&body));
            sent.map_err(|error| format!("{method} {path}: {error}"))
        })
        .await
    }

    /// Calls the API on another thread, so that Ctrl-C is noticed meanwhile.
    async fn retried<T: Send + 'static>(
        &self,
        call: impl FnOnce(&ApiArgs) -> Result<T, String> + Clone + Send + 'static,
    ) -> Result<T, String> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let (api, call) = (Arc::clone(&self.0), call.clone());
            let answer = tokio::task::spawn_blocking(move || call(&api)).await;
            match answer.map_err(|error| error.to_string())? {
                Ok(answer) => return Ok(answer),
                Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(format!("could not set up the demo's company: {error}")),
            }
        }
    }
}
