//! Who may come in, and what he may do (wire spec 7): TLS, tokens, passwords, certificates, rights.

use std::io::Read as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::sync::Arc;

use pelton_wire::commands::{
    AuthData, AuthResponse, Command, Connect, Lookup, LookupResponse, Producer, SubType,
};
use pelton_wire::{FeatureFlags, NO_ID, Secret, ServerError};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tempfile::TempDir;

use crate::client::Client;
use crate::server::{PATIENCE, Server};

/// An authority, and a directory for what it certifies.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        Authority {
            issuer: CertifiedIssuer::self_signed(params, key).expect("a certificate"),
            dir: tempfile::tempdir().expect("a directory"),
        }
    }

    /// A certificate for a host and a role: its file and that of its key.
    fn certify(&self, name: &str) -> (PathBuf, PathBuf) {
        let mut params = CertificateParams::new(["localhost".into()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("it is signed");
        let write = |file: String, text: String| {
            let path = self.dir.path().join(file);
            std::fs::write(&path, text).expect("it is written");
            path
        };
        let cert = write(format!("{name}.pem"), certificate.pem());
        (cert, write(format!("{name}.key"), key.serialize_pem()))
    }

    fn file(&self) -> PathBuf {
        let path = self.dir.path().join("authority.pem");
        std::fs::write(&path, self.issuer.pem()).expect("it is written");
        path
    }

    /// A session that trusts it, and shows a certificate if there is one.
    fn session(&self, own: Option<&(PathBuf, PathBuf)>) -> ClientConnection {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).expect("a certificate");
        #[expect(deprecated, reason = "the provider that the server has")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("there are some")
            .with_root_certificates(roots);
        let config = match own {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let cert = CertificateDer::from_pem_file(cert).expect("a certificate");
                let key = PrivateKeyDer::from_pem_file(key).expect("a key");
                builder
                    .with_client_auth_cert(vec![cert], key)
                    .expect("they fit")
            }
        };
        let name = "localhost".try_into().expect("a name");
        ClientConnection::new(Arc::new(config), name).expect("a session")
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of ours")
}

/// What `pelton token` prints.
fn token(args: &[&str]) -> String {
    let pelton = crate::binary();
    let made = Process::new(pelton)
        .arg("token")
        .args(args)
        .output()
        .expect("it runs");
    assert!(
        made.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&made.stderr)
    );
    String::from_utf8(made.stdout)
        .expect("text")
        .trim()
        .to_owned()
}

/// A server that wants tokens, and what makes them.
struct Guarded {
    server: Server,
    secret: PathBuf,
    _dir: TempDir,
}

impl Guarded {
    fn start() -> Guarded {
        let dir = tempfile::tempdir().expect("a directory");
        let secret = dir.path().join("secret");
        token(&["secret", text(&secret)]);
        let flags = [
            "--token-secret",
            text(&secret),
            "--superuser-roles",
            "root,other",
        ];
        Guarded {
            server: Server::start(&flags),
            secret,
            _dir: dir,
        }
    }

    fn token(&self, role: &str) -> String {
        token(&["create", "--secret", text(&self.secret), "--role", role])
    }

    fn token_for(&self, role: &str, seconds: &str) -> String {
        let secret = text(&self.secret);
        token(&[
            "create",
            "--secret",
            secret,
            "--role",
            role,
            "--seconds",
            seconds,
        ])
    }

    fn client(&self, role: &str) -> Client {
        let mut client = Client::stranger(&self.server);
        client.send(shown("token", self.token(role).as_bytes()));
        client.is_let_in();
        client
    }

    fn ask(&self, method: &str, path: &str, authorization: &str, body: &str) -> u16 {
        let mut socket = TcpStream::connect(self.server.address_of("http")).expect("it listens");
        http(&mut socket, method, path, authorization, body)
    }
}

/// CONNECT with credentials.
fn shown<'a>(method: &'a str, data: &'a [u8]) -> Connect<'a> {
    Connect {
        client_version: "raw",
        protocol_version: Some(20),
        auth_method_name: Some(method),
        auth_data: Some(Secret(data)),
        ..Connect::default()
    }
}

/// The status of an answer.
fn http(
    socket: &mut (impl std::io::Read + std::io::Write),
    method: &str,
    path: &str,
    authorization: &str,
    body: &str,
) -> u16 {
    let length = body.len();
    let proof = match authorization {
        "" => String::new(),
        _ => format!("authorization: {authorization}\r\n"),
    };
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: x\r\n{proof}content-length: {length}\r\n\r\n{body}"
    );
    socket.write_all(head.as_bytes()).expect("it listens");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("an answer");
    let status = answer
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok());
    status.unwrap_or_else(|| panic!("{answer:?}"))
}

