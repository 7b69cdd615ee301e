//! `pelton backup` and its route.

use std::path::Path;
use std::process::{Command, Output};

use pelton_testkit::{Client, Server, binary};
use pelton_wire::commands::{AckType, SubType};

const PARTITIONS: &str = "/admin/v2/persistent/public/default/p/partitions";

fn serve(data: &Path) -> Server {
    Server::start(&[
        &format!("--data={}", data.display()),
        "--shards=2",
        "--balance=false",
        "--durability=synced",
        "--max-message-bytes=1024",
        "--segment-bytes=1048576",
    ])
}

/// Runs `pelton backup copy` in `dir`.
fn backup(server: &Server, dir: &Path) -> Output {
    let url = format!("--url=http://{}", server.address_of("http"));
    let mut command = Command::new(binary());
    command
        .args(["backup", "copy", &url])
        .current_dir(dir)
        .output()
        .unwrap()
}

#[test]
fn a_backup_of_a_server_is_served_with_its_messages_and_its_catalog() {
    let dir = tempfile::tempdir().unwrap();
    let server = serve(&dir.path().join("data"));
    server.update("PUT", PARTITIONS, "3");
    let mut client = server.backlog(SubType::Shared, 5);
    let output = backup(&server, dir.path());
    assert!(
        output.status.success() && output.stdout.starts_with(b"wrote "),
        "{output:?}"
    );
    client.publish(1, 5, &[5]);
    client.receipt(5);
    server.update("POST", PARTITIONS, "4");

    let again = backup(&server, dir.path());
    let reason = String::from_utf8_lossy(&again.stderr);
    assert!(
        again.status.code() == Some(1) && reason.contains("copy exists"),
        "{again:?}"
    );

    let copy = serve(&dir.path().join("copy"));
    assert_eq!(copy.get(PARTITIONS)["partitions"], 3);
    assert_eq!(copy.stat("msgBacklog"), 5);
    let mut client = Client::for_topic(&copy, "t");
    client.subscribe("t", "s", SubType::Shared, 1).unwrap();
    client.flow(1, 5);
    (0..5).for_each(|number| assert_eq!(client.receive().last(), Some(&number)));
}

#[test]
fn ids_after_a_restore_are_above_all_that_clients_have_acked() {
    let dir = tempfile::tempdir().unwrap();
    let server = serve(&dir.path().join("data"));
    drop(server.backlog(SubType::Exclusive, 0));
    assert!(backup(&server, dir.path()).status.success());
    drop(server);

    let server = serve(&dir.path().join("data"));
    let mut client = server.backlog(SubType::Exclusive, 3);
    client.flow(2, 3);
    let [.., acked] = [(); 3].map(|()| client.receive_id());
    assert_eq!(client.try_ack(2, AckType::Cumulative, &[acked]), None);
    drop(server);

    let restored = serve(&dir.path().join("copy"));
    let mut client = restored.backlog(SubType::Exclusive, 5);
    // A client repeats its last ack when it reconnects.
    client.try_ack(2, AckType::Cumulative, &[acked]);
    assert_eq!(restored.stat("msgBacklog"), 5);
    client.flow(2, 5);
    let ids = [(); 5].map(|()| client.receive_id());
    assert!(ids.iter().all(|&id| id > acked), "{ids:?} after {acked:?}");
}

#[test]
fn a_bad_request_for_a_backup_names_its_fault() {
    let dir = tempfile::tempdir().unwrap();
    let server = serve(dir.path());
    let to = |path: &Path| serde_json::json!({ "path": path }).to_string();
    for (body, status, reason) in [
        (String::new(), 412, "expected"),
        (to(Path::new("copy")), 412, "not an absolute path"),
        (
            to(&dir.path().join("copy")),
            412,
            "inside the data directory",
        ),
        (to(dir.path()), 409, "exists"),
    ] {
        let response = server.http("POST", "/pelton/backup", &body);
        assert!(
            response.0 == status && response.1.contains(reason),
            "{response:?}"
        );
    }
    assert_eq!(server.http("GET", "/pelton/backup", "").0, 405);
}
