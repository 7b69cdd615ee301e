//! What a request is answered with: JSON, and a reason where it failed. Source: wire spec 10.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use pelton_shard::NoReply;
use pelton_shard::broker::RequestError;
use pelton_shard::broker::flow::ControlQuota;
use pelton_wire::ServerError;
use serde::Serialize;

use crate::error::Refusal;

/// Status, content type and body.
#[derive(Debug)]
pub(super) struct Answer {
    status: StatusCode,
    content_type: &'static str,
    body: Bytes,
    /// The `Allow` header of a 405.
    allow: &'static str,
}

/// Why a request failed.
#[derive(Debug)]
pub(super) struct Failure {
    status: StatusCode,
    reason: String,
    allow: &'static str,
}

pub(super) type Answered = Result<Answer, Failure>;

impl Answer {
    /// It is done, and there is nothing to say.
    pub(super) fn done() -> Answer {
        Answer {
            status: StatusCode::NO_CONTENT,
            content_type: "",
            body: Bytes::new(),
            allow: "",
        }
    }

    pub(super) fn json(value: &impl Serialize) -> Answer {
        Answer::json_with(StatusCode::OK, value)
    }

    /// Something that is there already in its final form.
    pub(super) fn text(content_type: &'static str, body: impl Into<Bytes>) -> Answer {
        Answer {
            status: StatusCode::OK,
            content_type,
            body: body.into(),
            allow: "",
        }
    }

    fn json_with(status: StatusCode, value: &impl Serialize) -> Answer {
        let body = serde_json::to_vec(value).expect("keys are strings");
        Answer {
            status,
            content_type: "application/json",
            body: body.into(),
            allow: "",
        }
    }
}

impl Failure {
    /// No such topic, subscription or path.
    pub(super) fn not_found(reason: impl Into<String>) -> Failure {
        Failure::new(StatusCode::NOT_FOUND, reason)
    }

    /// Nobody knows who asks.
    pub(super) fn unauthorized(reason: &str) -> Failure {
        Failure::new(StatusCode::UNAUTHORIZED, reason)
    }

    /// Who asks may not.
    pub(super) fn forbidden(reason: impl Into<String>) -> Failure {
        Failure::new(StatusCode::FORBIDDEN, reason)
    }

    /// It exists.
    pub(super) fn exists(reason: impl Into<String>) -> Failure {
        Failure::new(StatusCode::CONFLICT, reason)
    }

    /// An argument that cannot be gone by, or something in use.
    pub(super) fn bad(reason: impl Into<String>) -> Failure {
        Failure::new(StatusCode::PRECONDITION_FAILED, reason)
    }

    /// What this server does not do, or not with this method.
    pub(super) fn not_allowed(reason: impl Into<String>) -> Failure {
        Failure::new(StatusCode::METHOD_NOT_ALLOWED, reason)
    }

    /// The route exists, but only for the methods in `allow`.
    pub(super) fn wrong_method(method: &str, allow: &'static str) -> Failure {
        Failure {
            allow,
            ..Failure::not_allowed(format!("method {method} is not allowed here; use {allow}"))
        }
    }

    pub(super) fn is_unavailable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// The server cannot do it now.
    pub(super) fn unavailable(reason: impl Into<String>) -> Failure {
        Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    /// Who asks has asked too much.
    pub(super) fn too_many(quota: ControlQuota) -> Failure {
        Failure::new(StatusCode::TOO_MANY_REQUESTS, quota.to_string())
    }

    /// The engine cannot.
    pub(super) fn broken(reason: impl Into<String>) -> Failure {
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, reason)
    }

    fn new(status: StatusCode, reason: impl Into<String>) -> Failure {
        let reason = reason.into();
        Failure {
            status,
            reason,
            allow: "",
        }
    }
}

impl From<Failure> for Answer {
    fn from(failure: Failure) -> Answer {
        let reason = serde_json::json!({ "reason": failure.reason });
        Answer {
            allow: failure.allow,
            ..Answer::json_with(failure.status, &reason)
        }
    }
}

impl From<Answer> for Response<Full<Bytes>> {
    fn from(answer: Answer) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(answer.body));
        *response.status_mut() = answer.status;
        if !answer.content_type.is_empty() {
            let value = HeaderValue::from_static(answer.content_type);
            response.headers_mut().insert(CONTENT_TYPE, value);
        }
        if answer.status == StatusCode::METHOD_NOT_ALLOWED {
            response
                .headers_mut()
                .insert(ALLOW, HeaderValue::from_static(answer.allow));
        }
        response
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Failure {
        let reason = error.to_string();
        match error {
            RequestError::NotFound { .. } => Failure::not_found(reason),
            RequestError::Metadata { .. }
            | RequestError::Poisoned { .. }
            | RequestError::ReadFailed { .. }
            | RequestError::ShuttingDown => Failure::broken(reason),
            _ => Failure::bad(reason),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        match refusal.code {
            ServerError::IncompatibleSchema => Failure::exists(refusal.text),
            ServerError::ServiceNotReady => Failure::unavailable(refusal.text),
            ServerError::TopicNotFound | ServerError::SubscriptionNotFound => {
                Failure::not_found(refusal.text)
            }
            ServerError::Authorization => Failure::forbidden(refusal.text),
            ServerError::Metadata | ServerError::Persistence => Failure::broken(refusal.text),
            _ => Failure::bad(refusal.text),
        }
    }
}

impl From<NoReply> for Failure {
    fn from(none: NoReply) -> Failure {
        Failure::broken(none.to_string())
    }
}
