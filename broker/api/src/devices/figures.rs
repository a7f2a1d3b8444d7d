//! Distances, times and stays of a device or a fence, by period, day, week or month.

use axum::Json;
use axum::extract::State;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use meridian_base::runtime;
use meridian_gateways::http::HttpProblem;
use meridian_proto::v1;
use meridian_queries::history::figures::FiguresSearch;
use meridian_queries::history::stored;
use meridian_shard::history::HOUR_MS;
use serde::Serialize;
#[cfg(test)]
use utoipa::openapi::ObjectBuilder;
use utoipa::{IntoParams, ToSchema};

use crate::access::caller::Caller;
#[cfg(test)]
use crate::http::answer::one_of;
use crate::http::answer::{Long, Paged};
use crate::http::request::{LIMIT_MAX, Parameters, wrong_cursor};
use crate::http::shared_parameters::Paging;
use crate::{ApiState, fences};

const GROUPINGS: [(&str, Grouping); 5] = [
    ("period", Grouping::Period),
    ("hour", Grouping::Hour),
    ("day", Grouping::Day),
    ("week", Grouping::Week),
    ("month", Grouping::Month),
];

/// The time of which one result is the sum.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Grouping {
    Period,
    Hour,
    Day,
    Week,
    Month,
}

/// Needs `device` or `fence`. With both: the stays of that device in that fence.
#[derive(Clone, IntoParams)]
#[into_params(parameter_in = Query)]
struct FiguresFilter {
    /// Id of a device.
    device: Option<String>,
    /// Id of a fence.
    fence: Option<String>,
    /// Only figures of this region.
    region: Option<String>,
    /// Only periods that end after this time: epoch milliseconds or seconds, or RFC 3339.
    #[param(value_type = Option<String>)]
    since: i64,
    /// Only periods that begin before this time.
    #[param(value_type = Option<String>)]
    until: i64,
    #[param(schema_with = groupings, required = false)]
    by: Grouping,
    /// Time zone of days, weeks and months, such as `Europe/Helsinki`. Default: UTC.
    #[param(value_type = Option<String>)]
    zone: TimeZone,
}

#[cfg(test)]
fn groupings() -> ObjectBuilder {
    let description = "`period`: as in `figures.every`. A week begins on Monday.";
    let names = one_of(&GROUPINGS.map(|(name, _)| name));
    names
        .default(Some("period".into()))
        .description(Some(description))
}

type FiguresPage = Paged<FiguresAnswer>;

/// The sums of one period, day, week or month.
#[derive(Debug, Default, PartialEq, Serialize, ToSchema)]
#[schema(as = Figures)]
pub(crate) struct FiguresAnswer {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    device: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    fence_id: Option<String>,
    /// Epoch milliseconds.
    starts: i64,
    /// The beginning of the next one.
    ends: i64,
    /// This and the next four are present without `fence`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    distance_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    moving_s: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    stopped_s: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    speed_max_mps: Option<f64>,
    /// Time of the last position. From then on, the device is assumed to stand.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    heard_until: Option<i64>,
    /// This and the next three are present with `fence`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    entries: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    exits: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    stay_s: Option<i64>,
    /// Devices that were inside. In a sum, each counts once for each period.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    devices: Option<i64>,
    /// Grows with each correction.
    revision: u64,
}

