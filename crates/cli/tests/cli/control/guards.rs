//! The life of a socket, and clients that misbehave.

use std::fs::{self, File, Permissions};
use std::io::{BufReader, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Barrier;

use pelton::Engine;
use pelton::error::OpenError;
use pelton_control::SOCKET_FILE;
use pelton_control::protocol::{REQUEST_BYTES_MAX, Request, read_response};
use pelton_control::report::peek::Query;
use pelton_testkit::{TIMEOUT, binary};
use tempfile::TempDir;

use super::fixture::{Cli, assert_has, output_of, small, with_backlog};

fn socket_path() -> (TempDir, PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("pelton.sock");
    (home, path)
}

fn open(path: &Path) -> Result<Engine, OpenError> {
    Engine::in_memory().control(path).open()
}

fn send(path: &Path, bytes: &[u8]) -> UnixStream {
    let mut stream = UnixStream::connect(path).unwrap();
    let _refused_early = stream.write_all(bytes);
    stream
}

fn refusal(stream: &UnixStream) -> String {
    read_response(BufReader::new(stream)).unwrap().unwrap_err()
}

#[test]
fn a_socket_is_private_and_lasts_until_the_shutdown_at_any_length_of_path() {
    let home = tempfile::tempdir().unwrap();
    let long = home.path().join("d".repeat(200));
    for dir in [home.path().join("short"), long.clone()] {
        let path = dir.join(SOCKET_FILE);
        let engine = small(&dir).control(true).open().unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o7777, 0o600);
        assert!(matches!(
            small(&dir).control(true).open(),
            Err(OpenError::Lock(_))
        ));
        Cli::dir(&dir).ok("explain");
        assert!(engine.shutdown(TIMEOUT).clean && !path.exists());
    }
    let path = long.join("s".repeat(255));
    let engine = open(&path).unwrap();
    assert_has(
        &open(&path).unwrap_err().to_string(),
        &["a running program uses it"],
    );
    Cli::dir(&path).ok("explain");
    drop(engine);
    Cli::dir(&path).fails("explain", "does not exist");
}

#[test]
fn exactly_one_engine_replaces_the_socket_of_a_crash() {
    let (home, path) = socket_path();
    for _ in 0..10 {
        // It never listens, so a process that another test is starting cannot keep it alive.
        let left =
            socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None).unwrap();
        left.bind(&socket2::SockAddr::unix(&path).unwrap()).unwrap();
        drop(left);
        Cli::dir(&path).fails("explain", "has stopped");
        let barrier = Barrier::new(3);
        let start = || {
            barrier.wait();
            open(&path)
        };
        let opened = std::thread::scope(|scope| {
            [start; 3]
                .map(|it| scope.spawn(it))
                .map(|it| it.join().unwrap())
        });
        assert_eq!(opened.iter().flatten().count(), 1, "{opened:?}");
        Cli::dir(&path).ok("explain");
    }
    assert_eq!(home.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_bad_path_is_refused_and_nothing_is_changed() {
    let (home, live) = socket_path();
    let _listener = UnixListener::bind(&live).unwrap();
    let [data, file] = ["data", "file"].map(|it| home.path().join(it));
    fs::write(&file, "kept").unwrap();
    for (path, cause) in [
        (live.clone(), "a running program uses it"),
        (file.clone(), "is not a socket"),
        (home.path().join("missing/s"), "No such file"),
        (data.join("s"), "inside the data directory"),
        (PathBuf::new(), "control socket"),
    ] {
        assert_has(
            &small(&data).control(path).open().unwrap_err().to_string(),
            &[cause],
        );
        assert_eq!(home.path().read_dir().unwrap().count(), 2);
    }
    assert_eq!(fs::read(&file).unwrap(), b"kept");
    Cli::dir(&file).fails("explain", "neither a data directory nor a socket");
    let error = Engine::in_memory().control(true).open().unwrap_err();
    assert_has(&error.to_string(), &["no data directory"]);
}

#[test]
fn an_engine_does_not_remove_the_socket_of_another() {
    let (_home, path) = socket_path();
    let first = open(&path).unwrap();
    fs::remove_file(&path).unwrap();
    let _second = open(&path).unwrap();
    drop(first);
    Cli::dir(&path).ok("explain");
}

#[test]
fn another_user_is_refused_whatever_the_mode() {
    let (home, path) = socket_path();
    let _engine = open(&path).unwrap();
    if path.metadata().unwrap().uid() != 0 {
        return crate::skip::skip("root", "only root can run a command as another user");
    }
    fs::set_permissions(&home, Permissions::from_mode(0o755)).unwrap();
    // That user may have no access to the build directory.
    let program = File::open(binary()).unwrap();
    for (mode, cause) in [
        (0o600, "permission denied"),
        (0o666, "only the program's user and root"),
    ] {
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let mut command = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
        command.uid(65_534).args(["explain", "--dir"]).arg(&path);
        assert_has(&output_of(&mut command).unwrap_err(), &[cause]);
    }
}

#[test]
fn a_bad_request_gets_its_cause() {
    let (_home, path) = socket_path();
    let _engine = open(&path).unwrap();
    let start = concat!("pelton ", env!("CARGO_PKG_VERSION"));
    for (request, cause) in [
        ("GET / HTTP/1.1\r\n".to_owned(), "use the `pelton` command"),
        (
            "pelton 0.0.1 anything\n".to_owned(),
            "this command is version 0.0.1",
        ),
        (format!("{start} \"delete\"\n"), "malformed"),
        (format!("{start} {}\n", "[".repeat(100_000)), "malformed"),
        (
            format!("{start} {}", " ".repeat(2 * REQUEST_BYTES_MAX)),
            "larger than the limit",
        ),
        (format!("{start} \"tra"), "incomplete"),
    ] {
        let stream = send(&path, request.as_bytes());
        let _ = stream.shutdown(Shutdown::Write);
        assert_has(&refusal(&stream), &[cause]);
    }
    Cli::dir(&path).ok("explain");
}

#[test]
fn slow_and_dead_clients_hold_up_nothing() {
    let (_home, path) = socket_path();
    let engine = open(&path).unwrap();
    with_backlog(&engine, "t", &[&"x".repeat(2 << 20)]);
    let peek = Request::Peek {
        topic: "t".into(),
        subscription: None,
        query: Query {
            count: 1,
            ..Query::default()
        },
    };
    drop(send(&path, &peek.encode()));
    let silent = Vec::from_iter((0..40).map(|_| send(&path, b"pel")));
    assert_has(&refusal(&silent[0]), &["commands are connected"]);
    let mut deaf = BufReader::new(send(&path, &peek.encode()));
    std::io::BufRead::fill_buf(&mut deaf).unwrap();
    assert_has(&Cli::dir(&path).ok("peek t"), &["xxx... and"]);

    assert_has(&refusal(&send(&path, b"pel")), &["did not arrive within"]);
    // The client that stopped reading has had the same time.
    assert_eq!(
        read_response(deaf).unwrap_err().kind(),
        ErrorKind::UnexpectedEof
    );
}

#[test]
fn a_request_that_waits_for_its_shard_delays_neither_others_nor_the_shutdown() {
    let (_home, path) = socket_path();
    let (engine, driver) = Engine::in_memory().control(&path).open_driven().unwrap();
    let (topic, subscription) = (None, None);
    let mut waiting = send(
        &path,
        &Request::Trace {
            topic,
            subscription,
        }
        .encode(),
    );
    assert_has(&refusal(&send(&path, b"?")), &["control socket"]);
    drop((engine, driver));
    assert!(!path.exists());
    let mut response = String::new();
    waiting.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("error"), "{response}");
}
