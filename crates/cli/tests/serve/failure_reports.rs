//! Every failure gives a log line and a metric, and the health check follows it.

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use pelton_testkit::{Client, Server, TIMEOUT, binary, wait_for};
use pelton_wire::commands::{Command as Frame, SubType};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use serde_json::Value;

/// Starts a server from a shell that runs `setup` first.
fn start_after(setup: &str, flags: &[&str]) -> Server {
    let script = format!("{setup}; exec \"$0\" \"$@\"");
    Server::start_as(&["bash", "-c", &script, binary()], flags)
}

/// Starts a server under a seccomp filter that denies io_uring, as container runtimes do.
fn start_without_io_uring(flags: &[&str]) -> Server {
    let rules = [(nix::libc::SYS_io_uring_setup, Vec::new())].into();
    let deny = SeccompAction::Errno(nix::libc::EPERM.cast_unsigned());
    let arch = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, deny, arch).unwrap();
    let program = BpfProgram::try_from(filter).unwrap();
    // The filter applies to the thread that installs it, and to its children.
    let start = || {
        seccompiler::apply_filter(&program).unwrap();
        Server::start(flags)
    };
    std::thread::scope(|scope| scope.spawn(start).join().unwrap())
}

fn durable(dir: &Path) -> [&str; 3] {
    ["--durability=synced", "--data", dir.to_str().unwrap()]
}

#[track_caller]
pub(crate) fn metric(server: &Server, series: &str) -> u64 {
    let (_, page) = server.http("GET", "/metrics", "");
    let value = page.lines().find_map(|line| line.strip_prefix(series));
    value.expect(series).trim().parse().unwrap()
}

/// Returns the log line of a failure, which must also be counted.
#[track_caller]
fn reported(server: &Server, kind: &str) -> String {
    let series = format!("pelton_failures_total{{shard=\"0\",kind=\"{kind}\"}}");
    let line = server.expect_log(&[&format!("event=\"{kind}\"")]);
    assert!(metric(server, &series) > 0, "{series}");
    line
}

#[track_caller]
fn wait_for_health(server: &Server, status: u16, reason: &str) {
    wait_for(
        || match server.http("GET", "/admin/v2/brokers/health", "") {
            (actual, text) if actual == status && text.contains(reason) => Ok(()),
            other => Err(other),
        },
    );
}

/// Returns whether the message was receipted.
fn send(client: &mut Client, sequence: u64, payload: &[u8]) -> bool {
    client.publish(1, sequence, payload);
    let answer = client.find(|frame, _| match frame {
        Frame::SendReceipt(_) => Some(true),
        Frame::SendError(_) | Frame::CloseProducer(_) => Some(false),
        _ => None,
    });
    answer == Some(true)
}

/// Limits the file offset that the server may write at. It must ignore SIGXFSZ.
fn limit_file_size(server: &Server, limit: &str) {
    let flags = [
        format!("--pid={}", server.child.id()),
        format!("--fsize={limit}:"),
    ];
    assert!(
        Command::new("prlimit")
            .args(flags)
            .status()
            .unwrap()
            .success()
    );
}

