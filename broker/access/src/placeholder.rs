//! Placeholders in an access file: data of a client, put into a topic filter or a client id.

use super::RuleClient;

/// Value that a placeholder stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClientField {
    ClientId,
    Username,
    Region,
}

const PLACES: [(&str, ClientField); 5] = [
    ("%c", ClientField::ClientId),
    ("${clientid}", ClientField::ClientId),
    ("%u", ClientField::Username),
    ("${username}", ClientField::Username),
    ("${region}", ClientField::Region),
];

impl ClientField {
    /// Returns the value for `client`, if it is known.
    pub(super) fn value(self, client: RuleClient<'_>) -> Option<&str> {
        match self {
            ClientField::ClientId => Some(client.id),
            ClientField::Username => client.user,
            ClientField::Region => client.region,
        }
    }
}

/// Piece of a text with placeholders.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PlaceholderSegment {
    Text(String),
    Of(ClientField),
}

/// Splits `source` at its placeholders.
///
/// An unknown placeholder is refused: taken literally, it would make a rule that allows nothing, or
/// a prohibition that forbids nothing. `%2F` and the like are not placeholders, since topics may
/// hold percent-encoded characters.
pub(super) fn parts(source: &str) -> Result<Vec<PlaceholderSegment>, String> {
    let mut parts = Vec::new();
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        if let Some((name, place)) = PLACES.iter().find(|(name, _)| rest.starts_with(name)) {
            parts.push(PlaceholderSegment::Of(*place));
            rest = &rest[name.len()..];
            continue;
        }
        if let Some(unknown) = unknown_placeholder(rest) {
            let known = PLACES.map(|(name, _)| name).join(", ");
            return Err(format!(
                "`{unknown}` is not a placeholder; the placeholders are {known}"
            ));
        }
        let (one, others) = rest.split_at(first.len_utf8());
        match parts.last_mut() {
            Some(PlaceholderSegment::Text(text)) => text.push_str(one),
            _ => parts.push(PlaceholderSegment::Text(one.to_owned())),
        }
        rest = others;
    }
    // A cluster keeps several of these for each device.
    parts.shrink_to_fit();
    Ok(parts)
}

/// Returns the start of `rest` if it looks like a placeholder.
fn unknown_placeholder(rest: &str) -> Option<&str> {
    if rest.starts_with("${") {
        let end = rest.find('}').map_or(rest.len(), |end| end + 1);
        return Some(&rest[..end]);
    }
    let mut following = rest.strip_prefix('%')?.bytes();
    let (first, second) = (following.next()?, following.next());
    let is_hexadecimal = |byte: u8| matches!(byte, b'0'..=b'9' | b'A'..=b'F');
    let is_encoded = is_hexadecimal(first) && second.is_some_and(is_hexadecimal);
    (first.is_ascii_alphabetic() && !is_encoded).then(|| &rest[..2])
}
