//! Parses TOML, and words the errors of the parser for operators.

use crate::mistake::Mistake;

/// Reads TOML.
///
/// # Errors
/// Names the line, and does not quote it: it may hold a secret.
pub fn parse_table(text: &str) -> Result<toml::Table, Mistake> {
    toml::from_str(text).map_err(|error| toml_mistake(text, &error))
}

/// Describes an error of the TOML parser: the line, and the known key that was probably meant. Does
/// not quote the line, which may hold a secret.
#[must_use]
pub fn toml_mistake(text: &str, error: &toml::de::Error) -> Mistake {
    let start = error.span().map_or(0, |span| span.start.min(text.len()));
    let line = 1 + text.as_bytes()[..start]
        .iter()
        .filter(|byte| **byte == b'\n')
        .count();
    let message = error.message().replace('\n', ", ");
    let problem = unknown_key(&message)
        .or_else(|| duplicate_key(text.get(error.span()?)?, &message))
        .or_else(|| wrong_type(text.lines().nth(line - 1)?, &message))
        .unwrap_or(message);
    Mistake::new(format!("line {line}"), problem)
}

/// Adds the key, which is the text that the parser points at, to the message `duplicate key`.
fn duplicate_key(key: &str, message: &str) -> Option<String> {
    (message == "duplicate key").then(|| {
        format!("duplicate key `{key}`: a key or a section may be written only once; merge the two")
    })
}

/// Rewrites a message such as `invalid type: string "hunter2", expected a sequence`: with the key
/// of the line, and without the value.
fn wrong_type(line: &str, message: &str) -> Option<String> {
    let (found, expected) = message
        .strip_prefix("invalid type: ")?
        .rsplit_once(", expected ")?;
    let found = found.split(['"', '`']).next()?.trim_end();
    let key = line.split_once('=').map_or("", |(key, _)| key.trim());
    let is_key = !key.is_empty()
        && key
            .chars()
            .all(|c| c.is_alphanumeric() || "_-.".contains(c));
    let place = if is_key {
        format!("{key}: ")
    } else {
        String::new()
    };
    Some(format!("{place}expected {expected}, found {found}"))
}

/// Rewrites a message such as "unknown field `user`, expected one of `users`, `clients`".
fn unknown_key(message: &str) -> Option<String> {
    let mut names = message
        .strip_prefix("unknown field `")?
        .split('`')
        .step_by(2);
    let unknown = names.next()?;
    let known: Vec<&str> = names.collect();
    let distance = |known: &str| strsim::damerau_levenshtein(unknown, known);
    let near = known.iter().min_by_key(|known| distance(known))?;
    Some(if distance(near) <= 2 {
        format!("unknown key \"{unknown}\"; did you mean \"{near}\"?")
    } else {
        format!(
            "unknown key \"{unknown}\"; the keys are {}",
            known.join(", ")
        )
    })
}