/// Figures of a device or a fence, for the periods that are closed.
#[utoipa::path(
    get, path = "/api/v1/figures", operation_id = "listFigures",
    params(FiguresFilter, Paging<LIMIT_MAX>),
    responses(
        (status = 200, body = FiguresPage, description = "The figures, oldest first"),
        (status = 503),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<FiguresPage>, HttpProblem> {
    let limit = parameters.limit(LIMIT_MAX)?;
    let first_ms = parameters.get("cursor").map_or(Ok(0), str::parse);
    let first_ms: i64 = first_ms.map_err(|_| wrong_cursor())?;
    let mut filter = FiguresFilter::read(&parameters)?;
    filter.since = filter.since.max(first_ms);
    filter.fence = (filter.fence).map(|id| fences::whole_id(&api.node, caller.scope(), &id));
    let search = FiguresSearch {
        device: filter.device.clone(),
        fence: filter.fence.clone(),
        region: filter.region.clone(),
        since_ms: filter.since,
        until_ms: filter.until,
    };
    let grouping = filter.clone();
    let end_of_sum = move |ts_ms| grouping.group_of(ts_ms).map(|(_, ends_ms)| ends_ms);
    let periods = search.read(&api.node, caller.scope(), end_of_sum).await?;
    let mut sums = runtime::blocking(move || filter.sums(&periods)).await;
    let cursor = sums.get(limit).map(|next| next.starts.to_string());
    sums.truncate(limit);
    let mut page = Paged::new(sums, cursor);
    page.meta.log_since = Some(stored::complete_since_ms(&api.node).map(Long));
    Ok(Json(page))
}

impl FiguresFilter {
    fn read(parameters: &Parameters) -> Result<Self, HttpProblem> {
        let given = |name| parameters.get(name).map(str::to_owned);
        if given("device").is_none() && given("fence").is_none() {
            return Err(HttpProblem::invalid(
                "device",
                "is missing: name a device or a fence",
            ));
        }
        let by = parameters.get("by").unwrap_or("period");
        let Some((_, by)) = GROUPINGS.into_iter().find(|(name, _)| *name == by) else {
            return Err(HttpProblem::invalid(
                "by",
                "must be period, hour, day, week or month",
            ));
        };
        let zone = parameters
            .get("zone")
            .map_or(Ok(TimeZone::UTC), TimeZone::get);
        let zone = zone.map_err(|_| {
            HttpProblem::invalid(
                "zone",
                "must be the name of a time zone, such as Europe/Helsinki",
            )
        })?;
        Ok(FiguresFilter {
            device: given("device"),
            fence: given("fence"),
            region: given("region"),
            since: parameters.since()?,
            until: parameters.time("until", i64::MAX)?,
            by,
            zone,
        })
    }

    /// Adds up periods that are sorted by their beginnings.
    fn sums(&self, periods: &[v1::Figures]) -> Vec<FiguresAnswer> {
        let mut sums: Vec<FiguresAnswer> = Vec::new();
        for figures in periods {
            if sums
                .last()
                .is_none_or(|last| last.ends <= figures.starts_ms)
            {
                let own = (figures.starts_ms, figures.ends_ms);
                let (starts, ends) = self.group_of(figures.starts_ms).unwrap_or(own);
                sums.push(FiguresAnswer {
                    device: self.device.clone(),
                    fence_id: self.fence.clone(),
                    starts,
                    ends,
                    ..Default::default()
                });
            }
            if let Some(sum) = sums.last_mut() {
                sum.add(figures);
            }
        }
        sums
    }

    /// The beginning and the end of the hour, day, week or month of a time; `None` for periods.
    fn group_of(&self, ts_ms: i64) -> Option<(i64, i64)> {
        let date = Timestamp::from_millisecond(ts_ms)
            .ok()?
            .to_zoned_datetime(self.zone.clone())
            .date();
        let (first, length) = match self.by {
            Grouping::Period => return None,
            Grouping::Hour => {
                let starts_ms = ts_ms - ts_ms % HOUR_MS;
                return Some((starts_ms, starts_ms + HOUR_MS));
            }
            Grouping::Day => (date, 1.day()),
            Grouping::Week => {
                let since_monday = i64::from(date.weekday().to_monday_zero_offset()).days();
                (date.checked_sub(since_monday).ok()?, 1.week())
            }
            Grouping::Month => (date.first_of_month(), 1.month()),
        };
        let midnight_ms = |date: jiff::civil::Date| {
            Some(
                date.to_zoned_datetime(self.zone.clone())
                    .ok()?
                    .timestamp()
                    .as_millisecond(),
            )
        };
        midnight_ms(first).zip(midnight_ms(first.checked_add(length).ok()?))
    }
}

impl FiguresAnswer {
    fn add(&mut self, figures: &v1::Figures) {
        self.revision += figures.revision;
        if let Some(distance_m) = figures.distance_m {
            let sum_m = self.distance_m.unwrap_or(0.0) + distance_m;
            self.distance_m = Some((sum_m * 1000.0).round() / 1000.0);
            *self.moving_s.get_or_insert(0) += figures.moving_s();
            *self.stopped_s.get_or_insert(0) += figures.stopped_s();
            self.speed_max_mps = Some(
                self.speed_max_mps
                    .unwrap_or(0.0)
                    .max(figures.speed_max_mps()),
            );
            self.heard_until = self.heard_until.max(figures.heard_until_ms);
        } else {
            *self.entries.get_or_insert(0) += figures.entries();
            *self.exits.get_or_insert(0) += figures.exits();
            *self.stay_s.get_or_insert(0) += figures.stay_s();
            *self.devices.get_or_insert(0) += figures.devices();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each hour from Saturday, 24 October 2026, has one kilometre. Summer time ends on Sunday.
    fn kilometres_by(by: &str, zone: &str) -> Vec<f64> {
        let pairs = [("device", "a"), ("by", by), ("zone", zone)];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let filter = FiguresFilter::read(&Parameters::of(pairs.into())).unwrap();
        let first_ms = "2026-10-24T00:00:00Z"
            .parse::<Timestamp>()
            .unwrap()
            .as_millisecond();
        let hour = |number: i64| v1::Figures {
            starts_ms: first_ms + number * HOUR_MS,
            ends_ms: first_ms + (number + 1) * HOUR_MS,
            distance_m: Some(1000.0),
            ..Default::default()
        };
        let sums = filter.sums(&(0..72).map(hour).collect::<Vec<_>>());
        assert!(sums.windows(2).all(|pair| pair[0].ends == pair[1].starts));
        let distances = sums.into_iter().map(|sum| sum.distance_m.unwrap());
        distances.map(|distance_m| distance_m / 1000.0).collect()
    }

    #[test]
    fn the_day_on_which_summer_time_ends_has_25_hours() {
        assert_eq!(kilometres_by("day", "UTC"), [24.0, 24.0, 24.0]);
        assert_eq!(
            kilometres_by("day", "Europe/Helsinki"),
            [21.0, 25.0, 24.0, 2.0]
        );
        assert_eq!(kilometres_by("week", "Europe/Helsinki"), [46.0, 26.0]);
        assert_eq!(kilometres_by("month", "Europe/Helsinki"), [72.0]);
    }
}
