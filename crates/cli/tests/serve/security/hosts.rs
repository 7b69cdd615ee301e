//! The `Host` and `Origin` checks of the admin port.

use pelton_testkit::{Client, Server};

use super::{TokenServer, admin_socket, http};

fn status(server: &Server, host: &str, origin: &str) -> u16 {
    let headers = [("host", host), ("origin", origin)];
    http(
        &mut admin_socket(server),
        "GET",
        "/pelton/overview",
        &headers,
        "",
    )
    .0
}

#[test]
fn dns_rebinding_cannot_delete_a_topic() {
    let server = Server::start(&[]);
    assert_eq!(Client::connected(&server).produce("t", 1, "p"), Ok(()));
    let path = "/admin/v2/persistent/public/default/t?force=true";
    let headers = [("host", "other.test"), ("origin", "http://other.test")];
    let (status, body) = http(&mut admin_socket(&server), "DELETE", path, &headers, "");
    assert_eq!(status, 403);
    assert!(
        body.contains("other.test") && body.contains("--allowed-hosts"),
        "{body}"
    );
    assert_eq!(server.get("/pelton/overview")["topicsTotal"], 1);
}

#[test]
fn reads_require_a_known_host() {
    let server = Server::start(&["--advertised-host", "broker.test"]);
    for host in [
        "localhost",
        "LOCALHOST.:9",
        "a.localhost",
        "127.0.0.1:9",
        "[::1]:9",
        "broker.test:9",
    ] {
        assert_eq!(
            status(&server, host, &format!("http://{host}")),
            200,
            "{host}"
        );
    }
    assert_eq!(status(&server, "", ""), 200);
    for host in [
        "other.test:9",
        "localhost.other.test",
        "127.0.0.1.other.test",
        "notlocalhost",
        "é.test",
    ] {
        assert_eq!(status(&server, host, ""), 403, "{host}");
    }
    for origin in ["null", "http://localhost:10", "http://é.test"] {
        assert_eq!(status(&server, "localhost:9", origin), 403, "{origin}");
    }
}

#[test]
fn allowed_hosts_admits_proxies() {
    let server = Server::start(&["--allowed-hosts", "Proxy.test, second.test:8443"]);
    for (host, origin, expected) in [
        ("proxy.test:9", "https://proxy.test:9", 200),
        ("localhost", "https://proxy.test", 200),
        ("second.test", "https://second.test:8443", 200),
        ("localhost", "https://proxy.test:9", 403),
        ("proxy.test", "https://other.test", 403),
        ("other.test", "", 403),
    ] {
        assert_eq!(status(&server, host, origin), expected, "{host} {origin}");
    }
    let any = Server::start(&["--allowed-hosts", "*"]);
    assert_eq!(status(&any, "other.test", ""), 200);
    assert_eq!(status(&any, "localhost", "http://other.test"), 403);
    let authenticated = TokenServer::start(&["--allowed-hosts", "proxy.test"]);
    assert_eq!(status(&authenticated.server, "proxy.test", ""), 401);
    assert_eq!(status(&authenticated.server, "other.test", ""), 403);
}
