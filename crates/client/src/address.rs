//! Server URLs.

use std::collections::VecDeque;
use std::fmt;

use hyper::Uri;

/// The plain and the TLS scheme of a protocol, with their default ports.
type Schemes = [(&'static str, u16); 2];

const PULSAR: Schemes = [("pulsar", 6_650), ("pulsar+ssl", 6_651)];
const HTTP: Schemes = [("http", 80), ("https", 443)];

/// The scheme, host and port of a server. Displays as a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    scheme: &'static str,
    /// An IPv6 address has its brackets.
    host: String,
    port: u16,
    /// The other servers of a service URL.
    others: Vec<Address>,
}

impl Address {
    /// Parses `pulsar://HOST[:PORT]` or `pulsar+ssl://HOST[:PORT]`. More hosts can follow after commas.
    ///
    /// # Errors
    /// Returns the expected form.
    pub fn pulsar(url: &str) -> Result<Address, String> {
        let mut hosts = url.split(',');
        let first = Address::parse(hosts.next().unwrap_or_default(), PULSAR)?;
        let others =
            hosts.map(|host| Address::parse(&format!("{}://{host}", first.scheme), PULSAR));
        let others = others.collect::<Result<_, _>>()?;
        Ok(Address { others, ..first })
    }

    fn new(scheme: &'static str, host: String, port: u16) -> Address {
        Address {
            scheme,
            host,
            port,
            others: Vec::new(),
        }
    }

    /// Returns each server of a service URL.
    pub(crate) fn servers(mut self) -> VecDeque<Address> {
        let others = std::mem::take(&mut self.others);
        std::iter::once(self).chain(others).collect()
    }

    /// Parses `http://HOST[:PORT]` or `https://HOST[:PORT]`.
    ///
    /// # Errors
    /// Returns the expected form.
    pub fn http(url: &str) -> Result<Address, String> {
        Address::parse(url, HTTP)
    }

    fn parse(url: &str, schemes: Schemes) -> Result<Address, String> {
        let parse = || {
            let uri: Uri = url.parse().ok()?;
            let is_used = |(scheme, _): &(&str, u16)| uri.scheme_str() == Some(scheme);
            let (scheme, default_port) = schemes.into_iter().find(is_used)?;
            let host = uri.host().filter(|host| !host.is_empty())?;
            let port = match uri.authority()?.as_str().strip_prefix(host)? {
                "" => default_port,
                rest => rest.strip_prefix(':')?.parse().ok()?,
            };
            let host = host.to_owned();
            Some(Address::new(scheme, host, port))
        };
        let [(plain, _), (tls, _)] = schemes;
        parse().ok_or_else(|| format!("expected {plain}://HOST:PORT or {tls}://HOST:PORT"))
    }

    /// Returns the usual address of the admin API beside this Pulsar address, if it has the usual
    /// port. Pelton serves TLS on its plain admin port, and Apache Pulsar on another.
    #[must_use]
    pub fn usual_admin(&self, is_pelton: bool) -> Option<Address> {
        let (scheme, port) = match (self.is_tls(), is_pelton) {
            (false, _) => ("http", 8_080),
            (true, true) => ("https", 8_080),
            (true, false) => ("https", 8_443),
        };
        let host = self.host.clone();
        let is_usual = PULSAR.contains(&(self.scheme, self.port));
        is_usual.then(|| Address::new(scheme, host, port))
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.scheme == PULSAR[1].0 || self.scheme == HTTP[1].0
    }

    /// Returns the host without brackets, and the port.
    pub(crate) fn socket(&self) -> (&str, u16) {
        (self.host.trim_matches(['[', ']']), self.port)
    }

    /// Returns `HOST:PORT`.
    pub(crate) fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_get_their_default_port_and_bad_ones_are_refused() {
        for (url, full) in [
            ("pulsar://a", "pulsar://a:6650"),
            ("pulsar+ssl://[::1]/", "pulsar+ssl://[::1]:6651"),
            ("pulsar://a:7/", "pulsar://a:7"),
        ] {
            assert_eq!(Address::pulsar(url).unwrap().to_string(), full);
        }
        for url in [
            "",
            "a:1",
            "http://a",
            "pulsar://",
            "pulsar://a:70000",
            "pulsar://u@a",
            "pulsar://a,",
        ] {
            assert!(Address::pulsar(url).is_err(), "{url}");
        }
        let servers = Address::pulsar("pulsar+ssl://a,b:7").unwrap().servers();
        let servers = Vec::from_iter(servers.iter().map(Address::to_string));
        assert_eq!(servers, ["pulsar+ssl://a:6651", "pulsar+ssl://b:7"]);
    }

    #[test]
    fn the_admin_address_is_assumed_only_beside_a_usual_port() {
        let admin = |url, is_pelton| {
            let admin = Address::pulsar(url).unwrap().usual_admin(is_pelton);
            admin.map(|it| it.to_string()).unwrap_or_default()
        };
        assert_eq!(admin("pulsar://a", false), "http://a:8080");
        assert_eq!(admin("pulsar+ssl://a", true), "https://a:8080");
        assert_eq!(admin("pulsar+ssl://a", false), "https://a:8443");
        assert_eq!(admin("pulsar://a:16650", true), "");
    }
}
