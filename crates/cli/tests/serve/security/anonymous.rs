//! The role of clients without credentials.

use pelton_testkit::{Client, Request};

use super::*;

const PERMISSIONS: &str = "/admin/v2/namespaces/public/default/permissions/guest";

#[test]
fn a_client_without_credentials_has_only_the_granted_rights() {
    let it = TokenServer::start(&["--anonymous-role=guest", "--superuser-roles=*"]);
    let mut guest = Client::connected(&it.server);
    guest.send(pelton_wire::commands::WatchTopicList {
        namespace: "public/default",
        ..Default::default()
    });
    assert!(guest.response(0).unwrap_err().starts_with("Authorization"));
    let refusal = guest.produce("t", 1, "p").unwrap_err();
    assert!(
        refusal.starts_with("Authorization: role \"guest\""),
        "{refusal}"
    );
    assert_eq!(it.server.http("POST", PERMISSIONS, r#"["produce"]"#).0, 401);
    let anyone = format!("Bearer {}", it.token("anyone"));
    let response = it.server.send(
        Request::new("POST", PERMISSIONS)
            .header("authorization", &anyone)
            .body(r#"["produce"]"#),
    );
    assert_eq!(response.status, 204, "{}", response.head);
    assert_eq!(guest.produce("t", 1, "p"), Ok(()));
    assert!(guest.subscribe("t", "s", SubType::Shared, 2).is_err());
    assert_eq!(it.server.owner_of("t"), it.server.address);
    let mut java = Client::raw(&it.server);
    java.send(connect_with("none", b""));
    java.expect_connected();
}

#[test]
fn wrong_credentials_are_not_anonymous() {
    let it = TokenServer::start(&["--anonymous-role=guest"]);
    for (method, data) in [
        ("token", "x"),
        ("token", ""),
        ("tls", ""),
        ("sasl", ""),
        ("", "x"),
    ] {
        let mut client = Client::raw(&it.server);
        client.send(connect_with(method, data.as_bytes()));
        client.expect_auth_error();
    }
    assert_eq!(it.server.http("GET", "/metrics", "").0, 200);
    let response = it
        .server
        .send(Request::new("GET", "/metrics").header("authorization", "Bearer x"));
    assert_eq!(response.status, 401, "{}", response.head);
}

#[test]
fn the_admin_port_refuses_foreign_host_names() {
    let it = TokenServer::start(&["--anonymous-role=guest"]);
    let (status, body) = it.request("GET", "/metrics", "", "");
    assert!(
        status == 403 && body.contains("--allowed-hosts"),
        "{status} {body}"
    );
}

#[test]
fn the_role_needs_authentication() {
    let error = startup_error(&["--anonymous-role=guest"]);
    assert!(error.contains("--anonymous-role requires"), "{error}");
}
