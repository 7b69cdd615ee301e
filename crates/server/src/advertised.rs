//! The URLs that clients are told to use.
//!
//! A server cannot see whether its ports are mapped to others. So unless it is given an address for
//! every shard, a lookup tells the client to connect to its service URL again, and to name the shard
//! in CONNECT, as it would for a Pulsar proxy. The socket is then handed to that shard.

use std::collections::BTreeMap;

use pelton_shard::cluster::{Cluster, Endpoints};

const PLAIN: &str = "pulsar";
const TLS: &str = "pulsar+ssl";

/// The addresses under which clients reach the server. Each list has one entry for each shard, one
/// for all, or none.
#[derive(Clone, Debug, Default)]
pub struct AdvertisedOptions {
    /// The ports that lookups return in place of the listen ports.
    pub ports: Vec<u16>,
    /// The same for TLS, which a load balancer may terminate.
    pub tls_ports: Vec<u16>,
    /// The URLs for clients that ask for a listener by name.
    pub listeners: Vec<ListenerUrl>,
    /// In a cluster, the `HOST:PORT` under which other nodes and redirected clients reach the admin API.
    pub admin: Option<String>,
    /// In a cluster, whether clients stay at the address that they were given.
    pub one_port: bool,
}

/// One URL of a named listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerUrl {
    name: String,
    is_tls: bool,
    url: String,
}

impl ListenerUrl {
    /// Checks a listener's name and URL.
    ///
    /// # Errors
    /// Says what is expected.
    pub fn new(name: &str, url: &str) -> Result<ListenerUrl, String> {
        if !is_name(name) {
            return Err("expected a listener name of letters, digits, '.', '-' and '_'".into());
        }
        let parse = || {
            let (scheme, address) = url.split_once("://")?;
            let (host, port) = address.rsplit_once(':')?;
            let host = url_host(host).ok()?;
            let port = port.parse::<u16>().ok().filter(|&port| port > 0)?;
            [PLAIN, TLS].contains(&scheme).then(|| ListenerUrl {
                name: name.to_owned(),
                is_tls: scheme == TLS,
                url: format!("{scheme}://{host}:{port}"),
            })
        };
        parse().ok_or_else(|| "expected pulsar://HOST:PORT or pulsar+ssl://HOST:PORT".into())
    }

    /// Parses `NAME:URL`, the form of Pulsar's `advertisedListeners`.
    ///
    /// # Errors
    /// Says what is expected.
    pub fn parse(text: &str) -> Result<ListenerUrl, String> {
        match text.trim().split_once(':') {
            Some((name, url)) if !url.starts_with("//") => ListenerUrl::new(name, url),
            _ => Err("expected NAME:URL, e.g. external:pulsar://example.com:16650".into()),
        }
    }
}

impl serde::Serialize for ListenerUrl {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{}:{}", self.name, self.url))
    }
}

/// A list of advertised addresses does not fit the number of shards.
#[derive(Debug, thiserror::Error)]
#[error(
    "there are {count} {what}, but the number of shards is {shards}; give one, or one for each shard"
)]
pub struct AddressCountError {
    what: String,
    count: usize,
    shards: usize,
}

/// URLs by shard. A list with one entry serves all shards, and an empty one none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Urls {
    pub(crate) plain: Vec<String>,
    pub(crate) tls: Vec<String>,
}

/// Where a client finds a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Location<'a> {
    pub(crate) url: Option<&'a str>,
    pub(crate) tls_url: Option<&'a str>,
    /// Whether the URLs only name the shard, and the client connects to its service URL.
    pub(crate) is_proxied: bool,
}

