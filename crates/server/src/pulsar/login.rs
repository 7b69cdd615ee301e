//! Who a client is: CONNECT, and fresh credentials when those it has have expired. Source: wire spec 7.

use pelton_wire::commands::{AuthChallenge, AuthData, AuthResponse, Connect, Connected, Error};
use pelton_wire::{NO_ID, Secret, ServerError, negotiated_version};

use super::connection::{Connection, End};
use super::waiting::{Then, Waiting};
use crate::auth::{AuthError, AuthResult, Credentials, Principal, Right};
use crate::error::Refusal;
use crate::pulsar::context::{Context, count};
use crate::pulsar::topic::TopicPath;

const SERVER_VERSION: &str = concat!("Pelton ", env!("CARGO_PKG_VERSION"));

/// From AUTH_CHALLENGE to AUTH_RESPONSE.
const RENEWAL_NS: u64 = 30_000_000_000;

/// What a challenge says when it is about credentials that have expired; the Java client knows it by that.
/// Source: `AuthData.REFRESH_AUTH_DATA` of Pulsar.
const REFRESH: &[u8] = b"PulsarAuthRefresh";

/// What a client said of itself.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) version: String,
    pub(crate) protocol_version: i32,
    /// How it proved who it is.
    method: String,
    /// It can do so again.
    renews: bool,
    /// `None` if nobody is asked.
    who: Option<Principal>,
    /// Since when it is asked again.
    asked_ns: Option<u64>,
}

impl Client {
    /// Source: wire spec 3, command 31.
    pub(crate) fn knows_active_consumer(&self) -> bool {
        self.protocol_version >= 12
    }

    /// Whether it goes to another port when it is closed here. Source: wire spec 1.1.
    pub(crate) fn follows_moves(&self) -> bool {
        const STAYING: [&str; 2] = ["magnetar/", "pelton-bench"];
        !STAYING.iter().any(|name| self.version.starts_with(name))
    }

    /// Others take REACHED_END_OF_TOPIC for an error and come back for ever. Source: wire spec 3.
    pub(crate) fn knows_end_of_topic(&self) -> bool {
        const KNOWING: [&str; 3] = ["Pulsar-Java", "pulsar-rs", "magnetar"];
        KNOWING.iter().any(|name| self.version.starts_with(name))
    }
}

impl Connection {
    pub(crate) fn connect(&mut self, connect: &Connect<'_>, cx: &mut Context) -> Result<(), End> {
        let method = connect.auth_method_name.unwrap_or_default();
        let client = Client {
            version: connect.client_version.to_owned(),
            protocol_version: negotiated_version(connect.protocol_version()),
            method: method.to_owned(),
            renews: connect
                .feature_flags
                .is_some_and(|flags| flags.supports_auth_refresh()),
            who: None,
            asked_ns: None,
        };
        if !cx.shared.security.requires_auth() {
            self.let_in(client, cx);
            return Ok(());
        }
        let data = connect.auth_data.map_or(&[][..], |data| data.0);
        self.prove(method, data, Some(Box::new(client)), cx)
    }

    /// New credentials, after AUTH_CHALLENGE.
    pub(crate) fn renew(&mut self, asked: &AuthResponse<'_>, cx: &mut Context) -> Result<(), End> {
        let known = self
            .client
            .as_ref()
            .filter(|known| known.asked_ns.is_some());
        let Some(known) = known else {
            return Err(End::Rule("an AUTH_RESPONSE that nobody asked for"));
        };
        let response = asked.response.unwrap_or_default();
        let method = response
            .auth_method_name
            .unwrap_or(&known.method)
            .to_owned();
        let data = response.auth_data.map_or(&[][..], |data| data.0);
        self.prove(&method, data, None, cx)
    }

