//! Errors of object storage, in the words of the server.

use std::error::Error;

use crate::sink::SinkError;

/// The beginning of the library's message for an answer other than success. The status and the body
/// follow.
const REFUSED: &str = "Server returned non-2xx status code: ";
/// The beginning of its message for a redirect without a destination, which means another region.
const REDIRECTED: &str = "Received redirect";
/// Client errors (RFC 9110 §15.5) that can pass by themselves: a timeout, a request that came too
/// early, and a rate limit.
const PASSING: [u16; 3] = [408, 425, 429];
/// Codes of S3 for client errors that can pass by themselves: an upload that stalled or was cut
/// off, and one that met another operation on the same object.
const PASSING_CODES: [&str; 3] = ["RequestTimeout", "IncompleteBody", "OperationAborted"];

/// Converts an error of a request about `place`. An error that needs an operator is `Blocked`.
pub(super) fn failure(place: &str, error: &object_store::Error) -> SinkError {
    let mut cause: &(dyn Error + 'static) = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    match cause.downcast_ref() {
        Some(SinkError::Retry(message)) => return SinkError::Retry(format!("{place}: {message}")),
        Some(SinkError::Blocked(message)) => {
            return SinkError::Blocked(format!("{place}: {message}"));
        }
        None => {}
    }
    let text = cause.to_string();
    if text.starts_with(REDIRECTED) {
        return SinkError::Blocked(format!(
            "{place}: the server refers to another region: set s3_region to that of the bucket"
        ));
    }
    let Some(answer) = text.strip_prefix(REFUSED) else {
        return SinkError::Retry(format!("{place}: {text}"));
    };
    let (status, body) = answer.split_once(": ").unwrap_or((answer, ""));
    let code = element(body, "Code");
    let reason = [code, element(body, "Message")];
    let reason: String = reason
        .iter()
        .flatten()
        .map(|of| format!(": {of}"))
        .collect();
    let message = format!("{place}: the server answered {status}{reason}");
    let number = status.get(..3).and_then(|number| number.parse().ok());
    let is_passing = number.is_some_and(|number| PASSING.contains(&number))
        || code.is_some_and(|code| PASSING_CODES.contains(&code));
    match number {
        Some(300..500) if !is_passing => SinkError::Blocked(message),
        _ => SinkError::Retry(message),
    }
}

/// The kind of a request. Each needs a right of its own, which a refusal of S3 may not name.
#[derive(Debug, Clone, Copy)]
pub(super) enum ObjectOperation {
    List,
    Read,
    Write,
    Delete,
}

impl ObjectOperation {
    /// [`failure`], with the right that the operation needs if the server has denied access.
    pub(super) fn failure(self, place: &str, error: &object_store::Error) -> SinkError {
        let needs = match self {
            Self::List => "listing objects needs s3:ListBucket",
            // Without the right to list, S3 does not reveal that an object is missing.
            Self::Read => "reading needs s3:GetObject, and s3:ListBucket if the object is missing",
            Self::Write => "writing needs s3:PutObject",
            Self::Delete => "deleting needs s3:DeleteObject",
        };
        match failure(place, error) {
            // The answer to HEAD has no body, and so no code.
            SinkError::Blocked(text)
                if text.contains(": AccessDenied") || text.ends_with("403 Forbidden") =>
            {
                SinkError::Blocked(format!("{text} ({needs})"))
            }
            other => other,
        }
    }
}

/// Whether the server has refused an upload because it has no checksum, as buckets with Object Lock
/// do. Amazon, Backblaze and MinIO use different codes, but all name this header.
pub(super) fn asks_for_checksum(error: &SinkError) -> bool {
    matches!(error, SinkError::Blocked(text) if text.to_ascii_lowercase().contains("content-md5"))
}

/// Returns the text of an element of the server's XML.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, behind) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = behind.split_once(&format!("</{name}>"))?;
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(text: &str) -> SinkError {
        let error = object_store::Error::Generic {
            store: "S3",
            source: text.into(),
        };
        ObjectOperation::Read.failure("s3://fleet", &error)
    }

    #[test]
    fn denied_access_names_the_right_and_a_wrong_secret_does_not() {
        for (body, names_right) in [
            ("", true),
            ("<Code>AccessDenied</Code>", true),
            ("<Code>SignatureDoesNotMatch</Code>", false),
        ] {
            let error = failed(&format!("{REFUSED}403 Forbidden: {body}")).to_string();
            assert_eq!(error.contains("s3:GetObject"), names_right, "{error}");
        }
    }

    #[test]
    fn the_server_is_quoted_and_its_refusals_need_an_operator() {
        let missing = "Server returned non-2xx status code: 404 Not Found: <?xml version=\"1.0\"?><Error>\
                       <Code>NoSuchBucket</Code><Message>It does not exist</Message><Key>x</Key></Error>";
        let SinkError::Blocked(message) = failed(missing) else {
            panic!("a bucket does not come by itself")
        };
        assert_eq!(
            message,
            "s3://fleet: the server answered 404 Not Found: NoSuchBucket: It does not exist"
        );
        for (status, is_blocked) in [
            ("403 Forbidden: ", true),
            ("307 Temporary Redirect: ", true),
            ("400 Bad Request: <Code>InvalidRequest</Code>", true),
            ("400 Bad Request: <Code>RequestTimeout</Code>", false),
            ("429 Too Many Requests: ", false),
            (
                "507 Insufficient Storage: <Code>XMinioStorageFull</Code>",
                false,
            ),
        ] {
            let error = failed(&format!("{REFUSED}{status}"));
            assert_eq!(
                matches!(error, SinkError::Blocked(_)),
                is_blocked,
                "{error}"
            );
        }
        assert!(matches!(failed("connection reset"), SinkError::Retry(_)));
    }
}