impl Urls {
    fn location(&self, shard: u32) -> Location<'_> {
        let [url, tls_url] = [&self.plain, &self.tls]
            .map(|urls| urls.get(shard as usize).or(urls.first()))
            .map(|url| url.map(String::as_str));
        Location {
            url,
            tls_url,
            is_proxied: false,
        }
    }

    fn has_all(&self, shards: usize) -> bool {
        let is_complete = |urls: &[String]| urls.is_empty() || urls.len() == shards;
        is_complete(&self.plain) && is_complete(&self.tls)
    }

    fn check_counts(&self, shards: usize, what: impl Fn(&str) -> String) -> CountResult<()> {
        for (count, kind) in [(self.plain.len(), ""), (self.tls.len(), "TLS ")] {
            if count > 1 && count != shards {
                return Err(AddressCountError {
                    what: what(kind),
                    count,
                    shards,
                });
            }
        }
        Ok(())
    }
}

type CountResult<T> = Result<T, AddressCountError>;

/// A set of URLs that a client can ask for.
#[derive(Debug)]
pub(crate) struct Listener {
    urls: Urls,
    /// Whether clients are known to reach each shard under these URLs.
    is_direct: bool,
}

impl Listener {
    /// Returns the response to an HTTP lookup, which cannot ask a client to use its service URL.
    pub(crate) fn location(&self, shard: u32) -> Location<'_> {
        self.urls.location(shard)
    }
}

/// The default listener and the named ones.
#[derive(Debug)]
pub(crate) struct Advertised {
    /// The URLs by which CONNECT names a shard. Both lists are complete.
    names: Urls,
    default: Listener,
    named: BTreeMap<String, Listener>,
    /// Whether the default listener's location of a shard suits every client.
    is_universal: bool,
    is_one_port: bool,
    admin: Option<String>,
}

impl Advertised {
    /// `bound` has the URLs of the ports on which the shards listen.
    pub(crate) fn new(bound: &Urls, options: &AdvertisedOptions) -> CountResult<Advertised> {
        let shards = bound.plain.len();
        let with_ports = |scheme, urls: &[String], ports: &[u16]| {
            let url = urls.first().or(bound.plain.first());
            match url.and_then(|url| url.split_once("://")?.1.rsplit_once(':')) {
                Some((host, _)) if !ports.is_empty() => {
                    let url = |port| format!("{scheme}://{host}:{port}");
                    ports.iter().map(url).collect()
                }
                _ => urls.to_vec(),
            }
        };
        let urls = Urls {
            plain: with_ports(PLAIN, &bound.plain, &options.ports),
            tls: with_ports(TLS, &bound.tls, &options.tls_ports),
        };
        urls.check_counts(shards, |kind| format!("advertised {kind}ports"))?;
        let is_direct = options.ports.len() == shards && options.tls_ports.len() == urls.tls.len();
        let default = Listener {
            is_direct: is_direct && urls.has_all(shards),
            urls,
        };

        let mut lists = BTreeMap::<_, Urls>::new();
        for ListenerUrl { name, is_tls, url } in options.listeners.iter().cloned() {
            let urls = lists.entry(name).or_default();
            match is_tls {
                true => urls.tls.push(url),
                false => urls.plain.push(url),
            }
        }
        let mut named = BTreeMap::new();
        for (name, urls) in lists {
            urls.check_counts(shards, |kind| format!("{kind}URLs for listener {name}"))?;
            let is_direct = urls.has_all(shards);
            named.insert(name, Listener { urls, is_direct });
        }

        let mut names = bound.clone();
        if names.tls.is_empty() {
            names.tls = bound.plain.iter().map(|url| as_tls(url)).collect();
        }
        let is_unmapped = options.ports.is_empty() && options.tls_ports.is_empty();
        Ok(Advertised {
            is_universal: named.is_empty() && (default.is_direct || is_unmapped),
            is_one_port: options.one_port,
            admin: options.admin.clone(),
            names,
            default,
            named,
        })
    }

    /// Returns [`AdvertisedOptions::admin`].
    pub(crate) fn admin(&self) -> Option<&str> {
        self.admin.as_deref()
    }

