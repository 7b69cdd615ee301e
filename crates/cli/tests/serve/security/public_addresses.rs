//! An address that other hosts can reach needs authentication, or the flag that does without.

use std::path::Path;
use std::process::Command;

use pelton::Engine;
use pelton::error::ErrorKind;
use pelton::server::{Server as Embedded, ServerBuilder};
use pelton_testkit::{Server, binary, serve};

use super::{Authority, TokenServer, startup_error, text};
use crate::failed::Failed;
use crate::skip::skip;

/// Reserved for documentation. No host has it, so a server that passes the check fails to bind it.
const PUBLIC: &str = "192.0.2.1:0";

/// Runs a program in a network of its own, which nothing else can reach.
const ISOLATED: [&str; 3] = ["unshare", "--map-root-user", "--net"];

#[test]
fn each_port_is_refused_without_authentication() {
    let authority = Authority::new();
    let (cert, key) = authority.issue("server");
    let keys = TokenServer::start(&[]);
    let tokens = [
        "--token-secret",
        text(&keys.secret),
        "--superuser-roles=root",
    ];
    for port in ["--listen", "--listen-tls", "--admin"] {
        let flags = [
            port,
            PUBLIC,
            "--tls-cert",
            text(&cert),
            "--tls-key",
            text(&key),
        ];
        let error = startup_error(&flags);
        assert!(
            error.contains(PUBLIC) && error.contains("--no-authentication"),
            "{port}: {error}"
        );
        for remedy in [&["--no-authentication"][..], &tokens] {
            let error = startup_error(&[&flags, remedy].concat());
            assert!(error.contains("cannot listen on"), "{port}: {error}");
        }
    }
    let error = startup_error(&[&tokens[..], &["--no-authentication"]].concat());
    assert!(error.contains("cannot be used with"), "{error}");
}

#[test]
fn an_embedded_server_has_the_same_rule() {
    let engine = Engine::in_memory().open().unwrap();
    let start = |builder: ServerBuilder| builder.start(&engine).unwrap_err();
    for builder in [
        Embedded::builder().pulsar(PUBLIC),
        Embedded::builder().admin(PUBLIC),
    ] {
        let error = start(builder.clone());
        assert!(
            error.failed_with(ErrorKind::Invalid, "no_authentication"),
            "{error}"
        );
        let error = start(builder.no_authentication(true));
        assert!(
            error.failed_with(ErrorKind::Io, "cannot listen on"),
            "{error}"
        );
    }
}

#[test]
fn an_embedded_server_accepts_the_tokens_of_its_audience() {
    let (keys, engine) = (TokenServer::start(&[]), Engine::in_memory().open().unwrap());
    let builder = Embedded::builder()
        .admin("127.0.0.1:0")
        .superuser_roles(["root"]);
    let server = builder
        .token_secret(&keys.secret)
        .token_audience("a")
        .start(&engine)
        .unwrap();
    for (audience, status) in [("--audience=a", 200), ("--audience=b", 401)] {
        let bearer = format!("Bearer {}", keys.token_with("root", &[audience]));
        let request =
            pelton_testkit::Request::new("GET", "/metrics").header("authorization", &bearer);
        let response = request.send(&server.admin_addr().unwrap().to_string());
        assert_eq!(response.status, status, "{audience}");
    }
}

fn isolated(data: &Path, address: &str) -> Command {
    let script = r#"ip link set lo up && exec "$@""#;
    let mut command = serve(
        &[&ISOLATED[..], &["sh", "-c", script, "sh", binary()]].concat(),
        data,
    );
    command.args([
        "--listen",
        address,
        "--admin",
        address,
        "--durability=memory",
    ]);
    command
}

#[test]
fn a_wildcard_address_needs_the_flag_and_still_checks_the_host() {
    let script = "ip link set lo up && command -v nsenter && command -v curl";
    let probe = Command::new(ISOLATED[0])
        .args(&ISOLATED[1..])
        .args(["sh", "-c", script])
        .output();
    if !probe.as_ref().is_ok_and(|it| it.status.success()) {
        return skip("a network namespace", format!("{probe:?}"));
    }
    let data = tempfile::tempdir().unwrap();
    for address in ["0.0.0.0:0", "[::]:0"] {
        Server::spawn(&mut isolated(data.path(), address)).expect_log(&["--no-authentication"]);
    }
    let server = Server::run(isolated(data.path(), "0.0.0.0:0").arg("--no-authentication"));
    let url = format!(
        "http://{}/metrics",
        server.address_of("http").replace("0.0.0.0", "127.0.0.1")
    );
    for (host, status) in [("localhost", "200"), ("other.test", "403")] {
        let output = Command::new("nsenter")
            .args(["--preserve-credentials", "--user", "--net", "--target"])
            .arg(server.child.id().to_string())
            .args([
                "curl",
                "-s",
                "--noproxy",
                "*",
                "-o",
                "/dev/null",
                "-w",
                "%{http_code}",
            ])
            .args(["-H", &format!("host: {host}"), &url])
            .output()
            .unwrap();
        assert_eq!(output.stdout, status.as_bytes(), "{host}: {output:?}");
    }
}
