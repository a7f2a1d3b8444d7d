//! Client ids that a user may connect with: the rules with `effect = "bind"`.

use super::index::starts;
use super::names::NamePattern;
use super::tenants::NamedClient;

/// Users and client ids that belong together.
#[derive(Debug)]
pub(super) struct Binding {
    /// `None` for a rule of the provider.
    pub(super) tenant: Option<Box<str>>,
    /// `None`: all clients, also those without a proved user.
    users: Option<Vec<NamePattern>>,
    client_ids: Vec<NamePattern>,
    /// Client ids of all users of the binding.
    reserved: Vec<NamePattern>,
}

impl Binding {
    pub(super) fn new(
        tenant: Option<Box<str>>,
        users: Option<Vec<NamePattern>>,
        client_ids: Vec<NamePattern>,
    ) -> Self {
        let of_all_users = |client_id: &NamePattern| {
            // Without `%u`, all users give the same pattern.
            let count = if client_id.has_user() { usize::MAX } else { 1 };
            let users = users.iter().flatten().take(count);
            users
                .map(|user| client_id.with_user(user))
                .collect::<Vec<_>>()
        };
        let reserved = client_ids.iter().flat_map(of_all_users).collect();
        Binding {
            tenant,
            users,
            client_ids,
            reserved,
        }
    }

    /// The beginnings of the names of its users, and of its client ids.
    pub(super) fn starts(&self) -> (Vec<String>, Vec<String>) {
        (starts(self.users.as_deref()), starts(Some(&self.reserved)))
    }
}

/// Whether `client` may connect with its client id.
///
/// A user that a binding names has only the client ids of its bindings, and a client id that a
/// binding names is for the users of its bindings only: otherwise any other user could connect with
/// it first, and keep its owner out for as long as the session lasts.
pub(super) fn may_connect<'a>(
    bindings: impl Iterator<Item = &'a Binding>,
    client: NamedClient<'_>,
) -> bool {
    let mut is_bound = false;
    for binding in bindings.filter(|binding| client.follows(binding.tenant.as_deref())) {
        let any = |patterns: &[NamePattern], name: &str| {
            patterns
                .iter()
                .any(|pattern| pattern.matches(name, client.short))
        };
        let has_id = |patterns: &[NamePattern]| client.ids().any(|id| any(patterns, id));
        let has_user = binding.users.as_ref().is_none_or(|patterns| {
            let mut users = client.users(binding.tenant.as_deref());
            users.any(|user| any(patterns, user))
        });
        if has_user && has_id(&binding.client_ids) {
            return true;
        }
        is_bound |= has_user || has_id(&binding.reserved);
    }
    !is_bound
}