impl Client {
    fn is_let_in(&mut self) {
        self.expect("CONNECTED", |command| match command {
            Command::Connected(_) => Some(()),
            Command::Error(error) => panic!("{error:?}"),
            _ => None,
        });
    }

    /// It hears why, and then nothing.
    fn is_turned_away(&mut self) -> String {
        let why = self.expect("why", |command| match command {
            Command::Error(error) => {
                assert_eq!(
                    (error.request_id, error.error),
                    (NO_ID, ServerError::Authentication)
                );
                Some(error.message.to_owned())
            }
            Command::Connected(_) => panic!("it was let in"),
            _ => None,
        });
        self.is_closed();
        why
    }
}

#[test]
fn tls_carries_messages_of_any_size_and_a_new_certificate_is_taken_without_a_restart() {
    let (old, new) = (Authority::new(), Authority::new());
    let (cert, key) = old.certify("server");
    let server = Server::start(&[
        "--listen-tls",
        "127.0.0.1:0",
        "--tls-cert",
        text(&cert),
        "--tls-key",
        text(&key),
    ]);
    let address = server.address_of("pulsar+ssl");
    let mut client = Client::at(address, Some(old.session(None)));
    client.connect();
    client.send(Lookup {
        topic: "t",
        request_id: 1,
        ..Lookup::default()
    });
    client.expect("both URLs", |command| match command {
        Command::LookupResponse(LookupResponse {
            broker_service_url_tls,
            ..
        }) => {
            assert_eq!(
                broker_service_url_tls,
                Some(&*format!("pulsar+ssl://{address}"))
            );
            Some(())
        }
        _ => None,
    });
    assert_eq!(client.subscribe("t", "s", SubType::Shared, 1), Ok(()));
    assert_eq!(client.produce("t", 1, "p"), Ok(()));
    client.flow(1, 100);
    for (sequence, bytes) in [1, 16 << 10, 64 << 10, 3 << 20, 5 << 20]
        .into_iter()
        .enumerate()
    {
        let payload = vec![sequence as u8; bytes];
        client.publish(1, sequence as u64, &payload);
        assert!(client.receive() == payload, "{bytes} bytes");
    }

    let (other_cert, other_key) = new.certify("server");
    std::fs::copy(&other_cert, &cert).expect("it is replaced");
    server.reload();
    server.says(&["nothing was changed", "belong together"]);
    std::fs::copy(&other_key, &key).expect("it is replaced");
    server.reload();
    server.says(&["read again"]);
    let mut late = Client::at(address, Some(new.session(None)));
    late.connect();
    client.ping();
    // Who speaks no TLS there hears nothing, and nobody else notices.
    let mut plain = Client::at(address, None);
    plain.send(Connect::default());
    server.says(&[&plain.peer(), "closed"]);
    late.ping();
}

#[test]
fn a_consumer_that_reads_nothing_costs_no_more_with_tls() {
    const MESSAGES: u64 = 400;
    let authority = Authority::new();
    let (cert, key) = authority.certify("server");
    let server = Server::start(&[
        "--listen-tls",
        "127.0.0.1:0",
        "--tls-cert",
        text(&cert),
        "--tls-key",
        text(&key),
    ]);
    let address = server.address_of("pulsar+ssl");
    let mut slow = Client::at(address, Some(authority.session(None)));
    slow.connect();
    assert_eq!(slow.subscribe("t", "s", SubType::Exclusive, 1), Ok(()));
    let mut producer = Client::connected(&server);
    assert_eq!(producer.produce("t", 1, "p"), Ok(()));
    let payload = vec![7; 64 << 10];
    for sequence in 0..MESSAGES {
        producer.publish(1, sequence, &payload);
        producer.receipt(sequence);
    }
    let before_kib = server.memory_kib();
    slow.flow(1, 1_000_000);
    // It is served before the producer is: both are of one shard.
    producer.publish(1, MESSAGES, &payload);
    producer.receipt(MESSAGES);
    let grown_kib = server.memory_kib().saturating_sub(before_kib);
    println!(
        "unread with TLS: {grown_kib} KiB more, of {} KiB",
        MESSAGES * 64
    );
    assert!(grown_kib < 8 << 10, "{grown_kib} KiB");
    for _ in 0..=MESSAGES {
        assert_eq!(slow.receive(), payload);
    }
}

