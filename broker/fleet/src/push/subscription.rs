//! The browsers that get alerts, as facts in the meta group.

use std::sync::Arc;

use meridian_auth::{Authenticator, ClusterAccounts, Tenant, VisibleRegions};
use meridian_cluster::MetaLog;
use meridian_core::shards::CommandRefusal;
use meridian_shard::{MetaState, facts};
use ring::digest;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::encryption::BrowserKeys;

/// Number of browsers.
const SUBSCRIPTIONS_MAX: usize = 1000;
/// Number of browsers of one user. After that, the one that was silent for longest is deleted.
const PER_USER_MAX: usize = 100;
/// How long a subscription lasts if nothing tells whether its user still has the right to it,
/// seconds. The dashboard renews it whenever it is opened.
const UNPROVED_S: u64 = 30 * 86_400;

/// One browser, and the alerts that it gets. An empty list sets no condition.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct PushSubscription {
    /// Ends the key of its fact. Set by [`save`].
    #[serde(default)]
    pub place: u64,
    /// Its address at the push service.
    pub endpoint: String,
    pub keys: BrowserKeys,
    /// Types of alerts.
    pub types: Vec<String>,
    /// Patterns of devices, or of names, plates, groups and drivers, regardless of case.
    pub devices: Vec<String>,
    /// Ids of fences.
    pub fences: Vec<String>,
    /// Whether it gets only the messages of rules that name its user.
    #[serde(default)]
    pub only_rules: bool,
    /// Language and units of the messages.
    pub language: String,
    pub units: Units,
    /// The user; `None` if the API asked for no sign-in.
    pub user: Option<String>,
    /// Whether the user was in the users file or in the cluster.
    pub is_listed: bool,
    /// The regions that the user saw.
    pub regions: VisibleRegions,
    /// When the dashboard subscribed last, epoch seconds.
    pub renewed_s: u64,
}

/// A browser that gets notifications.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Browser)]
pub struct BrowserReport {
    /// Identifies the browser.
    id: String,
    /// Address of the browser at its push service.
    endpoint: String,
    /// Types of alerts; empty for all.
    types: Vec<String>,
    /// Patterns of devices; empty for all.
    devices: Vec<String>,
    /// Ids of fences; empty for all alerts, also those without a fence.
    fences: Vec<String>,
    /// Whether it gets only the messages of rules that name its user.
    only_rules: bool,
    /// Language of the notifications.
    language: String,
    units: Units,
    /// Time of the last subscription, epoch milliseconds.
    renewed: u64,
}

/// Units of speeds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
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
    Refused(#[from] CommandRefusal),
    #[error(
        "{} browsers get alerts already, which is the limit",
        SUBSCRIPTIONS_MAX
    )]
    Full,
}

impl PushSubscription {
    /// Identifies the browser.
    pub fn id(&self) -> String {
        format!("{:016x}", self.number())
    }

    /// The entry of a list in the API.
    pub fn report(&self) -> BrowserReport {
        BrowserReport {
            id: self.id(),
            endpoint: self.endpoint.clone(),
            types: self.types.clone(),
            devices: self.devices.clone(),
            fences: self.fences.clone(),
            only_rules: self.only_rules,
            language: self.language.clone(),
            units: self.units,
            renewed: 1000 * self.renewed_s,
        }
    }

    /// The tenant of the user; `None` for a user of the provider.
    pub fn tenant(&self, accounts: &ClusterAccounts) -> Option<Arc<Tenant>> {
        accounts.tenant_of_user(self.user.as_deref()?)
    }

    /// The regions that the user may see now; `None` if the user has no rights any more.
    pub(super) fn current_regions(
        &self,
        auth: &Authenticator,
        now_s: u64,
    ) -> Option<VisibleRegions> {
        let granted = self.granted_regions(auth, now_s)?;
        let Some(tenant) = self.tenant(auth.cluster()) else {
            return Some(granted);
        };
        // The name of the user may have belonged to another tenant when the browser subscribed.
        let is_seen = |region: &&String| granted.has(region) && self.regions.has(region);
        let seen: Vec<String> = tenant.regions.iter().filter(is_seen).cloned().collect();
        (tenant.is_active() && !seen.is_empty()).then(|| VisibleRegions::only(seen))
    }

