//! The body of a request to a service for SMS or chat, with placeholders.

use serde_json::Value;

const PLACEHOLDERS: [&str; 3] = ["to", "subject", "text"];

/// The kind of a body, which decides how values are escaped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFormat {
    Json,
    Form,
}

/// A checked body. It may contain a secret.
pub struct BodyTemplate {
    format: BodyFormat,
    /// Each placeholder as its place in [`PLACEHOLDERS`], with the text before it.
    parts: Vec<(String, usize)>,
    end: String,
}

/// The mistake in a body. No text quotes the body, which may contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum BodyTemplateError {
    #[error("has an unknown placeholder: write {{{{to}}}}, {{{{subject}}}} or {{{{text}}}}")]
    UnknownPlaceholder,
    #[error("has no message: add {{{{text}}}} or {{{{subject}}}}")]
    NoMessage,
    #[error(
        "is no JSON: put each placeholder inside a string, as in {{\"text\": \"{{{{text}}}}\"}}, \
         or set format = \"form\""
    )]
    NoJson,
}

impl BodyTemplate {
    /// Reads a body with `{{to}}`, `{{subject}}` and `{{text}}`.
    pub fn new(format: BodyFormat, body: &str) -> Result<Self, BodyTemplateError> {
        let (mut parts, mut rest) = (Vec::new(), body);
        while let Some((before, after)) = rest.split_once("{{") {
            let (name, after) = after.split_once("}}").unwrap_or_default();
            let place = PLACEHOLDERS.iter().position(|known| *known == name);
            let unknown = BodyTemplateError::UnknownPlaceholder;
            parts.push((before.to_owned(), place.ok_or(unknown)?));
            rest = after;
        }
        let template = BodyTemplate {
            format,
            parts,
            end: rest.to_owned(),
        };
        if !template.has("subject") && !template.has("text") {
            return Err(BodyTemplateError::NoMessage);
        }
        let sample = template.fill("x", "x", "x");
        if format == BodyFormat::Json && serde_json::from_str::<Value>(&sample).is_err() {
            return Err(BodyTemplateError::NoJson);
        }
        Ok(template)
    }

    pub(super) fn has(&self, placeholder: &str) -> bool {
        let mut places = self.parts.iter();
        places.any(|(_, place)| PLACEHOLDERS[*place] == placeholder)
    }

    pub(super) fn content_type(&self) -> &'static str {
        match self.format {
            BodyFormat::Json => "application/json",
            BodyFormat::Form => "application/x-www-form-urlencoded",
        }
    }

    pub(super) fn fill(&self, to: &str, subject: &str, text: &str) -> String {
        let values = [to, subject, text].map(|value| match self.format {
            BodyFormat::Json => {
                let quoted = Value::from(value).to_string();
                quoted[1..quoted.len() - 1].to_owned()
            }
            BodyFormat::Form => form_urlencoded::byte_serialize(value.as_bytes()).collect(),
        });
        let parts = self.parts.iter();
        let parts = parts.flat_map(|(before, place)| [before.as_str(), &values[*place]]);
        parts.chain([self.end.as_str()]).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const AWKWARD: &str = "\"a\\\"&b=c\n{{to}} ä";

    #[test]
    fn values_cannot_leave_their_place() {
        let body = r#"{"to":"{{to}}","message":{"text":"{{text}}"}}"#;
        let template = BodyTemplate::new(BodyFormat::Json, body).unwrap();
        let filled: Value = serde_json::from_str(&template.fill("+1", "", AWKWARD)).unwrap();
        assert_eq!(
            filled,
            json!({ "to": "+1", "message": { "text": AWKWARD } })
        );

        let template = BodyTemplate::new(BodyFormat::Form, "To={{to}}&Body={{subject}}").unwrap();
        let filled = template.fill("+1", AWKWARD, "");
        let pairs: Vec<_> = form_urlencoded::parse(filled.as_bytes()).collect();
        assert_eq!(json!(pairs), json!([["To", "+1"], ["Body", AWKWARD]]));
    }

    #[test]
    fn a_wrong_body_is_refused_with_its_reason() {
        for (body, reason) in [
            (r#"{"text":"{{body}}"}"#, "unknown placeholder"),
            (r#"{"text":"{{text"}"#, "unknown placeholder"),
            (r#"{"to":"{{to}}"}"#, "no message: add {{text}} or"),
            (r#"{"text":{{text}}}"#, "no JSON"),
        ] {
            let error = BodyTemplate::new(BodyFormat::Json, body).err().unwrap();
            assert!(error.to_string().contains(reason), "{body}: {error}");
        }
    }
}