#[test]
fn a_client_comes_in_with_a_token_that_is_signed_and_holds() {
    let guarded = Guarded::start();
    let good = guarded.token("root");
    let (signed, _) = good.rsplit_once('.').expect("three parts");
    let forged = format!("{signed}.AAAA");
    for (method, data, why) in [
        ("token", forged.as_str(), "signed"),
        ("token", "", "no JSON web token"),
        ("basic", "root:root", "password"),
        ("tls", "", "certificate"),
        ("none", "", "wants to know who it is"),
    ] {
        let mut client = Client::stranger(&guarded.server);
        client.send(shown(method, data.as_bytes()));
        let told = client.is_turned_away();
        assert!(told.contains(why), "{method}: {told}");
        let line = guarded.server.says(&[&client.peer(), "nobody known"]);
        assert!(data.is_empty() || !line.contains(data), "{line}");
    }
    // What comes behind CONNECT waits for who it is.
    let mut eager = Client::stranger(&guarded.server);
    eager.send(shown("token", good.as_bytes()));
    eager.send(Producer {
        topic: "t",
        producer_id: 1,
        request_id: 1,
        ..Producer::default()
    });
    eager.is_let_in();
    assert_eq!(eager.answer(1), Ok(()));
}

#[test]
fn whoever_guesses_is_soon_not_listened_to() {
    let guarded = Guarded::start();
    let mut known = guarded.client("root");
    let mut turned_away = 0;
    // Each wave takes much less than a second, after which the count begins again.
    for _ in 0..100 {
        let mut wave: Vec<Client> = (0..40).map(|_| Client::stranger(&guarded.server)).collect();
        wave.iter_mut()
            .for_each(|client| client.send(shown("token", b"guess")));
        wave.iter_mut().for_each(Client::is_closed);
        turned_away += wave.len();
        let mut late = Client::stranger(&guarded.server);
        if !late.is_answered() {
            println!("not listened to after {turned_away}");
            known.ping();
            return;
        }
    }
    panic!("{turned_away} guesses were listened to");
}