    /// Has credentials checked; `client` comes in with them.
    fn prove(
        &mut self,
        method: &str,
        data: &[u8],
        client: Option<Box<Client>>,
        cx: &mut Context,
    ) -> Result<(), End> {
        let proof = Credentials::from_method(method, data, self.socket.certified_name());
        let proof = proof.map_err(|why| self.turn_away(why, cx))?;
        if let Some(from) = cx.shared.security.authenticate(proof) {
            self.wait_for(Waiting::proven(from, Then::Proven(client)));
        }
        Ok(())
    }

    /// Whether it has said who it is, and that is being checked.
    pub(crate) fn is_proving(&self) -> bool {
        let proves = |waiting: &Waiting| matches!(waiting.then, Then::Proven(Some(_)));
        self.waiting.iter().any(proves)
    }

    pub(crate) fn proven(
        &mut self,
        client: Option<Box<Client>>,
        who: Option<AuthResult>,
        cx: &mut Context,
    ) -> Result<(), End> {
        let who = who.unwrap_or(Err(AuthError::ShuttingDown));
        let who = who.map_err(|why| self.turn_away(why, cx))?;
        if let Some(mut client) = client {
            client.who = Some(who);
            self.let_in(*client, cx);
            return Ok(());
        }
        let Some(known) = &mut self.client else {
            return Ok(());
        };
        // What it has opened was allowed to the one it was.
        if known.who.as_ref().is_some_and(|old| old.role != who.role) {
            return Err(self.turn_away(AuthError::RoleChanged, cx));
        }
        (known.who, known.asked_ns) = (Some(who), None);
        Ok(())
    }

    fn let_in(&mut self, client: Client, cx: &Context) {
        self.out.push(Connected {
            server_version: SERVER_VERSION,
            protocol_version: Some(client.protocol_version),
            max_message_size: Some(cx.shared.limits.message_bytes_max.cast_signed()),
            feature_flags: None,
        });
        self.client = Some(client);
    }

    /// The last it hears, as far as it takes it now.
    fn turn_away(&mut self, why: AuthError, cx: &Context) -> End {
        count(&cx.shared.counters.unproven);
        self.out.push(Error {
            request_id: NO_ID,
            error: ServerError::Authentication,
            message: &format!("Unable to authenticate: {why}"),
        });
        let _ = self.write(cx.now.mono_ns);
        End::Unproven(why)
    }

    /// Asks for new credentials when those it has have expired; true if there is something to write.
    pub(crate) fn look_at_expiry(&mut self, cx: &Context) -> Result<bool, End> {
        let Some(client) = &mut self.client else {
            return Ok(false);
        };
        let expires_ms = client.who.as_ref().and_then(|who| who.expires_ms);
        if expires_ms.is_none_or(|expires_ms| expires_ms > cx.now.wall_ms) {
            return Ok(false);
        }
        let now_ns = cx.now.mono_ns;
        match client.asked_ns {
            None if client.renews => client.asked_ns = Some(now_ns),
            Some(since_ns) if now_ns.saturating_sub(since_ns) <= RENEWAL_NS => return Ok(false),
            _ => return Err(End::Rule("its credentials have expired")),
        }
        self.out.push(AuthChallenge {
            server_version: Some(SERVER_VERSION),
            challenge: Some(AuthData {
                auth_method_name: Some(&client.method),
                auth_data: Some(Secret(REFRESH)),
            }),
            protocol_version: Some(client.protocol_version),
        });
        Ok(true)
    }

    /// A topic that its client names and has one of the rights for.
    pub(crate) fn named(
        &self,
        topic: &str,
        any_of: &[Right],
        cx: &Context,
    ) -> Result<TopicPath, Refusal> {
        let named = TopicPath::parse(topic)?;
        self.check(any_of, named.namespace(), cx)?;
        Ok(named)
    }

    /// Whether its client has one of the rights for a namespace, `tenant/name`.
    pub(crate) fn check(
        &self,
        any_of: &[Right],
        namespace: &str,
        cx: &Context,
    ) -> Result<(), Refusal> {
        let who = self.client.as_ref().and_then(|client| client.who.as_ref());
        cx.shared.authorize(who, any_of, namespace)
    }
}
