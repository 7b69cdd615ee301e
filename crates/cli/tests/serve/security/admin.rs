//! Failed logins on the admin port, and who may read a tenant.

use std::time::Duration;

use pelton_testkit::Request;

use super::{TokenServer, admin_socket, http};

const THROTTLED: &str = "too many failed logins";

/// The base64 of `root:hunter2`.
const WRONG_PASSWORD: &str = "Basic cm9vdDpodW50ZXIy";

#[test]
fn failed_logins_are_logged_without_their_credentials() {
    let fixture = TokenServer::start(&[]);
    for (header, reason) in [
        (WRONG_PASSWORD, "wrong password"),
        ("Bearer hunter2", "malformed JWT"),
        ("Bearer ", "the token is empty"),
        ("hunter2", "malformed Authorization header"),
    ] {
        let mut socket = admin_socket(&fixture.server);
        let peer = socket.local_addr().unwrap().to_string();
        let headers = [("host", "localhost"), ("authorization", header)];
        assert_eq!(http(&mut socket, "GET", "/metrics", &headers, "").0, 401);
        let parts = ["WARN", "admin_login_failed", &peer, reason];
        let line = fixture.server.expect_log(&parts);
        assert!(
            !line.contains("hunter2") && !line.contains("cm9v"),
            "{line}"
        );
    }
    let root = format!("Bearer {}", fixture.token("root"));
    let (_, metrics) = fixture.request("GET", "/metrics", &root, "");
    assert!(metrics.contains("{kind=\"unproven\"} 4\n"), "{metrics}");
}

#[test]
fn failed_logins_are_throttled_and_hold_up_only_tokens_and_passwords() {
    let fixture = TokenServer::start(&["--anonymous-role=guest", "--allowed-hosts=*"]);
    let root = format!("Bearer {}", fixture.token("root"));
    let get = |path, header| fixture.request("GET", path, header, "");
    for guess in ["Bearer guess", WRONG_PASSWORD] {
        // The count starts again every second, so guesses are sent in bursts.
        let has_seen_all = (0..100).any(|_| {
            let mut burst = [(); 30].map(|()| admin_socket(&fixture.server));
            let request = Request::new("GET", "/admin/v2/clusters")
                .header("host", "localhost")
                .header("authorization", guess);
            burst.iter_mut().for_each(|socket| request.write(socket));
            let answers = burst.map(|socket| request.response(socket).text()).concat();
            if !answers.contains(THROTTLED) {
                return false;
            }
            for path in ["/admin/v2/brokers/health", "/admin/v2/clusters"] {
                let (_, body) = get(path, "");
                assert!(!body.contains(THROTTLED), "{path}");
            }
            // Otherwise the answer would still tell a right guess from a wrong one.
            let (status, body) = get("/admin/v2/clusters", &root);
            status == 429 && body.contains(THROTTLED)
        });
        assert!(has_seen_all, "{guess} was not throttled");
        fixture.client("root").ping();
        let is_admitted = |_| {
            std::thread::park_timeout(Duration::from_millis(50));
            get("/admin/v2/clusters", &root).0 == 200
        };
        assert!((0..600).any(is_admitted), "the refusal has not ended");
    }
}

#[test]
fn only_superusers_and_its_administrators_read_a_tenant() {
    let fixture = TokenServer::start(&["--anonymous-role=guest", "--allowed-hosts=*"]);
    let call = |method, path: &str, role, body| {
        let header = format!("Bearer {}", fixture.token(role));
        fixture.request(method, &format!("/admin/v2/{path}"), &header, body)
    };
    for (method, path, body) in [
        ("PUT", "tenants/acme", r#"{"adminRoles":["boss"]}"#),
        ("PUT", "tenants/rival", r#"{"adminRoles":["stranger"]}"#),
        ("PUT", "namespaces/acme/ns", ""),
        ("POST", "namespaces/acme/ns/permissions/ops", r#"["admin"]"#),
    ] {
        assert_eq!(call(method, path, "root", body).0, 204, "{path}");
    }
    for (role, expected) in [
        ("root", 200),
        ("boss", 200),
        ("ops", 403),
        ("stranger", 403),
    ] {
        let (status, body) = call("GET", "tenants/acme", role, "");
        assert_eq!((status, body.contains("boss")), (expected, expected == 200));
    }
    let anonymous = fixture.request("GET", "/admin/v2/tenants/acme", "", "");
    assert_eq!(anonymous.0, 401);
    assert_eq!(call("POST", "tenants/acme", "boss", "{}").0, 403);
    for path in ["namespaces/acme/ns", "namespaces/acme/ns/permissions"] {
        assert_eq!(call("GET", path, "stranger", "").0, 403, "{path}");
    }
}