    /// Returns the URLs of the default listener.
    pub(crate) fn urls(&self) -> &Urls {
        &self.default.urls
    }

    /// Returns whether the clients of a logical shard are relayed to it, and not sent to its owner.
    /// That needs the keys of an owner.
    pub(crate) fn relays_to(&self, cluster: &dyn Cluster, shard: u32) -> bool {
        self.is_one_port && cluster.keys_of_owner(shard).is_some()
    }

    /// Returns a listener by name, or the default one.
    pub(crate) fn listener(&self, name: Option<&str>) -> Option<&Listener> {
        name.map_or(Some(&self.default), |name| self.named.get(name))
    }

    /// Returns the response to LOOKUP.
    pub(crate) fn lookup<'a>(&'a self, listener: &'a Listener, shard: u32) -> Location<'a> {
        let (location, name) = (listener.location(shard), self.names.location(shard));
        match listener.is_direct {
            true => location,
            false => Location {
                url: location.url.and(name.url),
                tls_url: location.tls_url.and(name.tls_url),
                is_proxied: true,
            },
        }
    }

    /// Returns the URLs for the clients of a topic that has moved. A connection does not show which
    /// lookup led to it, so there are none if that matters. The client then looks the topic up again.
    pub(crate) fn redirect(&self, shard: u32) -> Location<'_> {
        match self.is_universal {
            true => self.default.location(shard),
            false => Location::default(),
        }
    }

    /// Returns the shard that a client names in CONNECT. Clients rewrite hosts, so only the port counts.
    pub(crate) fn shard_named(&self, address: &str) -> Option<u32> {
        let port = &address[address.rfind(':')?..];
        let find = |urls: &[String]| urls.iter().position(|url| url.ends_with(port));
        let shard = find(&self.names.plain).or_else(|| find(&self.names.tls))?;
        shard.try_into().ok()
    }
}

/// Returns the name of a shard for clients whose TLS ends at a load balancer.
pub(crate) fn as_tls(url: &str) -> String {
    url.replacen(PLAIN, TLS, 1)
}

/// Returns the logical shard that a client names in CONNECT, given the addresses of all. Clients rewrite
/// hosts, so a port that only one shard has is enough.
pub(crate) fn logical_shard_named(all: &[Endpoints], address: &str) -> Option<u32> {
    let only_with = |end: &str| {
        let has = |it: &Endpoints| {
            it.url
                .iter()
                .chain(&it.tls_url)
                .any(|url| url.ends_with(end))
        };
        let mut found = (0..).zip(all).filter(|(_, it)| has(it));
        found.next().xor(found.next()).map(|(shard, _)| shard)
    };
    only_with(&address[address.rfind(':')?..])
        .or_else(|| only_with(&format!("/{}", address.rsplit('/').next()?)))
}

/// Parses a host into its URL form, with brackets around an IPv6 address.
///
/// # Errors
/// Says what is expected.
pub fn url_host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    match bare.unwrap_or(text).parse::<std::net::Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]")),
        Err(_) if is_name(text) => Ok(text.to_owned()),
        Err(_) => {
            Err("expected a name or an IP address without a port: each shard has its own".into())
        }
    }
}

