//! A build with the feature `server`.

use pelton::Engine;
use pelton::server::{Server, ServerBuilder};

use crate::arguments::Pairs;
use crate::error::{Failure, Outcome};
use crate::options::{self, Table};
use crate::status::pelton_status::*;
use crate::values::{boolean, list, number, one_of, pair};

#[rustfmt::skip]
const OPTIONS: &Table<ServerBuilder> = &[
    ("admin", |b, v| Ok(b.admin(v))),
    ("advertised_host", |b, v| Ok(b.advertised_host(v))),
    ("advertised_ports", |b, v| Ok(b.advertised_ports(list(v, number)?))),
    ("advertised_tls_ports", |b, v| Ok(b.advertised_tls_ports(list(v, number)?))),
    ("allowed_hosts", |b, v| Ok(b.allowed_hosts(list(v, Ok)?))),
    ("anonymous_role", |b, v| Ok(b.anonymous_role(v))),
    ("cluster_name", |b, v| Ok(b.cluster_name(v))),
    ("no_authentication", |b, v| Ok(b.no_authentication(boolean(v)?))),
    ("password_file", |b, v| Ok(b.password_file(v))),
    ("pulsar", |b, v| Ok(b.pulsar(v))),
    ("pulsar_tls", |b, v| Ok(b.pulsar_tls(v))),
    ("require_namespaces", |b, v| Ok(b.require_namespaces(boolean(v)?))),
    ("shard_port_base", |b, v| Ok(b.shard_port_base(number(v)?))),
    ("superuser_roles", |b, v| Ok(b.superuser_roles(list(v, Ok)?))),
    ("tls", |b, v| pair(v, ',').map(|(chain, key)| b.tls(chain, key))),
    ("token_audience", |b, v| Ok(b.token_audience(v))),
    ("token_public_key", |b, v| Ok(b.token_public_key(v))),
    ("token_secret", |b, v| Ok(b.token_secret(v))),
];

#[derive(Debug)]
pub(super) struct Running(Server);

impl Running {
    pub(super) fn start(engine: &Engine, options: Pairs) -> Outcome<Running> {
        let builder = options::apply(OPTIONS, Server::builder(), options)?;
        Ok(Running(builder.start(engine)?))
    }

    pub(super) fn address(&self, listener: &str) -> Outcome<String> {
        let admin = self.0.admin_addr().map(|it| it.to_string());
        let all = [
            ("pulsar", self.0.pulsar_url()),
            ("pulsar_tls", self.0.pulsar_tls_url()),
            ("admin", admin.as_deref()),
        ];
        let address = options::parse("listener", listener, |it| one_of(it, &all))?;
        address.map(str::to_owned).ok_or_else(|| {
            let text = format!("the server was started without {listener:?}");
            Failure::new(PELTON_NOT_FOUND, text)
        })
    }

    pub(super) fn reload(&self) -> Outcome {
        Ok(self.0.reload()?)
    }
}
