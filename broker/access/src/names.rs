//! Patterns of user names and client ids.

use super::RuleClient;
use super::placeholder::{ClientField, PlaceholderSegment, parts};

/// Pattern of a name. `*` stands for any characters, and in a client id `%u` for the name of the
/// client's proved user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NamePattern {
    /// The texts between the `*`s: one more than there are `*`s.
    pieces: Vec<Vec<PlaceholderSegment>>,
}

/// Reads the patterns of `users`.
pub(super) fn user_patterns(texts: &[String]) -> Result<Vec<NamePattern>, String> {
    let hint = "placeholders are not allowed in user names";
    patterns("users", texts, |_| false, hint)
}

/// Reads the patterns of `clients`.
pub(super) fn client_patterns(texts: &[String]) -> Result<Vec<NamePattern>, String> {
    let hint = "the only placeholders in client ids are %u and ${username}";
    patterns(
        "clients",
        texts,
        |place| place == ClientField::Username,
        hint,
    )
}

fn patterns(
    key: &str,
    texts: &[String],
    is_allowed: impl Fn(ClientField) -> bool,
    hint: &str,
) -> Result<Vec<NamePattern>, String> {
    let pattern = |(at, text): (usize, &String)| {
        let refuse = |reason: &str| format!("{key}[{at}]: `{text}`: {reason}");
        if text.is_empty() {
            return Err(format!("{key}[{at}]: a name must not be empty"));
        }
        let pieces: Result<Vec<Vec<PlaceholderSegment>>, String> =
            text.split('*').map(parts).collect();
        let pieces = pieces.map_err(|error| refuse(&error))?;
        let is_refused = |part: &PlaceholderSegment| matches!(part, PlaceholderSegment::Of(place) if !is_allowed(*place));
        if pieces.iter().flatten().any(is_refused) {
            return Err(refuse(hint));
        }
        Ok(NamePattern { pieces })
    };
    texts.iter().enumerate().map(pattern).collect()
}

impl NamePattern {
    /// Whether the pattern has a `*`.
    pub(super) fn is_wild(&self) -> bool {
        self.pieces.len() > 1
    }

    /// Whether the pattern has `%u`.
    pub(super) fn has_user(&self) -> bool {
        let mut parts = self.pieces.iter().flatten();
        parts.any(|part| matches!(part, PlaceholderSegment::Of(_)))
    }

    /// The text with which all of its names begin.
    pub(super) fn start(&self) -> String {
        let parts = self.pieces.iter().take(1).flatten();
        let texts = parts.map_while(|part| match part {
            PlaceholderSegment::Text(text) => Some(text.as_str()),
            PlaceholderSegment::Of(_) => None,
        });
        texts.collect()
    }

    /// Replaces `%u` by the pattern `user`. The result matches the names for all of these users.
    pub(super) fn with_user(&self, user: &NamePattern) -> NamePattern {
        let mut pieces = Vec::new();
        for piece in &self.pieces {
            let mut current = Vec::new();
            for part in piece {
                if let PlaceholderSegment::Text(_) = part {
                    current.push(part.clone());
                    continue;
                }
                for (at, piece) in user.pieces.iter().enumerate() {
                    if at > 0 {
                        pieces.push(std::mem::take(&mut current));
                    }
                    current.extend(piece.iter().cloned());
                }
            }
            pieces.push(current);
        }
        NamePattern { pieces }
    }

    /// The whole client ids for `user`, if that ends with `@TENANT`. In a tenant, `%u` is the name
    /// without that end, and a whole id begins with `TENANT:`.
    pub(super) fn in_tenant_of(&self, user: &NamePattern) -> Option<NamePattern> {
        if !self.has_user() {
            return None;
        }
        let mut short = user.clone();
        let PlaceholderSegment::Text(end) = short.pieces.last_mut()?.last_mut()? else {
            return None;
        };
        let at = end.rfind('@')?;
        let prefix = format!("{}:", &end[at + 1..]);
        end.truncate(at);
        let mut ids = self.with_user(&short);
        if !self.start().starts_with(&prefix) {
            ids.pieces[0].insert(0, PlaceholderSegment::Text(prefix));
        }
        Some(ids)
    }

    /// Whether `name` matches the pattern, with the placeholders filled in for `client`.
    pub(super) fn matches(&self, name: &str, client: RuleClient<'_>) -> bool {
        let Some((first, others)) = self.pieces.split_first() else {
            return false;
        };
        let Some(mut rest) = strip(name, first, client) else {
            return false;
        };
        let Some((last, middle)) = others.split_last() else {
            return rest.is_empty();
        };
        for piece in middle {
            // The leftmost match leaves the most text for the pieces behind it.
            let found = rest
                .char_indices()
                .map(|(at, _)| at)
                .chain([rest.len()])
                .find_map(|at| strip(&rest[at..], piece, client));
            let Some(found) = found else { return false };
            rest = found;
        }
        let mut ends = rest.char_indices().map(|(at, _)| at).chain([rest.len()]);
        ends.any(|at| strip(&rest[at..], last, client) == Some(""))
    }
}

/// Removes `piece` from the start of `text`. Returns `None` if `text` begins differently.
fn strip<'a>(
    text: &'a str,
    piece: &[PlaceholderSegment],
    client: RuleClient<'_>,
) -> Option<&'a str> {
    piece.iter().try_fold(text, |rest, part| match part {
        PlaceholderSegment::Text(literal) => rest.strip_prefix(literal.as_str()),
        PlaceholderSegment::Of(place) => {
            rest.strip_prefix(place.value(client).filter(|value| !value.is_empty())?)
        }
    })
}
