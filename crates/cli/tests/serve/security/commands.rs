//! The binary as a client, with TLS, tokens and client certificates.

use pelton_testkit::Server;

use super::{Authority, TokenServer, text};
use crate::bench::workloads::verified;
use crate::commands::{error, ok};

fn tls_flags(identity: &(std::path::PathBuf, std::path::PathBuf)) -> Vec<&str> {
    let files = [
        "--tls-cert",
        text(&identity.0),
        "--tls-key",
        text(&identity.1),
    ];
    [
        &files[..],
        &[
            "--listen-tls",
            "127.0.0.1:0",
            "--advertised-host",
            "localhost",
            "--shards",
            "2",
        ],
    ]
    .concat()
}

/// Returns the Pulsar and the admin URL, under the name that the certificate has.
fn urls(server: &Server) -> [String; 2] {
    [("pulsar+ssl", "pulsar+ssl"), ("https", "http")].map(|(scheme, listed)| {
        format!(
            "{scheme}://{}",
            server.address_of(listed).replace("127.0.0.1", "localhost")
        )
    })
}

#[test]
fn commands_and_workloads_use_tls_and_a_token() {
    let authority = Authority::new();
    let fixture = TokenServer::start(&tls_flags(&authority.issue("server")));
    let (server, [url, admin]) = (&fixture.server, urls(&fixture.server));
    let token = authority.dir.path().join("token");
    std::fs::write(&token, fixture.token("root")).unwrap();
    let trust = format!("--tls-ca {}", text(&authority.file()));
    let token = format!("--token {}", text(&token));
    ok(
        server,
        &format!("produce t hello --url {url} {trust} {token}"),
    );
    assert_eq!(
        ok(
            server,
            &format!("consume t -n 1 --url {url} {trust} {token}")
        ),
        "hello\n"
    );
    let workload = "--partitions 4 --size 100KiB --duration 300ms --json";
    verified(&ok(
        server,
        &format!("bench run --target {url} --admin {admin} {trust} {token} {workload}"),
    ));
    assert_eq!(
        ok(
            server,
            &format!("topics list --url {admin} {trust} {token}")
        )
        .lines()
        .count(),
        1
    );
    for command in [
        format!("produce t x --url {url}"),
        format!("topics list --url {admin}"),
    ] {
        assert!(error(server, &format!("{command} {trust}"), b"").contains("--token"));
        assert!(error(server, &format!("{command} {token}"), b"").contains("--tls-ca"));
    }
}

#[test]
fn a_client_certificate_authenticates() {
    let authority = Authority::new();
    let (identity, ca, (cert, key)) = (
        authority.issue("server"),
        authority.file(),
        authority.issue("root"),
    );
    let flags = ["--tls-client-ca", text(&ca), "--superuser-roles", "root"];
    let server = Server::start(&[tls_flags(&identity), flags.into()].concat());
    let [url, admin] = urls(&server);
    let files = format!(
        "--tls-ca {} --tls-cert {} --tls-key {}",
        text(&ca),
        text(&cert),
        text(&key)
    );
    ok(&server, &format!("produce t hello --url {url} {files}"));
    assert_eq!(
        ok(&server, &format!("topics list --url {admin} {files}"))
            .lines()
            .count(),
        1
    );
}
