//! Errors as RFC 9457 problem documents.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

/// An answer that describes an error and its place.
#[derive(Debug)]
pub struct HttpProblem {
    status: StatusCode,
    title: &'static str,
    detail: String,
    /// A JSON pointer into the body (RFC 6901), or the name of a parameter.
    field: Option<String>,
    /// When the same request may succeed.
    retry_after: Option<Duration>,
}

/// A problem document (RFC 9457).
#[derive(Debug, Serialize, ToSchema)]
pub struct ProblemDocument {
    r#type: &'static str,
    title: &'static str,
    status: u16,
    detail: String,
    /// JSON pointer into the body, or name of a parameter or header.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    field: Option<String>,
}

impl HttpProblem {
    fn new(status: StatusCode, title: &'static str, detail: impl Into<String>) -> Self {
        HttpProblem {
            status,
            title,
            detail: detail.into(),
            field: None,
            retry_after: None,
        }
    }

    /// Sets the field with the error.
    pub fn at(mut self, field: impl Into<String>) -> Self {
        self.field = Some(field.into());
        self
    }

    /// The status, the description, and when the same request may succeed.
    pub(crate) fn parts(&self) -> (StatusCode, &str, Option<Duration>) {
        (self.status, &self.detail, self.retry_after)
    }

    /// Tells the client to send the request again after `wait`.
    pub fn retry_after(mut self, wait: Duration) -> Self {
        self.retry_after = Some(wait);
        self
    }

    /// 404.
    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", detail)
    }
    /// The request cannot be parsed.
    pub fn malformed(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Malformed", detail).at(field)
    }
    /// The request can be parsed, but has an invalid value.
    pub fn invalid(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", detail).at(field)
    }
    /// 413, with the part of the request that exceeds its limit.
    pub fn too_large(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "Too large", detail).at(field)
    }
    pub(crate) fn too_slow(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "Too slow", detail)
    }
    /// 401: the request has no valid credentials.
    pub fn unauthorised() -> Self {
        let detail = "the API requires a user with a role, or a token (auth.api_token): send `Authorization: Bearer \
                      TOKEN` or Basic credentials, or set MERIDIAN_API_TOKEN or MERIDIAN_API_USER for `meridian`";
        Self::new(StatusCode::UNAUTHORIZED, "Unauthorized", detail)
    }
    /// The credentials of a client are missing or wrong.
    pub fn not_authenticated(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "Unauthorized", detail)
    }
    pub(crate) fn unsupported(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported", detail).at(field)
    }
    /// 429: the client must wait.
    pub fn too_many(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "Too many requests", detail)
    }
    /// 403: the credentials are valid, but lack the right.
    pub fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Forbidden", detail)
    }
    /// The request conflicts with the current state.
    pub fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "Conflict", detail)
    }
    /// The object has changed since the client has read it.
    pub fn precondition_failed(detail: impl Into<String>) -> Self {
        Self::new(
            StatusCode::PRECONDITION_FAILED,
            "Precondition failed",
            detail,
        )
    }
    /// 405.
    pub fn method_not_allowed() -> Self {
        let detail =
            "this path does not support the method; the Allow header lists the supported ones";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "Method not allowed", detail)
    }
    /// 503: the same request may succeed later.
    pub fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "Unavailable", detail)
    }

    /// The status of the answer.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The problem document.
    pub fn to_json(&self) -> Value {
        json!(ProblemDocument {
            r#type: "about:blank",
            title: self.title,
            status: self.status.as_u16(),
            detail: self.detail.clone(),
            field: self.field.clone()
        })
    }
}

impl<E: OperationError> From<E> for HttpProblem {
    fn from(error: E) -> Self {
        let detail = error.to_string();
        let problem = match error.kind() {
            OperationErrorKind::Malformed => Self::malformed("", detail),
            OperationErrorKind::Invalid => Self::invalid("", detail),
            OperationErrorKind::TooLarge => Self::too_large("", detail),
            OperationErrorKind::NotFound => Self::not_found(detail),
            OperationErrorKind::Forbidden => Self::forbidden(detail),
            OperationErrorKind::Conflict => Self::conflict(detail),
            OperationErrorKind::Unavailable => Self::unavailable(detail),
        };
        let field = error.field().map(str::to_owned);
        HttpProblem { field, ..problem }
    }
}

impl IntoResponse for HttpProblem {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.to_json())).into_response();
        let kind = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        if let Some(wait) = self.retry_after {
            // Whole seconds (RFC 9110 §10.2.3); earlier would be in vain.
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            let headers = response.headers_mut();
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds.max(1)));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            for way in ["Bearer", "Basic realm=\"Meridian\", charset=\"UTF-8\""] {
                response
                    .headers_mut()
                    .append(header::WWW_AUTHENTICATE, HeaderValue::from_static(way));
            }
        }
        response
    }
}
