//! The clients that a rule concerns.

use crate::topics::literal;

/// Keeps each rule below the size that the HTTP API takes.
const NAME_BYTES_MAX: usize = 1024;

/// Patterns of the user and of the client id, in which `*` stands for any characters. The default
/// is all clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RuleAudience {
    pub(crate) user: Option<String>,
    pub(crate) client: Option<String>,
    /// The condition of the source that the patterns lack. With one, the audience is larger than
    /// that of the source, and is fit for a prohibition only.
    pub(crate) lacks: Option<&'static str>,
}

impl RuleAudience {
    /// The user with exactly this name.
    pub(crate) fn user(name: &str) -> Self {
        let (user, lacks) = pattern_of(name);
        RuleAudience {
            user,
            client: None,
            lacks,
        }
    }

    /// The client with exactly this id.
    pub(crate) fn client(id: &str) -> Self {
        let (client, lacks) = pattern_of(id);
        RuleAudience {
            user: None,
            client,
            lacks,
        }
    }

    /// All clients, in place of those that meet `condition`.
    pub(crate) fn lacking(condition: &'static str) -> Self {
        RuleAudience {
            lacks: Some(condition),
            ..RuleAudience::default()
        }
    }

    /// The clients that are in both audiences.
    pub(crate) fn and(&self, other: &RuleAudience) -> Self {
        let differ = |first: &Option<String>, second: &Option<String>| {
            first.is_some() && second.is_some() && first != second
        };
        let has_two = differ(&self.user, &other.user) || differ(&self.client, &other.client);
        RuleAudience {
            user: self.user.clone().or_else(|| other.user.clone()),
            client: self.client.clone().or_else(|| other.client.clone()),
            lacks: (self.lacks.or(other.lacks)).or(has_two.then_some("two patterns for one name")),
        }
    }

    /// `false` only if no client is in both audiences.
    pub(crate) fn may_overlap(&self, other: &RuleAudience) -> bool {
        let overlap = |first: &Option<String>, second: &Option<String>| {
            let (Some(first), Some(second)) = (first, second) else {
                return true;
            };
            match (first.split_once('*'), second.split_once('*')) {
                (None, None) => first == second,
                (Some((head, _)), None) => second.starts_with(head),
                (None, Some((head, _))) => first.starts_with(head),
                (Some((one, _)), Some((two, _))) => one.starts_with(two) || two.starts_with(one),
            }
        };
        overlap(&self.user, &other.user) && overlap(&self.client, &other.client)
    }
}

fn pattern_of(name: &str) -> (Option<String>, Option<&'static str>) {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        (None, Some("an empty or a very long name"))
    } else if name.contains('*') || literal(name).is_none() {
        let pattern = name.replace(['%', '$'], "*");
        (Some(pattern), Some("a name with *, % or ${"))
    } else {
        (Some(name.to_owned()), None)
    }
}
