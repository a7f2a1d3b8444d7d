//! The messages that a browser gets for new alerts.
//!
//! A message has the data of an alert. The service worker of the dashboard makes a sentence of
//! them, with the texts of the page.

use std::sync::Arc;
use std::time::Instant;

use meridian_auth::VisibleRegions;
use meridian_proto::v1::Alert;
use meridian_queries::covered::FenceAudience;
use meridian_sinks::{Event, EventRecord, Filter};
use serde_json::{Value, json};

use super::subscription::PushSubscription;

/// More alerts than this at once become one message with their number, except critical ones.
const EACH_MAX: usize = 3;
/// Longest description of an alert, bytes. Push services take 4096 with the encryption, which needs
/// 103, and there are the language and the units, too.
const ALERT_BYTES_MAX: usize = 3800;
/// Characters of a name in a message.
const NAME_CHARS_MAX: usize = 100;

/// An alert, and the time until which it is worth a message.
pub(super) struct Raised {
    /// A copy for each name of the vehicle, with that name in lower case as its device.
    records: Vec<EventRecord>,
    region: String,
    audience: FenceAudience,
    content: Value,
    is_critical: bool,
    until: Instant,
}

impl Raised {
    /// Exactly the critical alerts have a `place`. A late one came as a correction.
    pub(super) fn new(alert: &Alert, place: Option<&str>, is_late: bool, until: Instant) -> Self {
        let vehicle = alert.vehicle.iter();
        let names = vehicle.flat_map(|one| [&one.name, &one.plate, &one.group, &one.driver]);
        let named = |name: &String| EventRecord {
            event: Event::Alert(Alert {
                device: name.to_lowercase(),
                ..alert.clone()
            }),
            shard: alert.shard.clone(),
            offset: alert.offset,
            at_ms: alert.received_ts_ms,
        };
        Raised {
            records: names.flatten().chain([&alert.device]).map(named).collect(),
            region: alert.region.clone(),
            audience: FenceAudience::All,
            content: content(alert, place, is_late),
            is_critical: place.is_some(),
            until,
        }
    }

    /// The same alert, only for the users that may know of its fence.
    pub(super) fn for_audience(self, audience: FenceAudience) -> Self {
        Raised { audience, ..self }
    }
}

/// A message for one browser.
pub(super) struct PushMessage {
    pub(super) browser: Arc<PushSubscription>,
    pub(super) text: String,
    /// The region of its alert; `None` for the number of several.
    region: Option<String>,
    audience: FenceAudience,
    pub(super) is_critical: bool,
    /// After this time, the message is worth nothing.
    pub(super) until: Instant,
}

impl PushMessage {
    /// Whether a user that sees these regions may have the message.
    pub(super) fn is_visible(&self, regions: &VisibleRegions) -> bool {
        let has_region = (self.region.as_ref()).is_none_or(|region| regions.has(region));
        has_region && !self.audience.excludes(regions)
    }
}

/// A subscription, ready to select alerts.
pub(super) struct BrowserFilter {
    pub(super) subscription: Arc<PushSubscription>,
    filter: Filter,
}

impl BrowserFilter {
    pub(super) fn new(subscription: Arc<PushSubscription>) -> Self {
        let devices = subscription.devices.iter();
        let filter = Filter {
            events: subscription.types.clone(),
            devices: devices.map(|pattern| pattern.to_lowercase()).collect(),
            fences: subscription.fences.clone(),
            ..Filter::default()
        };
        BrowserFilter {
            subscription,
            filter,
        }
    }

    /// The messages for `alerts`, which were raised at about the same time. `regions` are those
    /// that the user sees now.
    pub(super) fn messages(&self, alerts: &[Raised], regions: &VisibleRegions) -> Vec<PushMessage> {
        let is_wanted = |alert: &&Raised| {
            regions.has(&alert.region)
                && !alert.audience.excludes(regions)
                && self.subscription.regions.has(&alert.region)
                && alert.records.iter().any(|one| self.filter.passes(one))
        };
        let wanted = alerts.iter().filter(is_wanted);
        let (mut single, others): (Vec<_>, Vec<_>) = wanted.partition(|alert| alert.is_critical);
        let last = others.iter().map(|alert| alert.until).max();
        let last = last.filter(|_| others.len() > EACH_MAX);
        let number = last.map(|until| self.message(json!({ "count": others.len() }), false, until));
        if number.is_none() {
            single.extend(others);
        }
        let message = |one: &Raised| PushMessage {
            region: Some(one.region.clone()),
            audience: one.audience.clone(),
            ..self.message(one.content.clone(), one.is_critical, one.until)
        };
        single.into_iter().map(message).chain(number).collect()
    }

    fn message(&self, mut content: Value, is_critical: bool, until: Instant) -> PushMessage {
        content["language"] = self.subscription.language.as_str().into();
        content["units"] = json!(self.subscription.units);
        PushMessage {
            browser: Arc::clone(&self.subscription),
            text: content.to_string(),
            region: None,
            audience: FenceAudience::All,
            is_critical,
            until,
        }
    }
}

