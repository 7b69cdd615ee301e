//! Checks the `Host` and `Origin` headers of admin requests.

use std::net::TcpListener;

use hyper::header::{HOST, ORIGIN};
use hyper::http::request::Parts;

use super::answer::Failure;
use crate::serve::Shared;

#[derive(Debug)]
pub(super) struct HostPolicy;

impl HostPolicy {
    pub(super) fn new(_listener: &TcpListener, _shared: &Shared) -> HostPolicy {
        HostPolicy
    }

    pub(super) fn check(&self, head: &Parts, _is_tls: bool) -> Result<(), Failure> {
        match is_of_another_page(head) {
            true => Err(Failure::forbidden(
                "a page of another origin may ask nothing here",
            )),
            false => Ok(()),
        }
    }
}

/// A page somewhere else, shown in the browser of somebody who can reach this: it does not decide
/// what is skipped or deleted here.
fn is_of_another_page(head: &Parts) -> bool {
    let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    match (text(ORIGIN), text(HOST)) {
        (None, _) => false,
        (Some(origin), host) => {
            host.is_none() || origin.split_once("://").map(|(_, host)| host) != host
        }
    }
}
