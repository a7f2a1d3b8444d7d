//! The browsers that get alerts, in the meta group.
//!
//! `rebalance` of the previous release deletes them; the dashboard subscribes again when it is
//! opened.

use meridian_shard::{MetaState, notes};
use ring::digest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::encryption::BrowserKeys;
use meridian_auth::{Auth, Regions};
use meridian_cluster::{Member, NumberedNotes};
use meridian_core::shards::Refused;

/// Number of browsers. The meta group writes all of them with each of its changes while nodes of
/// the previous release can join.
const SUBSCRIPTIONS_MAX: u64 = 1000;
const NOTES: NumberedNotes = NumberedNotes::new(notes::PUSH_SUBSCRIPTION, SUBSCRIPTIONS_MAX);
/// Number of browsers of one user. After that, the one that was silent for longest loses its place.
const PER_USER_MAX: usize = 100;
/// How long a subscription lasts if nothing tells whether its user still has the right to it,
/// seconds. The dashboard renews it whenever it is opened.
const UNPROVED_S: u64 = 30 * 86_400;

/// One browser, and the alerts that it gets. An empty list sets no condition.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Subscription {
    /// Number of its place. Set by [`save`].
    #[serde(default)]
    pub place: u64,
    /// Its address at the push service.
    pub endpoint: String,
    pub keys: BrowserKeys,
    /// Types of alerts.
    pub types: Vec<String>,
    /// Patterns of devices, regardless of case.
    pub devices: Vec<String>,
    /// Ids of fences.
    pub fences: Vec<String>,
    /// Language and units of the messages.
    pub language: String,
    pub units: Units,
    /// The user; `None` if the API asked for no sign-in.
    pub user: Option<String>,
    /// Whether the user was in the users file.
    pub is_listed: bool,
    /// The regions that the user saw.
    pub regions: Regions,
    /// When the dashboard subscribed last, epoch seconds.
    pub renewed_s: u64,
}

/// Units of speeds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Units {
    #[default]
    Metric,
    Imperial,
}

/// Why a subscription was not saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error("the cluster could not save it ({0}): try again")]
    Refused(#[from] Refused),
    #[error(
        "{} browsers get alerts already, which is the limit",
        SUBSCRIPTIONS_MAX
    )]
    Full,
}

impl Subscription {
    /// Identifies the browser.
    pub fn id(&self) -> String {
        format!("{:016x}", self.number())
    }

    /// The entry of a list in the API.
    pub fn to_json(&self) -> Value {
        json!({
            "id": self.id(), "endpoint": self.endpoint, "types": self.types, "devices": self.devices,
            "fences": self.fences, "language": self.language, "units": self.units,
            "renewed": 1000 * self.renewed_s,
        })
    }

    /// The regions that the user may see now; `None` if the user has no rights any more.
    pub(super) fn current_regions(&self, auth: &Auth, now_s: u64) -> Option<Regions> {
        match &self.user {
            Some(name) if self.is_listed => {
                let (_, grant) = auth.api_user(name)?;
                Some(grant?.regions)
            }
            // From then on, all users have to sign in.
            None if auth.gives_roles() => None,
            _ if self.has_lapsed(now_s) => None,
            _ => Some(self.regions.clone()),
        }
    }

    /// Whether the subscription has ended by itself.
    fn has_lapsed(&self, now_s: u64) -> bool {
        !self.is_listed && now_s > self.renewed_s.saturating_add(UNPROVED_S)
    }

    /// A number that other browsers do not have.
    fn number(&self) -> u64 {
        let digest = digest::digest(&digest::SHA256, self.endpoint.as_bytes());
        let first = digest.as_ref().first_chunk();
        first.map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }
}

/// All subscriptions.
pub fn subscriptions(meta: &MetaState) -> Vec<Subscription> {
    NOTES.read(meta)
}

/// Saves a subscription in place of an earlier one of the same browser.
pub async fn save(cluster: &Member, mut new: Subscription) -> Result<(), SaveError> {
    let known = subscriptions(&cluster.meta.lock());
    new.place = place_for(&new, &known).ok_or(SaveError::Full)?;
    NOTES.save(cluster, new.place, &new).await?;
    Ok(())
}