/// An alert with the members of the API that the sentence needs.
fn content(alert: &Alert, place: Option<&str>, is_late: bool) -> Value {
    let short = |name: &str| name.chars().take(NAME_CHARS_MAX).collect::<String>();
    let fence = alert.fence.as_ref();
    let battery_pct = alert.position.as_ref().and_then(|fix| fix.battery_pct);
    let mut described = json!({
        "event_id": alert.event_id, "type": alert.r#type, "ts": alert.ts_ms,
        "device": short(&alert.device), "region": short(&alert.region),
        "fence": fence.map(|fence| json!({ "id": short(&fence.id), "name": short(&fence.name) })),
        "reason": alert.reason.as_deref().map(short), "dwell_ms": alert.dwell_ms,
        "limit_mps": alert.limit_mps, "value_mps": alert.value_mps,
        "position": { "battery_pct": battery_pct },
    });
    if let Some(name) = alert.vehicle.as_ref().and_then(|one| one.name.as_deref()) {
        described["vehicle"] = json!({ "name": short(name) });
    }
    if let Some(place) = place {
        let vehicle = alert.vehicle.clone().unwrap_or_default();
        described["severity"] = alert.severity().into();
        described["vehicle"]["plate"] = vehicle.plate.as_deref().map(short).into();
        described["vehicle"]["driver"] = vehicle.driver.as_deref().map(short).into();
        described["place"] = place.into();
        described["late"] = is_late.into();
    }
    match described.to_string().len() {
        ..=ALERT_BYTES_MAX => json!({ "alert": described }),
        _ => json!({ "count": 1 }),
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::FenceRef;

    use super::super::subscription::tests::subscription;
    use super::*;

    fn raised(device: &str, region: &str, fence: &str) -> Raised {
        let alert = Alert {
            event_id: format!("{region}-7"),
            r#type: "geofenceEnter".to_owned(),
            device: device.to_owned(),
            region: region.to_owned(),
            fence: Some(FenceRef {
                id: fence.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        Raised::new(&alert, None, false, Instant::now())
    }

    fn texts(browser: &BrowserFilter, alerts: &[Raised], regions: &VisibleRegions) -> Vec<Value> {
        let messages = browser.messages(alerts, regions);
        let texts = messages.iter();
        texts
            .map(|message| serde_json::from_str(&message.text).unwrap())
            .collect()
    }

    #[test]
    fn a_browser_gets_the_alerts_that_its_filter_and_its_regions_allow() {
        let mut wanted = subscription("https://a.example/1", None);
        wanted.devices = vec!["truck*".to_owned()];
        wanted.fences = vec!["yard".to_owned()];
        wanted.regions = VisibleRegions::only(["hel".to_owned(), "oulu".to_owned()]);
        let browser = BrowserFilter::new(wanted.into());
        let alerts = [
            raised("Truck 7", "hel", "yard"),
            raised("Truck 7", "hel", "port"),
            raised("Van 2", "hel", "yard"),
            raised("Truck 8", "tku", "yard"),
            raised("Truck 9", "oulu", "yard"),
        ];
        let devices = |regions: &VisibleRegions| -> Vec<Value> {
            let texts = texts(&browser, &alerts, regions).into_iter();
            texts.map(|text| text["alert"]["device"].clone()).collect()
        };
        assert_eq!(devices(&VisibleRegions::default()), ["Truck 7", "Truck 9"]);
        assert_eq!(
            devices(&VisibleRegions::only(["hel".to_owned()])),
            ["Truck 7"]
        );
    }

    #[test]
    fn a_filter_finds_a_vehicle_by_its_group_and_the_message_has_its_name() {
        let mut wanted = subscription("https://a.example/1", None);
        wanted.devices = vec!["*north*".to_owned()];
        let unnamed = raised("a", "hel", "yard");
        let mut alert = Alert::default();
        let vehicle = alert.vehicle.get_or_insert_default();
        (vehicle.name, vehicle.group) = (Some("Van 7".to_owned()), Some("North".to_owned()));
        let alerts = [unnamed, Raised::new(&alert, None, false, Instant::now())];
        let texts = texts(
            &BrowserFilter::new(wanted.into()),
            &alerts,
            &VisibleRegions::default(),
        );
        assert_eq!(texts.len(), 1);
        assert_eq!(texts[0]["alert"]["vehicle"]["name"], "Van 7");
    }

    #[test]
    fn a_message_is_visible_only_with_the_regions_of_its_alert_and_its_fence() {
        let browser = BrowserFilter::new(subscription("https://a.example/1", None).into());
        let of_tku = FenceAudience::Regions(vec!["tku".to_owned()]);
        let alerts = [raised("a", "hel", "yard").for_audience(of_tku)];
        let messages = browser.messages(&alerts, &VisibleRegions::default());
        for (seen, expected) in [("hel tku", true), ("hel", false), ("tku", false)] {
            let regions = VisibleRegions::only(seen.split(' ').map(str::to_owned));
            assert_eq!(messages[0].is_visible(&regions), expected, "{seen}");
        }
    }

    #[test]
    fn many_alerts_and_long_ones_become_a_number() {
        let browser = BrowserFilter::new(subscription("https://a.example/1", None).into());
        let everywhere = VisibleRegions::default();
        let many: Vec<Raised> = (0..=EACH_MAX).map(|_| raised("a", "hel", "f")).collect();
        let count = json!({ "count": EACH_MAX + 1, "language": "en", "units": "metric" });
        assert_eq!(texts(&browser, &many, &everywhere), [count]);
        assert_eq!(texts(&browser, &many[1..], &everywhere).len(), EACH_MAX);
        let long = raised("a", &"h".repeat(ALERT_BYTES_MAX), "f");
        assert_eq!(texts(&browser, &[long], &everywhere)[0]["count"], 1);
    }
}