    /// The regions of the user's role, whichever tenant the user has.
    fn granted_regions(&self, auth: &Authenticator, now_s: u64) -> Option<VisibleRegions> {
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

    fn key(&self) -> String {
        facts::key(facts::PUSH_SUBSCRIPTION, self.place)
    }

    /// A number that other browsers do not have.
    fn number(&self) -> u64 {
        let digest = digest::digest(&digest::SHA256, self.endpoint.as_bytes());
        let first = digest.as_ref().first_chunk();
        first.map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }
}

/// All subscriptions.
pub fn subscriptions(meta: &MetaState) -> Vec<PushSubscription> {
    meta.facts().json_below(facts::PUSH_SUBSCRIPTION)
}

/// Saves a subscription in place of an earlier one of the same browser.
pub async fn save(meta: &MetaLog, mut new: PushSubscription) -> Result<(), SaveError> {
    let known = subscriptions(&meta.lock());
    let same = known.iter().find(|known| known.endpoint == new.endpoint);
    new.place = same.map_or_else(|| new.number(), |same| same.place);
    if let Some(old) = displaced(&new, &known)? {
        meta.change_fact(facts::delete(&old.key())).await?;
    }
    Ok(meta.change_fact(facts::put_json(&new.key(), &new)).await?)
}

/// Ends a subscription.
pub async fn remove(meta: &MetaLog, ended: &PushSubscription) -> Result<(), CommandRefusal> {
    let known = subscriptions(&meta.lock());
    // A node of 56a3658 may have given its key to another browser by now.
    match known.iter().find(|known| known.endpoint == ended.endpoint) {
        Some(known) => meta.change_fact(facts::delete(&known.key())).await,
        None => Ok(()),
    }
}

/// The subscription of another browser that `new` displaces, if any.
fn displaced<'a>(
    new: &PushSubscription,
    known: &'a [PushSubscription],
) -> Result<Option<&'a PushSubscription>, SaveError> {
    if known.iter().any(|known| known.endpoint == new.endpoint) {
        return Ok(None);
    }
    let of_user = known.iter().filter(|one| one.user == new.user);
    let displaced = match of_user.clone().count() >= PER_USER_MAX {
        true => of_user.min_by_key(|one| one.renewed_s),
        false => known.iter().find(|one| one.has_lapsed(new.renewed_s)),
    };
    match displaced {
        None if known.len() >= SUBSCRIPTIONS_MAX => Err(SaveError::Full),
        displaced => Ok(displaced),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use meridian_shard::MemoryStore;
    use serde_json::json;

    use super::*;

    /// A subscription to all alerts.
    pub(in crate::push) fn subscription(endpoint: &str, user: Option<&str>) -> PushSubscription {
        let keys = json!({ "p256dh": "", "auth": "" });
        PushSubscription {
            place: 0,
            endpoint: endpoint.to_owned(),
            keys: serde_json::from_value(keys).unwrap(),
            types: Vec::new(),
            devices: Vec::new(),
            fences: Vec::new(),
            only_rules: false,
            language: "en".to_owned(),
            units: Units::Metric,
            user: user.map(str::to_owned),
            is_listed: false,
            regions: VisibleRegions::default(),
            renewed_s: 1000,
        }
    }

    #[test]
    fn stored_subscriptions_are_read() {
        let text = br#"{"place":7,"endpoint":"https://a.example/1","keys":{"p256dh":"","auth":""},
            "types":[],"devices":[],"fences":[],"language":"en","units":"metric","user":"ann",
            "is_listed":false,"regions":null,"renewed_s":1000}"#;
        let entry = facts::put("push-subscription-7", text.to_vec());
        let mut meta = MetaState::default();
        meta.apply(&entry, &mut MemoryStore::default());
        let mut expected = subscription("https://a.example/1", Some("ann"));
        expected.place = 7;
        assert!(subscriptions(&meta) == [expected]);
    }

    #[test]
    fn a_new_browser_displaces_a_lapsed_one_or_the_oldest_of_a_user_at_the_limit() {
        let browser = |number: usize, user: usize| {
            let (endpoint, user) = (format!("https://a.example/{number}"), user.to_string());
            let mut browser = subscription(&endpoint, Some(&user));
            browser.renewed_s += number as u64;
            browser
        };
        let known = (0..SUBSCRIPTIONS_MAX).map(|number| browser(number, number / PER_USER_MAX));
        let known: Vec<PushSubscription> = known.collect();
        let stranger = browser(5000, 99);
        assert!(matches!(displaced(&known[5], &known), Ok(None)));
        assert!(matches!(displaced(&stranger, &known[1..]), Ok(None)));
        assert!(matches!(displaced(&stranger, &known), Err(SaveError::Full)));
        assert!(displaced(&browser(5000, 1), &known).unwrap() == Some(&known[PER_USER_MAX]));
        let later = PushSubscription {
            renewed_s: 1001 + UNPROVED_S,
            ..stranger
        };
        assert!(displaced(&later, &known).unwrap() == Some(&known[0]));
    }

    #[test]
    fn a_user_without_rights_gets_nothing() {
        let auth = Authenticator::default();
        let mut of_token = subscription("https://a.example/1", Some("ann"));
        assert!(of_token.current_regions(&auth, 1000).is_some());
        let later_s = 1001 + UNPROVED_S;
        assert!(of_token.current_regions(&auth, later_s).is_none());
        // The user was removed from the file.
        of_token.is_listed = true;
        assert!(of_token.current_regions(&auth, 1000).is_none());
    }
}
