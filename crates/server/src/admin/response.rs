//! Responses and errors, with the status codes that Pulsar's tools expect.

use http_body_util::{Channel, Either, Full};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{
    ALLOW, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE,
};
use pelton_shard::broker::RequestError;
use pelton_shard::broker::flow::ControlQuota;
use pelton_shard::{CallError, MoveError, NoReply};
use pelton_wire::ServerError;
use serde::Serialize;

use crate::auth::AuthError;
use crate::catalog::Outcome;
use crate::error::Refusal;

/// The body is complete, or [streamed](super::stream).
pub(super) type Response = hyper::Response<Either<Full<Bytes>, Channel<Bytes>>>;

pub(super) type Result<T = Response> = std::result::Result<T, HttpError>;

pub(super) fn no_content() -> Response {
    let mut response = Response::new(Either::Left(Full::default()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Returns 200 without a body, which is how Pulsar shows that something is not set.
pub(super) fn empty() -> Response {
    Response::new(Either::Left(Full::default()))
}

pub(super) fn text(content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Either::Left(Full::new(body.into())));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(super) fn json(value: impl Serialize) -> Response {
    text(
        "application/json",
        serde_json::to_vec(&value).expect("map keys are strings"),
    )
}

/// Responds to a change of `subject` in the catalog.
pub(super) fn outcome(outcome: Outcome, subject: &str) -> Result {
    match outcome {
        Outcome::Done => Ok(no_content()),
        Outcome::Exists => Err(HttpError::conflict(format!("{subject} exists"))),
        Outcome::Full(reason) => Err(HttpError::conflict(reason)),
        Outcome::InUse(user) => Err(HttpError::conflict(format!(
            "{subject} is not empty; delete {user:?} and any others first, or add force=true"
        ))),
    }
}

/// A failed request, sent as `{"reason": ...}`.
#[derive(Debug)]
pub(super) struct HttpError {
    status: StatusCode,
    reason: String,
    header: Option<(HeaderName, HeaderValue)>,
    /// The logical shard whose owner a redirect leads to.
    shard: Option<u32>,
}

impl HttpError {
    pub(super) fn unauthorized(error: AuthError, challenge: &'static str) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, error.to_string())
            .with_header(WWW_AUTHENTICATE, HeaderValue::from_static(challenge))
    }

    pub(super) fn too_many_logins() -> Self {
        let reason = "too many failed logins from this address; try again in a second";
        Self::new(StatusCode::TOO_MANY_REQUESTS, reason).with_header(RETRY_AFTER, 1.into())
    }

    pub(super) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    pub(super) fn forbidden(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, reason)
    }

    pub(super) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, reason)
    }

    /// `allow` lists the methods of the route.
    pub(super) fn not_allowed(reason: impl Into<String>, allow: &str) -> Self {
        let allow = HeaderValue::from_str(allow).expect("method names are ASCII");
        Self::new(StatusCode::METHOD_NOT_ALLOWED, reason).with_header(ALLOW, allow)
    }

    pub(super) fn conflict(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, reason)
    }

    /// An invalid argument or a resource in use. Pulsar reports both as 412.
    pub(super) fn invalid(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::PRECONDITION_FAILED, reason)
    }

    pub(super) fn internal(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, reason)
    }

    pub(super) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    /// Clients repeat the request at `url`, with its method and body.
    pub(super) fn redirect(shard: u32, url: &str) -> Self {
        let error = match HeaderValue::from_str(url) {
            Ok(location) => Self::new(
                StatusCode::TEMPORARY_REDIRECT,
                format!("another node serves this: {url}"),
            )
            .with_header(LOCATION, location),
            Err(_) => Self::internal(format!("the owner's address {url:?} is not valid")),
        };
        HttpError {
            shard: Some(shard),
            ..error
        }
    }

    pub(super) fn redirected_shard(&self) -> Option<u32> {
        self.shard
    }

    pub(super) fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }

    pub(super) fn is_internal(&self) -> bool {
        self.status == StatusCode::INTERNAL_SERVER_ERROR
    }

    pub(super) fn is_unavailable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Returns the status and the reason, for another node.
    pub(super) fn into_parts(self) -> (u16, String) {
        (self.status.as_u16(), self.reason)
    }

    pub(super) fn from_parts((status, reason): (u16, String)) -> Self {
        Self::new(
            status
                .try_into()
                .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            reason,
        )
    }

    pub(super) fn into_reason(self) -> String {
        self.reason
    }

    pub(super) fn into_response(self) -> Response {
        let mut response = json(serde_json::json!({ "reason": self.reason }));
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.header);
        response
    }

    fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self {
            status,
            reason: reason.into(),
            header: None,
            shard: None,
        }
    }

    fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.header = Some((name, value));
        self
    }
}

impl From<ControlQuota> for HttpError {
    fn from(quota: ControlQuota) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, quota.to_string())
            .with_header(RETRY_AFTER, (quota.retry_after.as_secs() + 1).into())
    }
}

impl From<RequestError> for HttpError {
    fn from(error: RequestError) -> Self {
        let reason = error.to_string();
        match error {
            RequestError::NotFound { .. } => Self::not_found(reason),
            RequestError::Gap { .. } => {
                Self::invalid(reason + "; seek to earliest for those that are left")
            }
            RequestError::SubscriptionLimit { .. }
            | RequestError::KeyCollision { .. }
            | RequestError::OverridesFull { .. } => Self::conflict(reason),
            RequestError::Metadata { .. }
            | RequestError::Poisoned { .. }
            | RequestError::ReadFailed { .. }
            | RequestError::ShuttingDown => Self::internal(reason),
            _ => Self::invalid(reason),
        }
    }
}

impl From<MoveError> for HttpError {
    fn from(error: MoveError) -> Self {
        match error {
            MoveError::NotFound { .. } => Self::not_found(error.to_string()),
            _ => Self::invalid(error.to_string()),
        }
    }
}

impl From<Refusal> for HttpError {
    fn from(Refusal { code, text }: Refusal) -> Self {
        match code {
            ServerError::IncompatibleSchema => Self::conflict(text),
            ServerError::ServiceNotReady => Self::unavailable(text),
            ServerError::TopicNotFound | ServerError::SubscriptionNotFound => Self::not_found(text),
            ServerError::Authorization => Self::forbidden(text),
            ServerError::Metadata | ServerError::Persistence => Self::internal(text),
            _ => Self::invalid(text),
        }
    }
}

impl From<CallError> for HttpError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(error) => error.into(),
            CallError::NoReply => NoReply.into(),
            CallError::Unexpected(reply) => {
                Self::internal(format!("unexpected reply from a shard: {reply:?}"))
            }
        }
    }
}

impl From<NoReply> for HttpError {
    fn from(error: NoReply) -> Self {
        Self::internal(error.to_string())
    }
}