/// Overwrites the stored `payload`, and returns its file and offset.
fn corrupt(dir: &Path, payload: &[u8]) -> (PathBuf, u64) {
    let files = fs::read_dir(dir.join("shard-0")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let segments = paths.filter(|path| path.extension().is_some_and(|it| it == "log"));
    let path = segments.min().unwrap();
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(&path)
        .unwrap();
    let mut bytes = vec![0; 1 << 18];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let offset = bytes
        .windows(payload.len())
        .position(|it| it == payload)
        .unwrap() as u64;
    file.write_all_at(b"????", offset).unwrap();
    file.sync_all().unwrap();
    (path, offset)
}

#[test]
fn a_poisoned_log_and_a_failed_metadata_write_are_reported() {
    let server = start_after("trap '' XFSZ", &["--durability=synced"]);
    let mut client = server.backlog(SubType::Shared, 1);
    wait_for_health(&server, 200, "ok");
    limit_file_size(&server, "1");
    assert!(Client::connected(&server).produce("new", 1, "q").is_err());
    assert!(!send(&mut client, 1, b"x"));
    assert!(metric(&server, "pelton_metadata_write_failures_total") > 0);
    server.expect_log(&["ERROR", "metadata_write_failed", ".redb"]);
    assert!(reported(&server, "log_poisoned").contains("shard-0/seg-"));
    wait_for_health(&server, 503, "shard 0: the log is poisoned");
    assert_eq!(metric(&server, "pelton_shard_healthy{shard=\"0\"}"), 0);
}

#[test]
fn health_recovers_when_segments_can_be_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&durable(dir.path()));
    let mut client = server.backlog(SubType::Shared, 1);
    let blocked = crate::block_segments::BlockedSegments::new(dir.path());
    let payload = vec![7; 256 << 10];
    assert!((1..4_000).any(|sequence| !send(&mut client, sequence, &payload)));
    assert!(reported(&server, "no_segment").contains("File exists"));
    wait_for_health(&server, 503, "no segment file can be created");
    drop(blocked);
    wait_for_health(&server, 200, "ok");
    server.expect_log(&["INFO", "log_resumed"]);
}

#[test]
fn a_renamed_directory_is_followed_and_the_loss_of_the_servers_store_is_reported() {
    let root = tempfile::tempdir().unwrap();
    let [dir, moved] = ["data", "moved"].map(|name| root.path().join(name));
    let server = Server::start(&durable(&dir));
    fs::rename(&dir, &moved).unwrap();
    let mut client = server.backlog(SubType::Shared, 0);
    assert!(send(&mut client, 0, b"x") && !dir.exists());
    wait_for_health(&server, 200, "ok");
    assert!(reported(&server, "directory_moved").contains("/moved"));
    fs::remove_file(moved.join("server.redb")).unwrap();
    wait_for_health(&server, 503, "deleted or replaced");
    assert!(reported(&server, "files_lost").contains("data/server.redb was deleted"));
    assert!(!send(&mut client, 1, b"x"));
}

#[test]
fn a_cut_tail_and_a_damaged_entry_are_reported_with_file_and_offset() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&durable(dir.path()));
    let mut client = server.backlog(SubType::Shared, 0);
    for (sequence, payload) in (0..).zip(["to be damaged", "intact", "to be torn"]) {
        assert!(send(&mut client, sequence, payload.as_bytes()));
    }
    drop(server);
    let (path, offset) = corrupt(dir.path(), b"to be torn");
    // Later blocks would prove that the torn one had been synced.
    let block = offset / 4_096 * 4_096;
    let file = fs::File::options().write(true).open(&path);
    file.unwrap()
        .write_all_at(&[0; 16 << 10], block + 4_096)
        .unwrap();
    let server = Server::start(&durable(dir.path()));
    let place = format!("{} at offset ", path.display());
    let line = reported(&server, "tail_cut");
    assert!(line.contains(&format!("{place}{block} ")), "{line}");

    let (_, offset) = corrupt(dir.path(), b"to be damaged");
    let mut client = server.backlog(SubType::Shared, 0);
    client.flow(2, 10);
    assert_eq!(client.receive(), b"intact");
    let line = reported(&server, "damaged_entry");
    let (_, rest) = line.split_once(&place).expect(&line);
    let entry: u64 = rest.split(' ').next().unwrap().parse().unwrap();
    assert!((entry..entry + 200).contains(&offset), "{offset}: {line}");
    assert!(line.contains("public/default/t "), "{line}");
}

#[test]
fn a_failed_pin_is_reported() {
    let one_cpu = "taskset -pc $(cut -d' ' -f39 /proc/self/stat) $$ >/dev/null";
    let server = start_after(one_cpu, &["--pin", "--shards=2"]);
    assert!(reported(&server, "pin_failed").contains("2 shards on 1 allowed CPUs"));
    wait_for_health(&server, 200, "ok");
}

