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
            let of_user = |user| {
                [
                    Some(client_id.with_user(user)),
                    client_id.in_tenant_of(user),
                ]
            };
            users.flat_map(of_user).flatten().collect::<Vec<_>>()
        };
        let reserved = client_ids.iter().flat_map(of_all_users).collect();
        Binding {
            tenant,
            users,
            client_ids,
            reserved,
        }
    }

    /// The patterns of its users, and those of its client ids.
    pub(super) fn patterns(&self) -> [Option<&[NamePattern]>; 2] {
        [self.users.as_deref(), Some(&self.client_ids)]
    }

    /// The beginnings of the names of its users, and of its client ids.
    pub(super) fn starts(&self) -> (Vec<String>, Vec<String>) {
        let ids = match self.users {
            Some(_) => &self.reserved,
            None => &self.client_ids,
        };
        (starts(self.users.as_deref()), starts(Some(ids)))
    }

    /// Whether it gives `client` its client id. `None` if it names neither the user nor the id.
    fn allows(&self, client: NamedClient<'_>) -> Option<bool> {
        let owner = self.tenant.as_deref();
        if !client.follows(owner) {
            return None;
        }
        let any = |patterns: &[NamePattern], name: &str| {
            (patterns.iter()).any(|pattern| pattern.matches(name, client.short))
        };
        let has_id = |patterns: &[NamePattern]| client.ids().any(|id| any(patterns, id));
        let has_user = (self.users.as_ref())
            .is_none_or(|patterns| client.users(owner).any(|user| any(patterns, user)));
        match has_user {
            true => Some(has_id(&self.client_ids)),
            false => has_id(&self.reserved).then_some(false),
        }
    }
}

/// Whether `client` may connect with its client id.
///
/// A user that a binding names has only the client ids of its bindings, and a client id that a
/// binding names is for the users of its bindings only: otherwise any other user could connect with
/// it first, and keep its owner out for as long as the session lasts.
///
/// `of_user` has all bindings that name the user, and `of_id` all others that name the client id.
/// Both may have more. They take turns, because one of the lists is usually short.
pub(super) fn may_connect<'a>(
    of_user: impl Iterator<Item = &'a Binding>,
    mut of_id: impl Iterator<Item = &'a Binding>,
    client: NamedClient<'_>,
) -> bool {
    let mut is_bound = false;
    for binding in of_user.flat_map(|binding| std::iter::once(binding).chain(of_id.next())) {
        match binding.allows(client) {
            Some(true) => return true,
            Some(false) => is_bound = true,
            None => {}
        }
    }
    !is_bound && of_id.all(|binding| binding.allows(client).is_none())
}
