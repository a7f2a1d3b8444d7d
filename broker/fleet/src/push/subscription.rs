//! The browsers that get alerts, as records in the meta group.

use std::sync::Arc;

use meridian_auth::{Authenticator, ClusterAccounts, RecordOwner, Scope, Tenant, VisibleRegions};
use meridian_cluster::table::{LimitOf, RoomLimit, TableError, TableRecord};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_shard::facts;
use ring::digest;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::encryption::BrowserKeys;

/// Number of browsers.
pub(super) const SUBSCRIPTIONS_MAX: usize = 1000;
/// How long a subscription lasts if nothing tells whether its user still has the right to it,
/// seconds. The dashboard renews it whenever it is opened.
const UNPROVED_S: u64 = 30 * 86_400;

/// One browser, and the alerts that it gets. An empty list sets no condition.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct PushSubscription {
    /// The id of the record, which [`save`] sets. One of release 0.2 may be any number.
    #[serde(default)]
    pub(super) place: u64,
    /// Its address at the push service.
    pub(super) endpoint: String,
    pub(super) keys: BrowserKeys,
    /// Types of alerts.
    pub(super) types: Vec<String>,
    /// Patterns of devices, or of names, plates, groups and drivers, regardless of case.
    pub(super) devices: Vec<String>,
    /// Ids of fences.
    pub(super) fences: Vec<String>,
    /// Whether it gets only the messages of rules that name its user.
    #[serde(default)]
    pub(super) only_rules: bool,
    /// Language and units of the messages.
    pub(crate) language: String,
    pub(crate) units: Units,
    /// The user; `None` if the API asked for no sign-in.
    pub(super) user: Option<String>,
    /// Whether the user was in the users file or in the cluster.
    pub(super) is_listed: bool,
    /// The password of such a user at that time. Release 0.3 has not stored it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) password: Option<PasswordMark>,
    /// The node whose users file had that password. Other nodes may have another hash of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) file_node: Option<NodeId>,
    /// The regions that the user saw.
    pub(super) regions: VisibleRegions,
    /// When the dashboard subscribed last, epoch seconds.
    pub(super) renewed_s: u64,
}

/// Tells a password from all others, also from those of a later user with the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordMark(u64);

impl PasswordMark {
    /// `None` if the user is neither in the users file nor in the cluster.
    pub fn of(auth: &Authenticator, user: Option<&str>) -> Option<Self> {
        let (stamp, _) = auth.api_user(user?)?;
        Some(PasswordMark(short_hash(&stamp)))
    }
}

fn short_hash(text: &str) -> u64 {
    let digest = digest::digest(&digest::SHA256, text.as_bytes());
    digest
        .as_ref()
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// A browser that gets notifications.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Browser)]
pub struct BrowserReport {
    /// Identifies the browser.
    pub id: String,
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

impl TableRecord for PushSubscription {
    const PREFIX: &'static str = facts::PUSH_SUBSCRIPTION;
    const NOUN: &'static str = "subscription";
    // The user comes first: the room that the user makes is also room in the tenant.
    const LIMITS: &'static [RoomLimit] = &[
        RoomLimit::displacing(LimitOf::EachOwner, 100),
        RoomLimit::displacing(LimitOf::EachTenant, 100),
        RoomLimit::refusing(LimitOf::Cluster, SUBSCRIPTIONS_MAX),
    ];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::User(self.user.as_deref())
    }

    fn time_ms(&self) -> i64 {
        i64::try_from(1000 * self.renewed_s).unwrap_or(i64::MAX)
    }
}

impl PushSubscription {
    /// Identifies the browser.
    pub(super) fn id(&self) -> String {
        format!("{:016x}", self.number())
    }

