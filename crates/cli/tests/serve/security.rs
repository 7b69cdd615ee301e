//! TLS, authentication and authorization.

mod admin;
mod anonymous;
mod certificate_versions;
mod commands;
mod files;
mod hosts;
mod public_addresses;
mod random;
mod revocation;
mod secrets;
mod visibility;

use std::io::Read as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::sync::Arc;

use pelton_testkit::{Client, Request, Server, TIMEOUT, binary, refused_start};
use pelton_wire::commands::{
    AuthData, AuthResponse, Command, Connect, Lookup, LookupResponse, Producer, SubType,
};
use pelton_wire::{FeatureFlags, Secret};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, ConfigBuilder, RootCertStore};
use tempfile::TempDir;

/// A certificate authority, with a directory for the files it issues.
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

    /// Issues a certificate for localhost with a common name. Returns the certificate and key files.
    fn issue(&self, name: &str) -> (PathBuf, PathBuf) {
        let mut params = CertificateParams::new(["localhost".into()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let certificate = params
            .signed_by(&key, &self.issuer)
            .expect("sign the certificate");
        let write = |file: String, text: String| {
            let path = self.dir.path().join(file);
            std::fs::write(&path, text).expect("write the file");
            path
        };
        let cert = write(format!("{name}.pem"), certificate.pem());
        (cert, write(format!("{name}.key"), key.serialize_pem()))
    }

    fn file(&self) -> PathBuf {
        let path = self.dir.path().join("authority.pem");
        std::fs::write(&path, self.issuer.pem()).expect("write the file");
        path
    }

    fn client_config(&self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).expect("a certificate");
        #[expect(deprecated, reason = "the server uses this provider")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("default protocol versions")
            .with_root_certificates(roots)
    }

    /// A TLS session that trusts this authority, with an optional client certificate.
    fn session(&self, identity: Option<&(PathBuf, PathBuf)>) -> ClientConnection {
        let builder = self.client_config();
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let cert = CertificateDer::from_pem_file(cert).expect("a certificate");
                let key = PrivateKeyDer::from_pem_file(key).expect("a key");
                builder
                    .with_client_auth_cert(vec![cert], key)
                    .expect("a matching key")
            }
        };
        let name = "localhost".try_into().expect("a name");
        ClientConnection::new(Arc::new(config), name).expect("a session")
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// Runs `pelton token` and returns its output.
fn token(args: &[&str]) -> String {
    let pelton = binary();
    let output = Process::new(pelton)
        .arg("token")
        .args(args)
        .output()
        .expect("run pelton");
    assert!(
        output.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout)
        .expect("text")
        .trim()
        .to_owned()
}

/// A server that requires tokens, and its signing secret.
struct TokenServer {
    server: Server,
    secret: PathBuf,
    _dir: TempDir,
}

impl TokenServer {
    fn start(extra_flags: &[&str]) -> TokenServer {
        let dir = tempfile::tempdir().expect("a directory");
        let secret = dir.path().join("secret");
        token(&["secret", text(&secret)]);
        let flags = [
            "--token-secret",
            text(&secret),
            "--superuser-roles",
            "root,other",
        ];
        TokenServer {
            server: Server::start(&[&flags, extra_flags].concat()),
            secret,
            _dir: dir,
        }
    }

    fn token(&self, role: &str) -> String {
        self.token_with(role, &[])
    }

    fn token_with(&self, role: &str, flags: &[&str]) -> String {
        token(
            &[
                &["create", "--secret", text(&self.secret), "--role", role],
                flags,
            ]
            .concat(),
        )
    }

    fn client(&self, role: &str) -> Client {
        let mut client = Client::raw(&self.server);
        client.send(connect_with("token", self.token(role).as_bytes()));
        client.expect_connected();
        client
    }

    fn request(&self, method: &str, path: &str, authorization: &str, body: &str) -> (u16, String) {
        // A port that requires authentication accepts any host name.
        let headers = [("host", "broker.test"), ("authorization", authorization)];
        http(
            &mut admin_socket(&self.server),
            method,
            path,
            &headers,
            body,
        )
    }
}

/// CONNECT with credentials.
fn connect_with<'a>(method: &'a str, data: &'a [u8]) -> Connect<'a> {
    Connect {
        client_version: "raw",
        protocol_version: Some(20),
        auth_method_name: Some(method),
        auth_data: Some(Secret(data)),
        ..Connect::default()
    }
}

