//! Startup failures: their messages and side effects.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use pelton_testkit::{Server, binary, refused_start};

pub(crate) fn serve_once(data: &Path, shards: &str) {
    let data = data.to_str().expect("UTF-8");
    Server::start(&["--data", data, "--shards", shards]).stop();
}

pub(crate) fn check_refused(data: &Path, flags: &[&str], expected: &str) {
    let stderr = refused_start(data, flags).stderr;
    assert!(stderr.contains(expected), "{stderr}");
}

#[test]
fn a_start_without_its_ports_or_keys_adds_no_shards() {
    let data = tempfile::tempdir().expect("a directory");
    serve_once(data.path(), "1");
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let busy = taken.local_addr().expect("bound").to_string();
    for (flag, value) in [
        ("--listen", busy.as_str()),
        ("--admin", busy.as_str()),
        ("--token-secret", "no-such.key"),
        ("--advertised-host", "a:1"),
    ] {
        check_refused(data.path(), &["--shards", "4", flag, value], value);
    }
    assert!(!data.path().join("shard-1").exists());
    serve_once(data.path(), "1");
}

#[test]
fn fewer_shards_and_the_remedy_for_a_truncated_catalog_work() {
    let data = tempfile::tempdir().expect("a directory");
    serve_once(data.path(), "2");
    serve_once(data.path(), "1");
    let path = data.path().join("server.redb");
    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, &whole[..1_000]).expect("writable");
    check_refused(data.path(), &["--shards", "2"], "a copy, or move it away");
    std::fs::remove_file(&path).unwrap();
    let report = pelton::repair::repair(data.path()).unwrap();
    assert_eq!(report.server_store, Some("missing"));
    serve_once(data.path(), "2");
}

#[test]
fn a_damaged_page_of_either_store_is_one_line_with_a_remedy() {
    let data = tempfile::tempdir().expect("a directory");
    serve_once(data.path(), "1");
    for name in ["server.redb", "meta.redb"] {
        let path = data.path().join(name);
        let intact = std::fs::read(&path).unwrap();
        let mut refused = 0;
        let pages = intact.chunks(4_096).zip((0..).step_by(4_096));
        for (_, at) in pages.filter(|(page, _)| page[0] != 0) {
            let mut bytes = intact.clone();
            bytes[at + 2..at + 64].fill(0xee);
            std::fs::write(&path, bytes).unwrap();
            let mut verify = Command::new(binary());
            let verified = verify.args(["log", "verify"]).arg(data.path()).output();
            let verified = verified.unwrap();
            assert!(!format!("{verified:?}").contains("panic"), "{verified:?}");
            // The page may be one that is no longer used.
            if !verified.status.success() {
                refused += 1;
                let stderr = refused_start(data.path(), &[]).stderr;
                let lines = stderr.lines().filter(|it| !it.contains(" INFO "));
                let [line] = Vec::from_iter(lines)[..] else {
                    panic!("{stderr}");
                };
                assert!(line.contains(&format!("{name}: damaged")), "{line}");
                assert!(line.contains("`pelton log repair`"), "{line}");
            }
        }
        assert!(refused >= 2, "{name}: {refused}");
        std::fs::write(&path, intact).unwrap();
    }
}

#[test]
fn a_missing_or_empty_catalog_is_noticed_until_it_is_restored() {
    let data = tempfile::tempdir().expect("a directory");
    // A directory that only the library has used never had one.
    drop(pelton::Engine::builder(data.path()).open().unwrap());
    serve_once(data.path(), "1");
    let path = data.path().join("server.redb");
    let whole = std::fs::read(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    drop(pelton::Engine::builder(data.path()).open().unwrap());
    for part in ["server.redb is missing", "`pelton log repair`"] {
        check_refused(data.path(), &[], part);
    }
    std::fs::write(&path, []).unwrap();
    check_refused(data.path(), &[], "missing or empty");
    std::fs::write(&path, whole).unwrap();
    serve_once(data.path(), "1");
}

#[test]
fn a_segment_must_hold_the_largest_message() {
    let data = tempfile::tempdir().expect("a directory");
    check_refused(
        data.path(),
        &["--segment-bytes=9999999"],
        "multiple of 4096",
    );
    let limit = "--max-message-bytes=196608";
    check_refused(
        data.path(),
        &[limit, "--segment-bytes=323584"],
        "at least 327680",
    );
    let server = Server::start(&[limit, "--segment-bytes=327680", "--durability=synced"]);
    let mut client = server.backlog(pelton_wire::commands::SubType::Exclusive, 0);
    for sequence in 0..4 {
        client.publish(1, sequence, &vec![7; 196_608]);
        client.receipt(sequence);
    }
}
