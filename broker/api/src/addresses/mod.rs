//! The street address of a position, from the server of `[addresses]`.
//!
//! `page ─► cache ─► **lookup** ─► Nominatim or Photon`. The node sends one request at a time, and
//! only when a user asks. `geocoders` has the requests and answers of the two programs.

mod cache;
mod geocoders;

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use meridian_base::runtime;
use meridian_config::AddressesConfig;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::Coordinate;
use meridian_sinks::http::{HttpClient, HttpClientLimits, OutgoingRequest};
use serde::Serialize;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::devices::without_internals;
use crate::http::request::Parameters;
use cache::{AddressCache, AddressCell};
use geocoders::GeocoderError;

/// How long a request waits for those before it.
const TURN_TIMEOUT: Duration = Duration::from_secs(3);
/// After a failure, the server gets no request for so long, unless it asks for more.
const FAILURE_DELAY: Duration = Duration::from_secs(5);
/// Largest answer of the server, bytes. An address needs about a thousand.
const ANSWER_BYTES_MAX: u64 = 256 << 10;

/// Finds addresses.
pub struct AddressLookup {
    config: AddressesConfig,
    cache: parking_lot::Mutex<AddressCache>,
    /// Locked during a request.
    client: Arc<tokio::sync::Mutex<GeocoderClient>>,
}

struct GeocoderClient {
    http: HttpClient,
    /// The earliest time of the next request.
    next_at: Instant,
    /// The reason if the last request has failed.
    failure: Option<String>,
}

impl AddressLookup {
    /// Connects to no server yet.
    #[must_use]
    pub fn new(config: AddressesConfig) -> Arc<Self> {
        let limits = HttpClientLimits {
            timeout: config.timeout,
            idle_max: 1,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        let client = GeocoderClient {
            http: HttpClient::new(&config.target, limits),
            next_at: runtime::now(),
            failure: None,
        };
        Arc::new(AddressLookup {
            config,
            cache: parking_lot::Mutex::default(),
            client: Arc::new(tokio::sync::Mutex::new(client)),
        })
    }

    fn cached(&self, cell: AddressCell) -> Option<Option<String>> {
        self.cache.lock().get(cell, runtime::now())
    }

    async fn find(self: Arc<Self>, cell: AddressCell) -> Result<Option<String>, HttpProblem> {
        if let Some(known) = self.cached(cell) {
            return Ok(known);
        }
        let turn = runtime::timeout(TURN_TIMEOUT, Arc::clone(&self.client).lock_owned());
        let mut client = turn.await.map_err(|_| {
            HttpProblem::too_many("other requests wait for addresses (addresses.rate): try again")
                .retry_after(TURN_TIMEOUT)
        })?;
        // The request before may have asked for the same place.
        if let Some(known) = self.cached(cell) {
            return Ok(known);
        }
        let pause = client.next_at.saturating_duration_since(runtime::now());
        if let Some(failure) = client.failure.as_ref().filter(|_| !pause.is_zero()) {
            return Err(unavailable(failure).retry_after(pause));
        }
        runtime::sleep(pause).await;
        // The thread keeps the lock and remembers the result, also if the caller goes away.
        let found = runtime::blocking(move || self.ask(&mut client, cell)).await;
        found.map_err(|error| unavailable(&error.to_string()))
    }

    /// Asks the server, and remembers its answer or its failure.
    fn ask(
        &self,
        client: &mut GeocoderClient,
        cell: AddressCell,
    ) -> Result<Option<String>, GeocoderError> {
        let found = client.request(&self.config, cell);
        match &found {
            Ok(address) => {
                let mut cache = self.cache.lock();
                cache.insert(cell, address.clone(), runtime::now());
            }
            Err(error) => {
                client.next_at = client.next_at.max(runtime::now() + FAILURE_DELAY);
                if client.failure.is_none() {
                    let server = self.config.target.place();
                    tracing::warn!(
                        server,
                        error = error.to_string(),
                        "Could not look up an address"
                    );
                }
            }
        }
        client.failure = found.as_ref().err().map(ToString::to_string);
        found
    }
}

impl GeocoderClient {
    fn request(
        &mut self,
        config: &AddressesConfig,
        cell: AddressCell,
    ) -> Result<Option<String>, GeocoderError> {
        self.next_at = runtime::now() + Duration::from_micros(1_000_000 / config.rate_per_s);
        let request = OutgoingRequest::get(geocoders::url(config, cell.centre()));
        let request = request.read_body_if(|status| status.is_success());
        let answer = self.http.send_blocking(request)?;
        if !answer.status.is_success() {
            let pause = answer.retry_after();
            self.next_at = self.next_at.max(runtime::now() + pause);
            return Err(GeocoderError::Status(answer.status));
        }
        geocoders::address(config.geocoder, &answer.into_body()?)
    }
}

fn unavailable(failure: &str) -> HttpProblem {
    HttpProblem::unavailable(format!("the server of addresses.url has failed: {failure}"))
}

#[derive(Serialize, ToSchema)]
#[schema(as = Address)]
pub(crate) struct AddressAnswer {
    /// Street, house number and town, in the local language; null if the server knows none.
    #[schema(required)]
    address: Option<String>,
}

/// The street address of a position.
///
/// The node asks the server of `addresses.url`, and keeps its answer for a day.
#[utoipa::path(
    get, path = "/api/v1/address", operation_id = "getAddress",
    params(("near" = String, Query, description = "The position, as `lon,lat`")),
    responses(
        (status = 200, body = AddressAnswer, description = "The address"),
        (status = 409), (status = 429), (status = 503),
    ),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<AddressAnswer>, HttpProblem> {
    let near = parameters.numbers::<2>("near")?;
    let near = near.and_then(|[lon, lat]| Coordinate::from_degrees(lat, lon));
    let near = near.ok_or_else(|| {
        HttpProblem::invalid(
            "near",
            "must be a longitude and a latitude, such as 24.94,60.17",
        )
    })?;
    let lookup = api.addresses.clone().ok_or_else(|| {
        HttpProblem::conflict(
            "the node looks up no addresses: an administrator sets addresses.url to a server that \
             allows vehicle tracking",
        )
    })?;
    let tenant = caller.scope().tenant().map(|tenant| &*tenant.name);
    let address = lookup.find(AddressCell::around(near, tenant)).await;
    let address = address.map_err(|problem| without_internals(&caller, problem))?;
    Ok(Json(AddressAnswer { address }))
}