    /// The entry of a list in the API.
    pub(super) fn report(&self) -> BrowserReport {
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
    pub(super) fn tenant(&self, accounts: &ClusterAccounts) -> Option<Arc<Tenant>> {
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
            _ if !self.is_of_present_account(auth) => None,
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

    /// Whether its user still exists, and has the password with which the browser subscribed.
    /// For a user of a file, the upkeep on `file_node` decides that, and deletes the subscription.
    pub(super) fn is_of_present_account(&self, auth: &Authenticator) -> bool {
        self.file_node.is_some() || self.has_present_password(auth)
    }

    /// The same, by the accounts and the users file of this node.
    pub(super) fn has_present_password(&self, auth: &Authenticator) -> bool {
        let is_same = |present| self.password.is_none_or(|own| own == present);
        !self.is_listed || PasswordMark::of(auth, self.user.as_deref()).is_some_and(is_same)
    }

    /// Whether the subscription has ended by itself.
    pub(super) fn has_lapsed(&self, now_s: u64) -> bool {
        !self.is_listed && now_s > self.renewed_s.saturating_add(UNPROVED_S)
    }

    /// A number that other browsers do not have.
    fn number(&self) -> u64 {
        short_hash(&self.endpoint)
    }
}

/// This node, if its users file has `user`.
pub(super) fn file_node_of(node: &Node, user: Option<&str>) -> Option<NodeId> {
    node.broker.auth.is_in_file(user?).then_some(node.id)
}

/// The subscriptions of all users, for the senders of messages.
pub(super) fn subscriptions(node: &Node) -> Vec<Arc<PushSubscription>> {
    node.table(Scope::cluster()).list()
}

/// Saves a subscription in place of an earlier one of the same browser.
pub(super) async fn save(
    node: &Node,
    scope: &Scope,
    mut new: PushSubscription,
) -> Result<Arc<PushSubscription>, TableError> {
    let known = subscriptions(node);
    let same = known.iter().find(|known| known.endpoint == new.endpoint);
    new.place = same.map_or_else(|| new.number(), |same| same.place);
    // The browser had another user before.
    if let Some(old) = same.map(Arc::as_ref).filter(|same| same.user != new.user) {
        let all = node.table::<PushSubscription>(Scope::cluster());
        all.remove_where(&|_, stored| stored == old).await?;
    }
    let id = new.place.to_string();
    node.table(scope).put(&id, |_| new.clone()).await
}

/// Ends the subscription of a browser that its push service no longer knows.
pub(super) async fn remove(node: &Node, ended: &PushSubscription) -> Result<(), TableError> {
    let all = node.table::<PushSubscription>(Scope::cluster());
    all.remove_where(&|_, known| known.endpoint == ended.endpoint)
        .await
}

#[cfg(test)]
pub(super) mod tests {
    use meridian_cluster::table::Records;
    use meridian_shard::{MemoryStore, MetaState};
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
            password: None,
            file_node: None,
            regions: VisibleRegions::default(),
            renewed_s: 1000,
        }
    }

    #[test]
    fn a_stored_subscription_is_read_only_for_its_user() {
        let text = br#"{"place":7,"endpoint":"https://a.example/1","keys":{"p256dh":"","auth":""},
            "types":[],"devices":[],"fences":[],"language":"en","units":"metric","user":"ann",
            "is_listed":false,"regions":null,"renewed_s":1000}"#;
        let entry = facts::put("push-subscription-7", text.to_vec());
        let mut meta = MetaState::default();
        meta.apply(&entry, &mut MemoryStore::default());
        let mut expected = subscription("https://a.example/1", Some("ann"));
        expected.place = 7;
        let seen_by = |user| {
            let scope = Scope::of_caller(user, None, &VisibleRegions::default());
            Records::new(&meta, &scope).list::<PushSubscription>()
        };
        assert!(seen_by(Some("ann")) == [Arc::new(expected)]);
        assert!(seen_by(Some("bob")).is_empty() && seen_by(None).is_empty());
    }

    #[test]
    fn a_new_password_ends_a_subscription_that_names_the_old_one() {
        let users = || {
            let hash = meridian_auth::password::hash(b"secret").unwrap();
            let file = format!("[users.ann]\npassword = \"{hash}\"\nrole = \"viewer\"");
            meridian_auth::Users::parse(&file).unwrap()
        };
        let auth = Authenticator::new(false, Some(Arc::new(users())));
        let mut browser = subscription("a", Some("ann"));
        browser.is_listed = true;
        assert!(
            browser.current_regions(&auth, 1000).is_some(),
            "of release 0.3"
        );
        browser.password = PasswordMark::of(&auth, Some("ann"));
        assert!(browser.current_regions(&auth, 1000).is_some());
        auth.replace_users(users());
        assert!(browser.current_regions(&auth, 1000).is_none());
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
