//! The connections over which a node relays its clients to the owner of a logical shard.
//!
//! They go to the owner's admin port, and always use TLS. Each node makes a key and a secret at its start
//! and announces them through NATS, so there is nothing to configure. The caller sends [`FIRST_BYTE`], the
//! TLS handshake and a [`Ticket`]. The owner confirms with one byte, and the client's own bytes follow.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton_shard::cluster::{Cluster, NodeKeys, ShardStatus};
use pelton_shard::log;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::Ed25519KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// Neither HTTP nor TLS starts with it.
pub(crate) const FIRST_BYTE: u8 = 1;

const SETUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval at which a relay looks for a new owner. The old one's last responses get as long again.
const OWNER_POLL: Duration = Duration::from_millis(500);

/// A client, as the node that it is connected to sees it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// The logical shard that a Pulsar client wants, or `None` for an admin request.
    pub(crate) shard: Option<u32>,
    pub(crate) address: SocketAddr,
    pub(crate) is_tls: bool,
    /// The common name of its verified certificate.
    pub(crate) common_name: Option<String>,
}

/// The keys with which this node accepts others.
#[derive(Debug)]
pub(crate) struct Identity {
    keys: NodeKeys,
    config: Arc<ServerConfig>,
}

impl Identity {
    pub(crate) fn generate() -> io::Result<Identity> {
        let (random, mut secret) = (SystemRandom::new(), [0; 32]);
        let pkcs8 = random
            .fill(&mut secret)
            .and_then(|()| Ed25519KeyPair::generate_pkcs8(&random));
        let pkcs8 = pkcs8.map_err(|_| io::Error::other("the system has no random numbers"))?;
        let key = any_eddsa_type(&pkcs8.as_ref().into()).map_err(io::Error::other)?;
        let public_key = key.public_key().expect("Ed25519 has one").to_vec();
        let keys = NodeKeys {
            public_key: STANDARD.encode(&public_key),
            secret: STANDARD.encode(secret),
        };
        let key = Arc::new(CertifiedKey::new(vec![public_key.into()], key));
        let mut config = ServerConfig::builder_with_provider(pelton_tls::provider().into())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        config.send_tls13_tickets = 0;
        Ok(Identity {
            keys,
            config: Arc::new(config),
        })
    }

    pub(crate) fn keys(&self) -> &NodeKeys {
        &self.keys
    }

    /// Authenticates another node. The returned stream has no buffered input.
    pub(crate) async fn accept(
        &self,
        mut socket: TcpStream,
    ) -> io::Result<(server::TlsStream<TcpStream>, Ticket)> {
        let accept = async {
            socket.set_nodelay(true)?;
            socket.read_u8().await?;
            let mut stream = TlsAcceptor::from(Arc::clone(&self.config))
                .accept(socket)
                .await?;
            let mut json = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut json).await?;
            let (secret, ticket): (String, Ticket) = serde_json::from_slice(&json)?;
            if secret.as_bytes().ct_ne(self.keys.secret.as_bytes()).into() {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            stream.write_u8(0).await?;
            stream.flush().await?;
            Ok((stream, ticket))
        };
        time::timeout(SETUP_TIMEOUT, accept).await?
    }
}

/// Runs `relay` on a connection to the owner of a logical shard. Fails soon after the shard has left that
/// node, since one that hangs or is cut off closes nothing.
pub(crate) async fn with_owner<T>(
    cluster: &dyn Cluster,
    shard: u32,
    ticket: &Ticket,
    relay: impl AsyncFnOnce(client::TlsStream<TcpStream>) -> io::Result<T>,
) -> io::Result<T> {
    let ShardStatus {
        epoch, endpoints, ..
    } = cluster.shard_status(shard);
    let owner = endpoints.admin_url.zip(cluster.keys_of_owner(shard));
    let (url, keys) = owner.ok_or(io::ErrorKind::NotConnected)?;
    let address = url.trim_start_matches("http://");
    let run = async {
        let stream = connect(address, keys, ticket).await.inspect_err(|error| {
            log!(
                WARN,
                "relay_failed",
                "cannot reach the owner of logical shard {shard} at {address}: {error}; if it runs, check its --advertised-admin"
            );
        })?;
        relay(stream).await
    };
    let moved = async {
        while cluster.shard_status(shard).epoch == epoch {
            time::sleep(OWNER_POLL).await;
        }
        time::sleep(OWNER_POLL).await;
    };
    tokio::select! {
        biased;
        result = run => result,
        () = moved => Err(io::ErrorKind::NotConnected.into()),
    }
}

async fn connect(
    address: &str,
    keys: NodeKeys,
    ticket: &Ticket,
) -> io::Result<client::TlsStream<TcpStream>> {
    let config = ClientConfig::builder_with_provider(pelton_tls::provider().into())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KnownKey(keys.public_key)))
        .with_no_client_auth();
    let json = serde_json::to_vec(&(keys.secret, ticket))?;
    let length = u16::try_from(json.len()).map_err(io::Error::other)?;
    let connect = async {
        let mut socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        socket.write_u8(FIRST_BYTE).await?;
        let name = ServerName::from(socket.peer_addr()?.ip());
        let mut stream = TlsConnector::from(Arc::new(config))
            .connect(name, socket)
            .await?;
        stream.write_u16(length).await?;
        stream.write_all(&json).await?;
        stream.flush().await?;
        stream.read_u8().await?;
        Ok(stream)
    };
    time::timeout(SETUP_TIMEOUT, connect).await?
}

/// Accepts one raw public key (RFC 7250).
#[derive(Debug)]
struct KnownKey(String);

impl ServerCertVerifier for KnownKey {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match STANDARD.encode(key) == self.0 {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(rustls::Error::General("another node has answered".into())),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = pelton_tls::provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_relay_needs_both_keys_of_the_owner() {
        let [own, other] = [(); 2].map(|()| Identity::generate().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let ticket = Ticket {
            shard: Some(3),
            address,
            is_tls: true,
            common_name: Some("admin".into()),
        };
        let address = address.to_string();
        for (key_of, secret_of, works) in [
            (&own, &own, true),
            (&own, &other, false),
            (&other, &own, false),
        ] {
            let keys = NodeKeys {
                public_key: key_of.keys.public_key.clone(),
                secret: secret_of.keys.secret.clone(),
            };
            let accept = async { own.accept(listener.accept().await?.0).await };
            let (connected, accepted) = tokio::join!(connect(&address, keys, &ticket), accept);
            assert_eq!(connected.is_ok(), works);
            assert_eq!(
                accepted.as_ref().ok().map(|it| &it.1),
                works.then_some(&ticket)
            );
        }
    }
}
