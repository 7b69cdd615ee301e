//! Checks `Host` and `Origin`, so that a web page cannot use the admin port through a browser.
//!
//! A cross-site request has an `Origin` that differs from its `Host`. With DNS rebinding the two
//! agree, because the page's own name now resolves to this server, and a GET has no `Origin` at
//! all. Only a list of known host names stops that.

use std::net::IpAddr;

use hyper::Uri;
use hyper::header::{HOST, ORIGIN};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;

use super::response::{HttpError, Result};
use crate::state::Shared;

/// The hosts and origins that the admin interface accepts.
#[derive(Debug)]
pub(super) struct HostPolicy {
    /// The entries of `--allowed-hosts`.
    allowed: Vec<String>,
    /// The hosts that lookups and redirects return to clients.
    advertised: Vec<String>,
    /// True if a request needs no credentials. A page has none to send, so other servers check `Host`
    /// only with `--allowed-hosts`.
    admits_anyone: bool,
}

impl HostPolicy {
    pub(super) fn new(shared: &Shared) -> HostPolicy {
        let url = shared.urls.first().and_then(|url| url.parse::<Uri>().ok());
        let advertised = [url.as_ref().and_then(Uri::host), shared.advertised.admin()];
        HostPolicy {
            allowed: shared.security.options().allowed_hosts.clone(),
            advertised: advertised
                .into_iter()
                .flatten()
                .filter_map(host_name)
                .collect(),
            admits_anyone: shared.security.admits_anyone(),
        }
    }

    /// Fails with 403 for an unknown host or a foreign origin. Browsers always send `Host`, so a
    /// request without one, such as an HTTP/1.0 health probe, passes.
    pub(super) fn check(&self, head: &Parts, is_tls: bool) -> Result<()> {
        let header = |name| Some(String::from_utf8_lossy(head.headers.get(name)?.as_bytes()));
        let host = header(HOST);
        let (kind, value) = if let Some(host) = &host
            && !self.allows_host(host, is_tls)
        {
            ("host", host.clone())
        } else if let Some(origin) = header(ORIGIN)
            && !self.allows_origin(&origin, host.as_deref())
        {
            ("origin", origin)
        } else {
            return Ok(());
        };
        Err(HttpError::forbidden(format!(
            "{kind} {value:?} is not allowed; if it names this server or its proxy, add it to --allowed-hosts"
        )))
    }

    /// Ignores the port, which tunnels and port mappings change.
    fn allows_host(&self, host: &str, is_tls: bool) -> bool {
        // Over TLS the browser has already matched the name against the server's certificate.
        let enforced = !self.allowed.is_empty() || (self.admits_anyone && !is_tls);
        if !enforced || self.allowed.iter().any(|entry| entry == "*") {
            return true;
        }
        host_name(host).is_some_and(|name| {
            // Browsers resolve IP literals and localhost names without DNS.
            name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || name.rsplit('.').next() == Some("localhost")
                || self.advertised.contains(&name)
                || self
                    .allowed
                    .iter()
                    .filter_map(|entry| host_name(entry))
                    .any(|entry| entry == name)
        })
    }

    /// A listed origin passes even if a proxy rewrote `Host`. Here the port counts, because another
    /// port on the same host is another application.
    fn allows_origin(&self, origin: &str, host: Option<&str>) -> bool {
        origin.split_once("://").is_some_and(|(_, authority)| {
            let mut known = self.allowed.iter().map(String::as_str).chain(host);
            known.any(|known| known.eq_ignore_ascii_case(authority))
        })
    }
}

/// The host of `host[:port]`, in lower case and without a trailing dot.
fn host_name(authority: &str) -> Option<String> {
    let authority: Authority = authority.parse().ok()?;
    Some(authority.host().trim_end_matches('.').to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_and_authenticated_ports_check_the_host_only_with_a_list() {
        for (admits_anyone, is_tls) in [(false, false), (true, true)] {
            let mut policy = HostPolicy {
                allowed: Vec::new(),
                advertised: Vec::new(),
                admits_anyone,
            };
            assert!(policy.allows_host("other.test", is_tls));
            policy.allowed.push("proxy.test".into());
            assert!(!policy.allows_host("other.test", is_tls));
        }
    }
}