fn is_name(text: &str) -> bool {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_name_byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two shards that listen on ports 1 and 2, and with TLS on 3 and 4.
    fn advertised(has_tls: bool, ports: [&[u16]; 2], listeners: &str) -> CountResult<Advertised> {
        let tls = [3, 4].map(|port| format!("pulsar+ssl://h:{port}"));
        let bound = Urls {
            plain: [1, 2].map(|port| format!("pulsar://h:{port}")).into(),
            tls: tls.into_iter().filter(|_| has_tls).collect(),
        };
        let listeners = listeners.split_whitespace().map(ListenerUrl::parse);
        let options = AdvertisedOptions {
            ports: ports[0].to_vec(),
            tls_ports: ports[1].to_vec(),
            listeners: listeners.map(Result::unwrap).collect(),
            ..AdvertisedOptions::default()
        };
        Advertised::new(&bound, &options)
    }

    /// Shows shard 1 as LOOKUP, an HTTP lookup and a redirect report it.
    fn show(advertised: &Advertised, name: Option<&str>) -> String {
        let listener = advertised.listener(name).unwrap();
        let locations = [
            advertised.lookup(listener, 1),
            listener.location(1),
            advertised.redirect(1),
        ];
        let parts = |it: Location<'_>| {
            let parts = [it.is_proxied.then_some("proxied"), it.url, it.tls_url];
            Vec::from_iter(parts.into_iter().flatten()).join(" ")
        };
        let text = locations.map(parts).join("; ");
        text.replace("pulsar://", "").replace("pulsar+ssl://", "+")
    }

    #[test]
    fn clients_connect_directly_only_if_every_port_is_given() {
        let check = |has_tls, ports, expected| {
            let advertised = advertised(has_tls, ports, "").unwrap();
            assert_eq!(show(&advertised, None), expected);
        };
        check(false, [&[], &[]], "proxied h:2; h:2; h:2");
        check(true, [&[], &[]], "proxied h:2 +h:4; h:2 +h:4; h:2 +h:4");
        check(false, [&[5], &[]], "proxied h:2; h:5; ");
        check(false, [&[5, 6], &[]], "h:6; h:6; h:6");
        check(true, [&[5, 6], &[]], "proxied h:2 +h:4; h:6 +h:4; ");
        check(true, [&[5, 6], &[7]], "proxied h:2 +h:4; h:6 +h:7; ");
        check(true, [&[5, 6], &[7, 8]], "h:6 +h:8; h:6 +h:8; h:6 +h:8");
        check(false, [&[], &[7]], "proxied h:2 +h:2; h:2 +h:7; ");
    }

    #[test]
    fn a_named_listener_has_only_its_own_schemes() {
        let listeners = "a:pulsar://x:5 b:pulsar+ssl://[::1]:7 a:pulsar://y:6";
        let advertised = advertised(true, [&[], &[]], listeners).unwrap();
        assert_eq!(show(&advertised, Some("a")), "y:6; y:6; ");
        assert_eq!(show(&advertised, Some("b")), "proxied +h:4; +[::1]:7; ");
        assert!(advertised.listener(Some("c")).is_none());
    }

    #[test]
    fn connect_names_a_shard_by_its_port() {
        let advertised = advertised(true, [&[9], &[]], "").unwrap();
        let addresses = ["h:1", "[::1]:2", "x:4", "h:9", "h:12", "h:", "2", ""];
        let shards = addresses.map(|address| advertised.shard_named(address));
        assert_eq!(shards[..3], [Some(0), Some(1), Some(1)]);
        assert_eq!(shards[3..], [None; 5]);
    }

    #[test]
    fn connect_names_a_logical_shard_by_its_port_or_else_its_host() {
        let all = ["a:1", "a:2", "ba:2"].map(|address| Endpoints {
            url: Some(format!("pulsar://{address}")),
            ..Endpoints::default()
        });
        let shards = ["x:1", "a:2", "pulsar+ssl://ba:2", "x:2", "a:3", ""]
            .map(|it| logical_shard_named(&all, it));
        assert_eq!(shards, [Some(0), Some(1), Some(2), None, None, None]);
    }

    #[test]
    fn malformed_listeners_are_refused() {
        for text in [
            "",
            "pulsar://h:1",
            ":pulsar://h:1",
            "a b:pulsar://h:1",
            "a:http://h:1",
            "a:pulsar://h",
            "a:pulsar://h:0",
            "a:pulsar://:1",
            "a:pulsar://h:1/",
        ] {
            assert!(ListenerUrl::parse(text).is_err(), "{text}");
        }
    }
}
