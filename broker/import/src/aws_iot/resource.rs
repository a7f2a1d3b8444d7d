//! The resources of a policy as topic filters.
//!
//! In a resource, `*` stands for any characters, also across levels, and `?` for one. `+` and `#`
//! are plain characters.

use crate::topics::TranslatedTopic;

pub(super) const CLIENT_ID: &str = "${iot:ClientId}";

/// Whether `text` matches `pattern`, which may have `*` and `?`.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    let text = text.as_bytes();
    // For each length, whether the pattern so far matches that beginning of the text.
    let mut fits: Vec<bool> = (0..=text.len()).map(|length| length == 0).collect();
    for byte in pattern.bytes() {
        if byte == b'*' {
            let first = fits.iter().position(|fits| *fits).unwrap_or(fits.len());
            fits[first..].fill(true);
            continue;
        }
        for at in (0..text.len()).rev() {
            fits[at + 1] = fits[at] && (byte == b'?' || byte == text[at]);
        }
        fits[0] = false;
    }
    fits[text.len()]
}

/// The pattern of the names that `resource` has below `kind`, such as `topic/`, in the account and
/// the AWS Region of the ARN `own`. The flag says whether it is exact, or else too wide.
pub(super) fn names_in(resource: &str, kind: &str, own: &str) -> Option<(String, bool)> {
    let parts: Vec<&str> = resource.splitn(6, ':').collect();
    let all = |is_exact| Some(("*".to_owned(), is_exact));
    for (part, own) in parts.iter().zip(own.split(':')).take(5) {
        if part.contains("${") {
            return all(false);
        }
        if !matches(part, own) {
            return None;
        }
    }
    let Some(name) = parts.get(5) else {
        return all(true).filter(|_| resource.ends_with('*'));
    };
    if let Some(names) = name.strip_prefix(kind) {
        return Some((names.to_owned(), true));
    }
    let (head, rest) = name.split_at(name.find(['*', '?', '$'])?);
    all(rest == "*").filter(|_| kind.starts_with(head))
}

/// A filter with no other topics than `pattern`, and whether it has all of them. With
/// `is_for_reading`, `a/*` becomes `a/#`, which has `a` too: clients subscribe to that filter.
pub(super) fn narrower_filter(pattern: &str, is_for_reading: bool) -> (TranslatedTopic, bool) {
    let levels: Vec<&str> = pattern.split('/').collect();
    let (mut result, mut is_whole, mut is_exact) = (Vec::new(), true, true);
    for (at, &level) in levels.iter().enumerate() {
        let is_last = at + 1 == levels.len();
        let head = level
            .strip_suffix('*')
            .filter(|head| !head.contains(['*', '?']));
        match head {
            Some("") if is_last && (at == 0 || is_for_reading) => result.push("#"),
            Some("") if is_last => result.push("+/#"),
            Some("") => {
                is_whole = false;
                result.push("+");
            }
            Some(head) => {
                is_whole = false;
                result.push(head);
                result.extend(is_last.then_some("#"));
            }
            None => {
                is_exact &= !level.contains(['*', '?']);
                result.push(level);
            }
        }
    }
    let mut topic = TranslatedTopic::new(&result.join("/"), &[(CLIENT_ID, "%c")]);
    topic.is_exact &= is_exact;
    (topic, is_whole)
}

/// A filter with all topics of `pattern`.
pub(super) fn wider_filter(pattern: &str) -> TranslatedTopic {
    let translated = |filter: &str| TranslatedTopic::new(filter, &[(CLIENT_ID, "%c")]);
    let Some(first) = pattern.find(['*', '?']) else {
        return translated(pattern);
    };
    let (head, rest) = pattern.split_at(pattern[..first].rfind('/').map_or(0, |at| at + 1));
    let mut topic = match head {
        "" => translated("#"),
        _ => translated(&format!("{head}+/#")),
    };
    topic.is_exact &= rest == "*";
    topic
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_of_another_account_or_kind_has_no_names() {
        for (resource, expected) in [
            ("*", Some(("*", true))),
            ("arn:aws:iot:*", Some(("*", true))),
            ("arn:aws:iot:eu-?:1:*", Some(("*", true))),
            ("arn:aws:iot:*:*:topic/a:b", Some(("a:b", true))),
            ("arn:aws:iot:eu-1:1:*/a", Some(("*", false))),
            ("arn:aws:iot:eu-1:2:topic/a", None),
            ("arn:aws:iot:eu-1:1:topicfilter/*", None),
        ] {
            let names = names_in(resource, "topic/", "arn:aws:iot:eu-1:1:cert/x");
            assert_eq!(
                names
                    .as_ref()
                    .map(|(names, is_exact)| (&**names, *is_exact)),
                expected
            );
        }
    }

    #[test]
    fn a_pattern_lies_between_its_two_filters() {
        for (pattern, narrower, wider) in [
            ("*", Some("#"), "#"),
            ("a/${iot:ClientId}/*", Some("a/%c/+/#"), "a/%c/+/#"),
            ("a/*/b", Some("a/+/b"), "a/+/#"),
            ("a/b*", Some("a/b/#"), "a/+/#"),
            ("a?/b", None, "#"),
        ] {
            let (topic, _) = narrower_filter(pattern, false);
            assert_eq!(topic.is_exact.then_some(&*topic.filter), narrower);
            assert_eq!(wider_filter(pattern).filter, wider);
        }
    }
}