#[test]
fn a_fallback_from_io_uring_is_reported_unless_the_pool_was_chosen() {
    let server = start_without_io_uring(&[]);
    assert!(reported(&server, "io_uring_fallback").contains("pread pool"));
    let server = start_without_io_uring(&["--disk=pread"]);
    let series = "pelton_failures_total{shard=\"0\",kind=\"io_uring_fallback\"}";
    assert_eq!(metric(&server, series), 0);
}

#[test]
fn json_lines_have_time_and_level_and_escaped_text() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("a\n\x1b[2J");
    let flags = ["--log-format=json", "--log-level=error"];
    let server = start_after("trap '' XFSZ", &[&flags[..], &durable(&data)].concat());
    limit_file_size(&server, "1");
    assert!(Client::connected(&server).produce("t", 1, "p").is_err());
    // The first line, because the one about the start is below the level.
    let line: Value = serde_json::from_str(&server.expect_log(&[])).unwrap();
    assert_eq!(line["level"], "ERROR");
    assert_eq!(line["event"], "metadata_write_failed");
    assert!(line["timestamp"].as_str().unwrap().ends_with('Z'));
    assert!(
        line["message"].as_str().unwrap().contains(r"a\n\u{1b}[2J"),
        "{line}"
    );
}

#[test]
fn a_full_stderr_blocks_neither_clients_nor_the_exit() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe").display().to_string();
    let fill = format!("dd if=/dev/zero of='{pipe}' oflag=nonblock 2>/dev/null");
    let mut server = start_after(&format!("mkfifo '{pipe}'; exec 2<>'{pipe}'; {fill}"), &[]);
    server.reload();
    for _ in 0..150 {
        let mut client = Client::raw(&server);
        client.write(&[0xff; 8]);
        client.wait_closed();
    }
    drop(server.backlog(SubType::Shared, 3));
    assert!(metric(&server, "pelton_log_lines_suppressed_total") >= 50);
    let topic = "/admin/v2/persistent/public/default/t?force=true";
    server.update("DELETE", topic, "");
    server.terminate();
    assert!(
        server
            .stdout
            .recv_timeout(TIMEOUT)
            .unwrap()
            .starts_with("clean shutdown")
    );
    assert!(server.child.wait().unwrap().success());
}

#[test]
fn data_is_accessible_to_its_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let server = start_after("umask 0", &durable(&data));
    server.backlog(SubType::Shared, 1);
    drop(server);
    let mut paths = vec![data];
    let mut files = 0;
    while let Some(path) = paths.pop() {
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{path:?}");
        match fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => files += 1,
        }
    }
    assert!(files >= 4, "the lock, two stores and a segment");
}

#[test]
fn pelton_disk_wins_and_foreign_values_of_disk_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let driver = |pelton_disk: &str, disk: &str| {
        let mut check = Command::new(binary());
        check.arg("check").current_dir(&dir);
        let out = check
            .env("PELTON_DISK", pelton_disk)
            .env("DISK", disk)
            .output()
            .unwrap();
        let out = String::from_utf8(out.stdout).unwrap();
        let line = out.lines().find(|line| line.contains("disk driver"));
        line.expect(&out).to_owned()
    };
    assert!(!driver("", "50G").contains("50G"));
    assert!(driver("", "pread").contains("selected explicitly"));
    assert!(driver("pread", "uring").contains("selected explicitly"));
    assert!(driver("50G", "pread").contains("not \"50G\""));
}

#[test]
fn explain_reports_no_consumer_while_a_producer_runs() {
    let server = Server::start(&["--durability=written"]);
    let mut client = server.backlog(SubType::Shared, 0);
    client.close_consumer(2);
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            for _ in 0..300 {
                let (status, answer) = server.http("GET", "/pelton/explain", "");
                assert!(status == 429 || answer.contains("no_consumer"), "{answer}");
            }
        });
        for sequence in (0..).take_while(|_| !asking.is_finished()) {
            assert!(send(&mut client, sequence, b"x"));
        }
    });
}