/// Sends a request with exactly these headers, and returns the status and body.
/// Headers with an empty value are omitted.
fn http(
    socket: &mut (impl std::io::Read + std::io::Write),
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> (u16, String) {
    let mut request = Request::new(method, path).body(body);
    for (name, value) in headers {
        request = request.header(name, value);
    }
    request.write(socket);
    let response = request.response(socket);
    (response.status, response.text())
}

fn admin_socket(server: &Server) -> TcpStream {
    let socket = TcpStream::connect(server.address_of("http")).expect("connect to the admin port");
    socket
        .set_read_timeout(Some(TIMEOUT))
        .expect("set a timeout");
    socket
}

/// Runs a server that must refuse to start, and returns its error output.
fn startup_error(flags: &[&str]) -> String {
    let data = tempfile::tempdir().expect("a directory");
    let flags = [&["--listen-tls", "127.0.0.1:0"], flags].concat();
    let refusal = refused_start(data.path(), &flags);
    assert_eq!(refusal.code, 1, "{flags:?}");
    refusal.stderr
}

#[test]
fn tls_carries_large_messages_and_reloads_certificates() {
    let old = Authority::new();
    let new = Authority::new();
    let (cert, key) = old.issue("server");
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

    let (other_cert, other_key) = new.issue("server");
    std::fs::copy(&other_cert, &cert).expect("replace the file");
    server.reload();
    server.expect_log(&["nothing was changed", "belong together"]);
    std::fs::copy(&other_key, &key).expect("replace the file");
    server.reload();
    server.expect_log(&["were reloaded"]);
    let mut late = Client::at(address, Some(new.session(None)));
    late.connect();
    client.ping();
    // A plaintext client on the TLS port is disconnected without affecting others.
    let mut plain = Client::at(address, None);
    plain.send(Connect::default());
    server.expect_log(&[&plain.peer(), "closed"]);
    late.ping();
}

#[test]
fn replies_overtake_messages_with_tls() {
    let authority = Authority::new();
    let (cert, key) = authority.issue("server");
    let files = ["--tls-cert", text(&cert), "--tls-key", text(&key)];
    for bytes in [1_000, 40_000, 500_000] {
        let server = Server::start(&[&files[..], &["--listen-tls", "127.0.0.1:0"]].concat());
        let session = authority.session(None);
        let mut client = Client::at(server.address_of("pulsar+ssl"), Some(session));
        client.connect();
        crate::reply_priority::check_pong_overtakes(&server, client, bytes);
    }
}

#[test]
fn stalled_tls_consumer_uses_bounded_memory() {
    const MESSAGES: u64 = 400;
    let authority = Authority::new();
    let (cert, key) = authority.issue("server");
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
    // Both clients use one shard, so this receipt shows that the FLOW was processed.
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
fn connect_requires_valid_credentials() {
    let fixture = TokenServer::start(&[]);
    let good = fixture.token("root");
    let (signed, _) = good.rsplit_once('.').expect("three parts");
    let forged = format!("{signed}.AAAA");
    for (method, data, reason) in [
        ("token", forged.as_str(), "signed"),
        ("token", "", "the token is empty"),
        ("token", "hunter2", "malformed JWT"),
        ("basic", "root:root", "password"),
        ("tls", "", "certificate"),
        ("none", "", "authentication required"),
    ] {
        let mut client = Client::raw(&fixture.server);
        client.send(connect_with(method, data.as_bytes()));
        let message = client.expect_auth_error();
        assert!(message.contains(reason), "{method}: {message}");
        let line = fixture.server.expect_log(&[&client.peer(), reason]);
        assert!(data.is_empty() || !line.contains(data), "{line}");
    }
    // Commands pipelined after CONNECT wait for authentication.
    let mut eager = Client::raw(&fixture.server);
    eager.send(connect_with("token", good.as_bytes()));
    eager.send(Producer {
        topic: "t",
        producer_id: 1,
        request_id: 1,
        ..Producer::default()
    });
    eager.expect_connected();
    assert_eq!(eager.response(1), Ok(()));
}

#[test]
fn repeated_authentication_failures_are_throttled() {
    let fixture = TokenServer::start(&[]);
    let mut known = fixture.client("root");
    let mut rejected = 0;
    // The failure count resets every second, so failures are sent in bursts.
    for _ in 0..100 {
        let mut wave: Vec<Client> = (0..40).map(|_| Client::raw(&fixture.server)).collect();
        wave.iter_mut()
            .for_each(|client| client.send(connect_with("token", b"guess")));
        wave.iter_mut().for_each(Client::wait_closed);
        rejected += wave.len();
        let mut late = Client::raw(&fixture.server);
        if !late.try_ping() {
            println!("throttled after {rejected}");
            known.ping();
            return;
        }
    }
    panic!("{rejected} failures were not throttled");
}

#[test]
fn roles_are_limited_to_their_granted_rights() {
    let fixture = TokenServer::start(&[]);
    let mut root = fixture.client("root");
    let mut writer = fixture.client("writer");
    let denied = |done: Result<(), String>| {
        let reason = done.expect_err("the role lacks the right");
        assert!(reason.starts_with("Authorization"), "{reason}");
    };
    denied(writer.produce("t", 1, "p"));
    assert_eq!(root.produce("t", 1, "root"), Ok(()));
    let bearer = |role| format!("Bearer {}", fixture.token(role));
    let root = bearer("root");
    let writer_bearer = bearer("writer");
    let permissions = "/admin/v2/namespaces/public/default/permissions";
    let writer_path = format!("{permissions}/writer");
    let status = |method, path: &str, auth: &str, body| fixture.request(method, path, auth, body).0;
    assert_eq!(
        status("POST", &writer_path, &writer_bearer, r#"["admin"]"#),
        403
    );
    assert_eq!(
        status("POST", &writer_path, "Bearer x", r#"["admin"]"#),
        401
    );
    assert_eq!(status("POST", &writer_path, &root, r#"["fly"]"#), 412);
    assert_eq!(status("POST", &writer_path, &root, r#"["produce"]"#), 204);
    assert_eq!(writer.produce("t", 2, "p"), Ok(()));
    denied(writer.subscribe("t", "s", SubType::Shared, 3));
    denied(writer.produce("other/place/t", 4, "p"));
    // The produce right allows HTTP lookups but not statistics.
    let topic = "/admin/v2/persistent/public/default/t";
    assert_eq!(
        status("GET", &format!("{topic}/partitions"), &writer_bearer, ""),
        200
    );
    assert_eq!(
        status("GET", &format!("{topic}/stats"), &writer_bearer, ""),
        403
    );
    assert_eq!(status("GET", "/metrics", &writer_bearer, ""), 200);
    assert_eq!(status("GET", "/metrics", "", ""), 401);
    assert_eq!(status("POST", "/pelton/backup", &writer_bearer, ""), 403);
    assert_eq!(status("POST", "/pelton/backup", &root, ""), 412);
    assert_eq!(status("GET", "/admin/v2/brokers/health", "", ""), 200);
    assert_eq!(status("POST", &writer_path, &root, r#"["consume"]"#), 204);
    assert_eq!(writer.subscribe("t", "s", SubType::Shared, 6), Ok(()));
    writer.close_consumer(6);
    assert_eq!(status("POST", &writer_path, &root, r#"["admin"]"#), 204);
    assert_eq!(
        status("GET", &format!("{topic}/stats"), &writer_bearer, ""),
        200
    );
    denied(writer.produce("t", 5, "p"));
    let late = writer.try_ack(6, pelton_wire::commands::AckType::Individual, &[(1, 0)]);
    assert_eq!(late, Some(pelton_wire::ServerError::Authorization));
    assert_eq!(status("DELETE", &writer_path, &writer_bearer, ""), 204);
    assert_eq!(status("GET", permissions, &writer_bearer, ""), 403);
}

#[test]
fn expired_credentials_are_refreshed_or_close_the_connection() {
    let fixture = TokenServer::start(&[]);
    let short = fixture.token_with("root", &["--seconds", "3"]);
    let connect = |renews| Connect {
        feature_flags: Some(FeatureFlags {
            supports_auth_refresh: Some(renews),
            ..FeatureFlags::default()
        }),
        ..connect_with("token", short.as_bytes())
    };
    let mut clients = [true, true, false].map(|renews| {
        let mut client = Client::raw(&fixture.server);
        client.send(connect(renews));
        client.expect_connected();
        client
    });
    let [same, other, silent] = &mut clients;
    let new = [fixture.token("root"), fixture.token("other")];
    for (client, token) in [&mut *same, &mut *other].into_iter().zip(&new) {
        let is_challenge = |command: Command<'_>| match command {
            Command::AuthChallenge(request) => {
                let challenge = request
                    .challenge
                    .expect("the Java client requires a challenge");
                assert_eq!(challenge.auth_method_name, Some("token"));
                assert!(challenge.auth_data.is_some_and(|data| !data.0.is_empty()));
                Some(())
            }
            _ => None,
        };
        client.expect("AUTH_CHALLENGE", is_challenge);
        client.send(AuthResponse {
            response: Some(AuthData {
                auth_method_name: Some("token"),
                auth_data: Some(Secret(token.as_bytes())),
            }),
            ..AuthResponse::default()
        });
    }
    assert!(other.expect_auth_error().contains("another role"));
    silent.wait_closed();
    fixture.server.expect_log(&[&silent.peer(), "expired"]);
    same.ping();
}

#[test]
fn client_certificates_authenticate_on_both_ports() {
    let authority = Authority::new();
    let (cert, key) = authority.issue("server");
    let client = authority.issue("operator");
    let ca = authority.file();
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
    known.send(connect_with("tls", b""));
    known.expect_connected();
    assert_eq!(known.produce("t", 1, "p"), Ok(()));
    let without = Client::at(address, Some(authority.session(None)));
    let peer = without.peer();
    drop_after_handshake(without);
    server.expect_log(&[&peer, "closed"]);

    let status = |session: &mut ClientConnection, path| {
        let mut socket = admin_socket(&server);
        http(
            &mut rustls::Stream::new(session, &mut socket),
            "GET",
            path,
            &[("host", "localhost")],
            "",
        )
        .0
    };
    let topic = "/admin/v2/persistent/public/default/t/stats";
    assert_eq!(status(&mut authority.session(Some(&client)), topic), 200);
    let mut stranger = authority.issue("stranger");
    assert_eq!(status(&mut authority.session(Some(&stranger)), topic), 403);
    let other = Authority::new();
    stranger = other.issue("operator");
    let mut forged = authority.session(Some(&stranger));
    let mut socket = TcpStream::connect(address).expect("connect");
    let result = forged
        .complete_io(&mut socket)
        .and_then(|_| forged.complete_io(&mut socket));
    assert!(result.is_err(), "a certificate of another authority");
}

/// Starts the TLS handshake by sending a command, then reads until the connection fails.
fn drop_after_handshake(mut client: Client) {
    client.send(connect_with("tls", b""));
    let mut rest = Vec::new();
    let _ = client.stream.read_to_end(&mut rest);
}

#[test]
fn invalid_security_configuration_fails_at_startup() {
    let dir = tempfile::tempdir().expect("a directory");
    let secret = dir.path().join("secret");
    token(&["secret", text(&secret)]);
    let stderr = startup_error(&["--token-secret", text(&secret)]);
    assert!(stderr.contains("--superuser-roles"), "{stderr}");
    let stderr = startup_error(&["--tls-cert", text(&secret)]);
    assert!(stderr.contains("--tls-key"), "{stderr}");
    for flag in ["--token-audience=a", "--token-issuer=i"] {
        let stderr = startup_error(&[flag]);
        assert!(stderr.contains("--token-secret"), "{stderr}");
    }
    std::fs::write(&secret, "short").expect("write the file");
    let stderr = startup_error(&["--token-secret", text(&secret), "--superuser-roles", "*"]);
    assert!(stderr.contains("can be guessed"), "{stderr}");
}

#[test]
fn an_audience_must_match_and_so_must_a_configured_issuer() {
    let strict = TokenServer::start(&["--token-audience=a", "--token-issuer=i"]);
    let default = TokenServer::start(&[]);
    for (flags, bad_claim) in [
        (&["--audience=a", "--issuer=i"][..], None),
        (&["--audience=b", "--issuer=i"], Some("(aud)")),
        (&["--audience=a", "--issuer=j"], Some("(iss)")),
        (&["--issuer=i"], Some("(aud)")),
        (&["--audience=a"], Some("(iss)")),
    ] {
        let has_audience = flags[0].starts_with("--audience");
        let by_default = has_audience.then_some("--token-audience");
        for (fixture, bad_claim) in [(&strict, bad_claim), (&default, by_default)] {
            let token = fixture.token_with("root", flags);
            let (status, _) = fixture.request("GET", "/metrics", &format!("Bearer {token}"), "");
            assert_eq!(status, bad_claim.map_or(200, |_| 401), "{flags:?}");
            let mut client = Client::raw(&fixture.server);
            client.send(connect_with("token", token.as_bytes()));
            match bad_claim {
                Some(claim) => assert!(client.expect_auth_error().contains(claim)),
                None => client.expect_connected(),
            }
        }
    }
}
