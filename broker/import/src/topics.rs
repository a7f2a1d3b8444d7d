//! Topic filters of other products as those of our rules, with `%u` and `%c`.

use meridian_mqtt::topic::TopicFilter;

/// Keeps each rule below the size that the HTTP API takes.
const FILTER_BYTES_MAX: usize = 1024;

/// A filter of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TranslatedTopic {
    pub(crate) filter: String,
    /// Otherwise the filter matches more than its source, and is fit for a prohibition only.
    pub(crate) is_exact: bool,
}

impl TranslatedTopic {
    pub(crate) fn exact(filter: &str) -> Self {
        TranslatedTopic {
            filter: filter.to_owned(),
            is_exact: true,
        }
    }

    /// Translates `topic`. `placeholders` has those of the source, each with ours.
    pub(crate) fn new(topic: &str, placeholders: &[(&str, &str)]) -> Self {
        Self::by_level(topic, |level| with_placeholders(level, placeholders))
    }

    /// Translates each level with `translate`. The first one for which it fails becomes `#`.
    pub(crate) fn by_level(topic: &str, translate: impl Fn(&str) -> Option<String>) -> Self {
        let (mut levels, mut is_exact) = (Vec::new(), true);
        let mut rest = topic.split('/').peekable();
        while let Some(level) = rest.next() {
            let translated = match level {
                "+" => Some(level.to_owned()),
                "#" if rest.peek().is_none() => Some(level.to_owned()),
                _ if level.contains(['+', '#']) => None,
                _ => translate(level),
            };
            // A client could complete a first level such as `$%c` to `$SYS`.
            let is_open = |level: &String| level.starts_with('$') && has_placeholder(level);
            let translated = translated.filter(|level| !(levels.is_empty() && is_open(level)));
            is_exact = translated.is_some();
            levels.push(translated.unwrap_or_else(|| "#".to_owned()));
            if !is_exact {
                break;
            }
        }
        let filter = levels.join("/");
        match filter.parse::<TopicFilter>() {
            Ok(parsed) if filter.len() <= FILTER_BYTES_MAX => TranslatedTopic {
                filter: parsed.pattern().to_owned(),
                is_exact: is_exact && parsed.share().is_none(),
            },
            _ => TranslatedTopic {
                filter: "#".to_owned(),
                is_exact: false,
            },
        }
    }
}

/// Replaces the placeholders of the source. `None` if our rules would take other text for one.
fn with_placeholders(level: &str, placeholders: &[(&str, &str)]) -> Option<String> {
    let (mut result, mut rest) = (String::new(), level);
    while let Some(first) = rest.chars().next() {
        let known = placeholders.iter().find(|pair| rest.starts_with(pair.0));
        if let Some((theirs, ours)) = known {
            result.push_str(ours);
            rest = &rest[theirs.len()..];
        } else if begins_like_placeholder(rest) {
            return None;
        } else {
            result.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    Some(result)
}

/// `text`, unless our rules would take a part of it for a placeholder.
pub(crate) fn literal(text: &str) -> Option<String> {
    with_placeholders(text, &[])
}

fn begins_like_placeholder(text: &str) -> bool {
    match text.as_bytes() {
        [b'%', b'A'..=b'F', b'0'..=b'9' | b'A'..=b'F', ..] => false,
        [b'%', letter, ..] => letter.is_ascii_alphabetic(),
        [b'$', b'{', ..] => true,
        _ => false,
    }
}

pub(crate) fn has_placeholder(filter: &str) -> bool {
    filter.contains("%u") || filter.contains("%c")
}

/// A topic of `filter` that no client uses. Some products forbid a subscription to exactly `#`, and
/// allow narrower ones. A prohibition of this topic does that: it refuses each filter with it.
pub(crate) fn unused_topic_in(filter: &str) -> String {
    filter.replace('+', "_").replace('#', "_/_/_/_/_/_/_/_")
}

/// The filter of the topics that both match. A placeholder is equal only to itself.
pub(crate) fn intersection(first: &str, second: &str) -> Option<String> {
    let (mut first, mut second) = (first.split('/'), second.split('/'));
    let mut levels = Vec::new();
    let rest: Vec<&str> = loop {
        match (first.next(), second.next()) {
            (None, None) => break Vec::new(),
            (Some("#"), level) => break level.into_iter().chain(second).collect(),
            (level, Some("#")) => break level.into_iter().chain(first).collect(),
            (Some("+"), Some(level)) | (Some(level), Some("+")) => levels.push(level),
            (Some(level), Some(other)) if level == other => levels.push(level),
            _ => return None,
        }
    };
    Some([levels, rest].concat().join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_cannot_be_expressed_becomes_a_wider_one() {
        for (topic, filter, is_exact) in [
            ("a/+/${username}-1/#", "a/+/%u-1/#", true),
            ("a/%2F/100%", "a/%2F/100%", true),
            ("a/%u/b", "a/#", false),
            ("a/${zone}/b", "a/#", false),
            ("a/#/b", "a/#", false),
            ("$${username}/a", "#", false),
            ("$share/g/a", "a", false),
            ("", "#", false),
        ] {
            let translated = TranslatedTopic::new(topic, &[("${username}", "%u")]);
            assert_eq!(
                (&*translated.filter, translated.is_exact),
                (filter, is_exact)
            );
        }
    }

    #[test]
    fn an_intersection_has_the_topics_of_both_filters() {
        for (first, second, both) in [
            ("a/+/c", "a/b/#", Some("a/b/c")),
            ("#", "a/%c/#", Some("a/%c/#")),
            ("a/#", "a", Some("a")),
            ("a/+", "a", None),
            ("a/%c", "a/b", None),
        ] {
            assert_eq!(intersection(first, second).as_deref(), both);
            assert_eq!(intersection(second, first).as_deref(), both);
        }
    }
}