/// Ends a subscription.
pub async fn remove(cluster: &Member, ended: &Subscription) -> Result<(), Refused> {
    let known = subscriptions(&cluster.meta.lock());
    // Its place may belong to another browser by now.
    match known.iter().find(|known| known.endpoint == ended.endpoint) {
        Some(known) => NOTES.remove(cluster, known.place).await,
        None => Ok(()),
    }
}

/// The place of a new subscription.
fn place_for(new: &Subscription, known: &[Subscription]) -> Option<u64> {
    if let Some(same) = known.iter().find(|known| known.endpoint == new.endpoint) {
        return Some(same.place);
    }
    let of_user: Vec<&Subscription> = known.iter().filter(|one| one.user == new.user).collect();
    if of_user.len() >= PER_USER_MAX {
        let silent = of_user.iter().min_by_key(|one| one.renewed_s);
        return silent.map(|one| one.place);
    }
    let current = known.iter().filter(|one| !one.has_lapsed(new.renewed_s));
    NOTES.free_place(new.number(), current.map(|one| one.place))
}

#[cfg(test)]
pub(super) mod tests {
    use meridian_shard::MemoryStore;

    use super::*;

    /// A subscription to all alerts.
    pub(in crate::push) fn subscription(endpoint: &str, user: Option<&str>) -> Subscription {
        let keys = json!({ "p256dh": "", "auth": "" });
        Subscription {
            place: 0,
            endpoint: endpoint.to_owned(),
            keys: serde_json::from_value(keys).unwrap(),
            types: Vec::new(),
            devices: Vec::new(),
            fences: Vec::new(),
            language: "en".to_owned(),
            units: Units::Metric,
            user: user.map(str::to_owned),
            is_listed: false,
            regions: Regions::default(),
            renewed_s: 1000,
        }
    }

    #[test]
    fn stored_subscriptions_are_read() {
        let text = br#"{"place":7,"endpoint":"https://a.example/1","keys":{"p256dh":"","auth":""},
            "types":[],"devices":[],"fences":[],"language":"en","units":"metric","user":"ann",
            "is_listed":false,"regions":null,"renewed_s":1000}"#;
        let entry = notes::entry("\0push-subscription-7", notes::from_bytes(text));
        let mut meta = MetaState::default();
        meta.apply(&entry, &mut MemoryStore::default());
        let mut expected = subscription("https://a.example/1", Some("ann"));
        expected.place = 7;
        assert!(subscriptions(&meta) == [expected]);
    }

    #[test]
    fn a_browser_keeps_its_place_and_a_user_cannot_take_all_of_them() {
        let mut known: Vec<Subscription> = Vec::new();
        for number in 0..PER_USER_MAX {
            let mut next = subscription(&format!("https://a.example/{number}"), Some("ann"));
            next.renewed_s += number as u64;
            next.place = place_for(&next, &known).unwrap();
            assert!(known.iter().all(|one| one.place != next.place), "{number}");
            known.push(next);
        }
        assert_eq!(place_for(&known[5], &known), Some(known[5].place));
        let more = subscription("https://a.example/more", Some("ann"));
        assert_eq!(place_for(&more, &known), Some(known[0].place));
        let other = subscription("https://a.example/more", Some("bob"));
        let place = place_for(&other, &known).unwrap();
        assert!(known.iter().all(|one| one.place != place));
    }

    #[test]
    fn a_user_without_rights_gets_nothing() {
        let auth = Auth::default();
        let mut of_token = subscription("https://a.example/1", Some("ann"));
        assert!(of_token.current_regions(&auth, 1000).is_some());
        let later_s = 1001 + UNPROVED_S;
        assert!(of_token.current_regions(&auth, later_s).is_none());
        // The user was removed from the file.
        of_token.is_listed = true;
        assert!(of_token.current_regions(&auth, 1000).is_none());
    }
}
