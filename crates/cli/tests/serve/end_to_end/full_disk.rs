//! Admin requests that an operator needs on a full disk.

use pelton_testkit::{Server, binary};
use pelton_wire::commands::SubType;

use super::disk::Disk;

#[test]
fn a_forced_deletion_needs_no_space_for_an_intent() {
    let mut disk = match Disk::mount() {
        Ok(disk) => disk,
        Err(error) => return crate::skip::skip("mount", format!("no full disk: {error}")),
    };
    let launcher = disk.launcher();
    let command = Vec::from_iter(launcher.split(' ').chain([binary()]));
    // A memory topic, so that only the write to server.redb can fail.
    let server = Server::start_as(&command, &["--data", disk.path().to_str().unwrap()]);
    let _attached = server.backlog(SubType::Shared, 1);
    disk.fill(0);
    let topics = "/admin/v2/persistent/public/default";
    let (status, body) = server.http("DELETE", &format!("{topics}/t?force=true"), "");
    assert_eq!(status, 204, "{body}");
    assert_eq!(server.get(topics), serde_json::json!([]));
    server.expect_log(&["metadata_write_failed", "server.redb"]);
}