#[test]
fn a_role_does_what_it_was_granted_and_nothing_else() {
    let guarded = Guarded::start();
    let (mut root, mut writer) = (guarded.client("root"), guarded.client("writer"));
    let denied = |done: Result<(), String>| {
        let why = done.expect_err("it has no right");
        assert!(why.starts_with("Authorization"), "{why}");
    };
    denied(writer.produce("t", 1, "p"));
    assert_eq!(root.produce("t", 1, "root"), Ok(()));
    let bearer = |role| format!("Bearer {}", guarded.token(role));
    let (root, writer_bearer) = (bearer("root"), bearer("writer"));
    let permissions = "/admin/v2/namespaces/public/default/permissions";
    let of_writer = format!("{permissions}/writer");
    let ask = |method, path: &str, who: &str, body| guarded.ask(method, path, who, body);
    assert_eq!(ask("POST", &of_writer, &writer_bearer, r#"["admin"]"#), 403);
    assert_eq!(ask("POST", &of_writer, "Bearer x", r#"["admin"]"#), 401);
    assert_eq!(ask("POST", &of_writer, &root, r#"["fly"]"#), 412);
    assert_eq!(ask("POST", &of_writer, &root, r#"["produce"]"#), 204);
    assert_eq!(writer.produce("t", 2, "p"), Ok(()));
    denied(writer.subscribe("t", "s", SubType::Shared, 3));
    denied(writer.produce("other/place/t", 4, "p"));
    // Over HTTP it may see where topics are, and not change them.
    let topic = "/admin/v2/persistent/public/default/t";
    assert_eq!(
        ask("GET", &format!("{topic}/partitions"), &writer_bearer, ""),
        200
    );
    assert_eq!(
        ask("GET", &format!("{topic}/stats"), &writer_bearer, ""),
        403
    );
    assert_eq!(ask("GET", "/metrics", &writer_bearer, ""), 200);
    assert_eq!(ask("GET", "/metrics", "", ""), 401);
    assert_eq!(ask("GET", "/admin/v2/brokers/health", "", ""), 200);
    assert_eq!(ask("POST", &of_writer, &root, r#"["consume"]"#), 204);
    assert_eq!(writer.subscribe("t", "s", SubType::Shared, 6), Ok(()));
    writer.close_consumer(6);
    assert_eq!(ask("POST", &of_writer, &root, r#"["admin"]"#), 204);
    assert_eq!(
        ask("GET", &format!("{topic}/stats"), &writer_bearer, ""),
        200
    );
    denied(writer.produce("t", 5, "p"));
    let late = writer.try_ack(6, pelton_wire::commands::AckType::Individual, &[(1, 0)]);
    assert_eq!(late, Some(pelton_wire::ServerError::Authorization));
    assert_eq!(ask("DELETE", &of_writer, &writer_bearer, ""), 204);
    assert_eq!(ask("GET", permissions, &writer_bearer, ""), 403);
}

#[test]
fn credentials_that_expire_are_renewed_or_end_the_connection() {
    let guarded = Guarded::start();
    let short = guarded.token_for("root", "3");
    let connect = |renews| Connect {
        feature_flags: Some(FeatureFlags {
            supports_auth_refresh: Some(renews),
            ..FeatureFlags::default()
        }),
        ..shown("token", short.as_bytes())
    };
    let mut clients = [true, true, false].map(|renews| {
        let mut client = Client::stranger(&guarded.server);
        client.send(connect(renews));
        client.is_let_in();
        client
    });
    let [same, other, silent] = &mut clients;
    let new = [guarded.token("root"), guarded.token("other")];
    for (client, token) in [&mut *same, &mut *other].into_iter().zip(&new) {
        let is_asked = |command: Command<'_>| match command {
            Command::AuthChallenge(asked) => {
                let challenge = asked.challenge.expect("Java needs it");
                assert_eq!(challenge.auth_method_name, Some("token"));
                assert!(challenge.auth_data.is_some_and(|data| !data.0.is_empty()));
                Some(())
            }
            _ => None,
        };
        client.expect("AUTH_CHALLENGE", is_asked);
        client.send(AuthResponse {
            response: Some(AuthData {
                auth_method_name: Some("token"),
                auth_data: Some(Secret(token.as_bytes())),
            }),
            ..AuthResponse::default()
        });
    }
    assert!(other.is_turned_away().contains("another role"));
    silent.is_closed();
    guarded.server.says(&[&silent.peer(), "expired"]);
    same.ping();
}

#[test]
fn a_certificate_is_a_role_on_both_ports() {
    let authority = Authority::new();
    let (cert, key) = authority.certify("server");
    let (client, ca) = (authority.certify("operator"), authority.file());
    let server = Server::start(&[
        "--listen-tls",
        "127.0.0.1:0",
        "--tls-cert",
        text(&cert),
        "--tls-key",
        text(&key),
        "--tls-client-ca",
        text(&ca),
        "--superuser-roles",
        "operator",
    ]);
    let address = server.address_of("pulsar+ssl");
    let mut known = Client::at(address, Some(authority.session(Some(&client))));
    known.send(shown("tls", b""));
    known.is_let_in();
    assert_eq!(known.produce("t", 1, "p"), Ok(()));
    let without = Client::at(address, Some(authority.session(None)));
    let peer = without.peer();
    drop_after_handshake(without);
    server.says(&[&peer, "closed"]);

    let ask = |session: &mut ClientConnection, path| {
        let mut socket = TcpStream::connect(server.address_of("http")).expect("it listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
        http(
            &mut rustls::Stream::new(session, &mut socket),
            "GET",
            path,
            "",
            "",
        )
    };
    let topic = "/admin/v2/persistent/public/default/t/stats";
    assert_eq!(ask(&mut authority.session(Some(&client)), topic), 200);
    let mut stranger = authority.certify("stranger");
    assert_eq!(ask(&mut authority.session(Some(&stranger)), topic), 403);
    let other = Authority::new();
    stranger = other.certify("operator");
    let mut forged = authority.session(Some(&stranger));
    let mut socket = TcpStream::connect(address).expect("it listens");
    let ended = forged
        .complete_io(&mut socket)
        .and_then(|_| forged.complete_io(&mut socket));
    assert!(ended.is_err(), "a certificate of another authority");
}

/// Says something, which begins the handshake, and reads until that has failed.
fn drop_after_handshake(mut client: Client) {
    client.send(shown("tls", b""));
    let mut rest = Vec::new();
    let _ = client.stream.read_to_end(&mut rest);
}

#[test]
fn a_server_that_nobody_could_use_does_not_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let secret = dir.path().join("secret");
    token(&["secret", text(&secret)]);
    let start = |flags: &[&str]| {
        let mut pelton = Process::new(crate::binary());
        pelton.args([
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--admin",
            "127.0.0.1:0",
            "--data",
        ]);
        let ended = pelton
            .arg(dir.path().join("data"))
            .args(flags)
            .output()
            .expect("it runs");
        assert_eq!(ended.status.code(), Some(1), "{flags:?}");
        String::from_utf8(ended.stderr).expect("text")
    };
    let said = start(&["--token-secret", text(&secret)]);
    assert!(said.contains("--superuser-roles"), "{said}");
    let said = start(&["--tls-cert", text(&secret)]);
    assert!(said.contains("--tls-key"), "{said}");
    std::fs::write(&secret, "short").expect("it is written");
    let said = start(&["--token-secret", text(&secret), "--superuser-roles", "*"]);
    assert!(said.contains("can be guessed"), "{said}");
}
