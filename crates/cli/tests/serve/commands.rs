//! The commands that use a running server: produce, consume, topics, subscriptions and trace.

use std::io::{BufRead as _, BufReader, PipeReader, PipeWriter, Write as _};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Output, Stdio};

use pelton_shard::has_lost_reader;
use pelton_testkit::{Server, Signal, binary, send_signal, wait_until};
use pelton_wire::commands::SubType;
use serde_json::{Value, json};

/// A name that would clear the screen and set the window title.
const HOSTILE: &str = "a\x1b[2J\x1b]0;b\x07\u{9b}c";

/// Starts the binary with the server's addresses in its environment.
pub(crate) fn start(server: &Server, args: &[&str]) -> Child {
    start_with_stdout(server, args, Stdio::piped())
}

fn start_with_stdout(server: &Server, args: &[&str], stdout: Stdio) -> Child {
    let mut command = Command::new(binary());
    command.env("PELTON_URL", format!("pulsar://{}", server.address));
    command.env(
        "PELTON_ADMIN_URL",
        format!("http://{}", server.address_of("http")),
    );
    command
        .args(args)
        .stdin(Stdio::piped())
        .stdout(stdout)
        .stderr(Stdio::piped());
    command.spawn().expect("run the binary")
}

fn run(server: &Server, args: &[&str], input: &[u8]) -> Output {
    let mut child = start(server, args);
    // A command that fails stops reading.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap()
}

pub(crate) fn succeed(server: &Server, args: &[&str], input: &[u8]) -> String {
    let output = run(server, args, input);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn ok(server: &Server, line: &str) -> String {
    succeed(server, &Vec::from_iter(line.split(' ')), b"")
}

/// Returns the one line of a failure.
pub(crate) fn error(server: &Server, line: &str, input: &[u8]) -> String {
    let output = run(server, &Vec::from_iter(line.split(' ')), input);
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(
        !output.status.success() && text.lines().count() == 1,
        "{line}: {text}"
    );
    text
}

fn objects(text: &str) -> Vec<Value> {
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn backlog(server: &Server, topic: &str) -> Value {
    objects(&ok(server, &format!("subscriptions list {topic} --json")))[0]["s"]["msgBacklog"].take()
}

#[test]
fn a_new_user_gets_from_serve_to_a_consumed_message() {
    let server = Server::start(&["--durability", "synced"]);
    assert_eq!(
        ok(&server, "produce orders hello"),
        "stored 1 message in persistent://public/default/orders\n"
    );
    for _reading_removes_nothing in 0..2 {
        assert_eq!(ok(&server, "consume orders -n 1"), "hello\n");
    }
    assert_eq!(
        ok(&server, "topics list"),
        "persistent://public/default/orders\n"
    );
    assert!(ok(&server, "topics stats orders").contains("published   1 message\n"));
}

#[test]
fn a_subscription_acks_exactly_what_was_printed() {
    let server = Server::start(&[]);
    let lines = String::from_iter((0..2_500).map(|number| format!("{number}\n")));
    succeed(&server, &["produce", "t"], lines.as_bytes());
    let first = ok(&server, "consume t -s s -n 1200");
    assert_eq!(backlog(&server, "t"), 1_300);
    assert_eq!(first + &ok(&server, "consume t -s s -n 1300"), lines);
    assert!(error(&server, "consume t -s s -n 1 --idle 50ms", b"").contains("only 0 of 1"));
}

#[test]
fn a_reader_at_the_end_misses_nothing_while_it_is_detached() {
    let server = Server::start(&["--durability", "written"]);
    ok(&server, "produce t old");
    let reader = start(
        &server,
        &[
            "consume", "t", "--from", "latest", "-n", "2", "--idle", "60s",
        ],
    );
    let stats = "/admin/v2/persistent/public/default/t/stats";
    while !server
        .get(stats)
        .to_string()
        .contains(r#""availablePermits":2"#)
    {}
    send_signal(&reader, Signal::SIGSTOP);
    server.update("PUT", "/admin/v2/persistent/public/default/t/unload", "");
    ok(&server, "produce t missed last");
    send_signal(&reader, Signal::SIGCONT);
    assert_eq!(reader.wait_with_output().unwrap().stdout, b"missed\nlast\n");
}

#[test]
fn a_subscription_prints_to_a_pipe_only_if_it_is_told_what_to_ack() {
    let server = Server::start(&[]);
    ok(&server, "subscriptions create t s");
    ok(&server, "produce t one two three");
    let args = ["consume", "t", "-s", "s", "--idle", "1s"];
    let (socket, _peer) = UnixStream::pair().unwrap();
    for stdout in [Stdio::piped(), OwnedFd::from(socket).into()] {
        let output = start_with_stdout(&server, &args, stdout)
            .wait_with_output()
            .unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{text}");
        assert!(text.contains("--count") && text.contains("--ack"), "{text}");
        assert_eq!(backlog(&server, "t"), 3);
    }
    assert_eq!(ok(&server, "consume t -s s -n 1"), "one\n");
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut consumer = start_with_stdout(&server, &args[..4], file.reopen().unwrap().into());
    wait_until(|| backlog(&server, "t") == 0);
    consumer.kill().unwrap();
    consumer.wait().unwrap();
    assert_eq!(std::fs::read(file.path()).unwrap(), b"two\nthree\n");
}

/// Starts a consumer of `topic`, and returns it with both ends of the pipe that it prints to.
fn consume_into_pipe(server: &Server, topic: &str) -> (Child, PipeReader, PipeWriter) {
    let (reader, writer) = std::io::pipe().unwrap();
    let stdout = writer.try_clone().unwrap().into();
    let consumer = start_with_stdout(server, &["consume", topic, "-s", "s", "--ack"], stdout);
    (consumer, reader, writer)
}

/// Closes a pipe, and waits until writers can see that.
///
/// A process that another test is starting has a copy of every descriptor until it calls `exec`, so
/// the pipe can stay open for a while after its reader is dropped here.
fn close_pipe(reader: PipeReader, writer: &PipeWriter) {
    drop(reader);
    wait_until(|| has_lost_reader(writer));
}

#[test]
fn a_closed_pipe_leaves_messages_unacked() {
    let server = Server::start(&[]);
    let (mut consumer, reader, writer) = consume_into_pipe(&server, "t");
    close_pipe(reader, &writer);
    ok(&server, "produce t one");
    assert!(consumer.wait().unwrap().success());
    assert_eq!(backlog(&server, "t"), 1);
}

#[test]
fn a_pipe_that_closes_after_acks_is_reported() {
    let server = Server::start(&[]);
    for (name, is_closed) in [("a", true), ("b", false)] {
        ok(&server, &format!("produce {name} one two"));
        let (consumer, reader, writer) = consume_into_pipe(&server, name);
        wait_until(|| backlog(&server, name) == 0);
        if is_closed {
            close_pipe(reader, &writer);
        }
        send_signal(&consumer, Signal::SIGTERM);
        let errors = String::from_utf8(consumer.wait_with_output().unwrap().stderr).unwrap();
        assert_eq!(errors.contains("use --count"), is_closed, "{errors}");
    }
}

#[test]
fn json_copies_keys_properties_and_binary_payloads_between_partitioned_topics() {
    let server = Server::start(&["--shards", "2"]);
    ok(&server, "topics create a --partitions 3");
    let sent = [
        json!({ "key": "k", "payload": "é\n\u{9b}", "properties": { "p": "1" }, "event_time_ms": 5 }),
        json!({ "key": "k", "payload_base64": "/wA=", "properties": {} }),
        json!({ "key_base64": "/w==", "payload": "", "properties": {} }),
    ];
    let input = String::from_iter(sent.iter().map(|it| format!("{it}\n")));
    let receipts = objects(&succeed(
        &server,
        &["produce", "a", "--from-json", "--json"],
        input.as_bytes(),
    ));
    let partition = |index: u64| &receipts.iter().find(|it| it["index"] == index).unwrap()["topic"];
    assert_eq!(partition(0), partition(1));
    let printed = ok(&server, "consume a -n 3 --json");
    assert!(!printed.contains('\u{9b}'));
    succeed(
        &server,
        &["produce", "b", "--from-json"],
        printed.as_bytes(),
    );
    let mut copied = objects(&ok(&server, "consume b -n 3 --json"));
    for object in copied.iter_mut().filter_map(Value::as_object_mut) {
        object.retain(|name, _| {
            !["id", "topic", "publish_time_ms", "redeliveries"].contains(&&**name)
        });
    }
    copied.sort_by_key(|it| it["key"].is_null());
    assert_eq!(copied, sent);
    assert_eq!(
        objects(&ok(&server, "topics list --json"))[0]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[test]
fn bad_input_names_its_line_and_what_was_stored() {
    let server = Server::start(&["--max-message-bytes", "1KiB"]);
    let text = error(
        &server,
        "produce t",
        format!("a\n{}\nc\n", "b".repeat(1_025)).as_bytes(),
    );
    assert!(
        text.contains("line 2: it is larger") && text.contains("stored 1 message"),
        "{text}"
    );
    assert!(error(&server, "produce t --from-json", b"\n{\n").contains("line 2"));
    assert!(error(&server, "produce t --file /dev/zero", b"").contains("limit of 1024"));
    let large_property = format!("produce t x --property a={}", "b".repeat(20_000));
    assert!(error(&server, &large_property, b"").contains("with its metadata exceeds"));
    let admin_port = format!("produce t x --url pulsar://{}", server.address_of("http"));
    assert!(error(&server, &admin_port, b"").contains("check the"));
}

#[test]
fn a_seek_to_messages_that_are_gone_fails_and_moves_nothing() {
    let server = Server::start(&[]);
    ok(&server, "topics create t");
    ok(&server, "subscriptions create t s");
    ok(&server, "produce t 1 2 3");
    let first = objects(&ok(&server, "consume t -s s -n 1 --json")).remove(0);
    ok(&server, "subscriptions skip t s 1");
    let topic = "/admin/v2/persistent/public/default/t";
    assert_eq!(server.http("POST", &format!("{topic}/trim"), "").0, 200);
    for target in [first["id"].as_str().unwrap(), "1h"] {
        let reason = error(&server, &format!("subscriptions seek t s {target}"), b"");
        assert!(reason.contains("seek to earliest"), "{reason}");
        assert_eq!(backlog(&server, "t"), json!(1));
    }
    ok(&server, "subscriptions seek t s earliest");
    // Pulsar's admin clients get Pulsar's answer.
    server.post(&format!("{topic}/subscription/s/resetcursor/0"), "");
}

#[test]
fn a_seek_that_fails_on_one_partition_names_those_that_it_has_moved() {
    let server = Server::start(&[]);
    ok(&server, "topics create t --partitions 3");
    ok(&server, "subscriptions create t s");
    ok(&server, "produce t-partition-1 1 2 3");
    ok(&server, "subscriptions skip t-partition-1 s 2");
    let trim = "/admin/v2/persistent/public/default/t-partition-1/trim";
    assert_eq!(server.http("POST", trim, "").0, 200);
    let reason = error(&server, "subscriptions seek t s 1h", b"");
    let (failed, moved) = reason.split_once("already moved on").expect(&reason);
    assert!(failed.contains("t-partition-1"), "{reason}");
    let is_named = |index| moved.contains(&format!("t-partition-{index}"));
    assert_eq!([0, 1, 2].map(is_named), [true, false, false], "{reason}");
}

#[test]
fn subscriptions_are_created_moved_and_deleted_on_all_partitions() {
    let server = Server::start(&["--durability", "written"]);
    for (topic, partitions) in [("t", 0), ("p", 2)] {
        ok(
            &server,
            &format!("topics create {topic} --partitions {partitions}"),
        );
        ok(&server, &format!("subscriptions create {topic} s"));
        ok(&server, &format!("produce {topic} 1 2 3 4"));
        for (change, expected) in [
            ("skip {} s all", 0),
            ("seek {} s earliest", 4),
            ("seek {} s latest", 0),
            ("seek {} s 1h", 4),
            ("seek {} s 2999-01-01T00:00Z", 0),
        ] {
            let text = ok(
                &server,
                &format!("subscriptions {}", change.replace("{}", topic)),
            );
            assert!(
                text.ends_with(&format!("backlog is {expected}\n")),
                "{change}: {text}"
            );
        }
    }
    ok(&server, "subscriptions seek t s earliest");
    ok(&server, "subscriptions skip t s 1");
    let second = objects(&ok(&server, "consume t -s s -n 1 --json")).remove(0);
    ok(
        &server,
        &format!("subscriptions seek t s {}", second["id"].as_str().unwrap()),
    );
    assert_eq!(
        (&second["payload"], backlog(&server, "t")),
        (&json!("2"), json!(3))
    );
    let (ledger, _) = second["id"].as_str().unwrap().split_once(':').unwrap();
    let beyond = format!("subscriptions seek t s {ledger}9:0");
    assert!(error(&server, &beyond, b"").contains("past the last"));
    assert_eq!(backlog(&server, "t"), json!(3));
    assert!(error(&server, "topics create p", b"").contains("exists"));
    assert!(error(&server, "subscriptions skip p s 1", b"").contains("p-partition-0"));
    ok(&server, "subscriptions delete p s");
    assert_eq!(ok(&server, "subscriptions list p --json"), "{}\n");
    ok(&server, "topics delete p");
    assert_eq!(
        ok(&server, "topics list"),
        "persistent://public/default/t\n"
    );
}

#[test]
fn an_id_or_a_count_applies_to_the_only_partition_of_a_topic() {
    let server = Server::start(&[]);
    ok(&server, "topics create t --partitions 1");
    ok(&server, "subscriptions create t s");
    ok(&server, "subscriptions skip t s 1");
    let why = error(&server, "subscriptions seek t s 99:0", b"");
    let expected = "past the last message of persistent://public/default/t-partition-0";
    assert!(why.contains(expected), "{why}");
}

#[test]
fn a_topic_in_use_is_deleted_only_with_force() {
    let server = Server::start(&[]);
    let _client = server.backlog(SubType::Shared, 1);
    for line in ["topics delete t", "subscriptions delete t s"] {
        assert!(error(&server, line, b"").contains("--force"));
    }
    ok(&server, "topics delete t --force");
    assert!(error(&server, "topics stats t", b"").contains("persistent://public/default/t"));
}

/// Pelton refuses such names, but Apache Pulsar does not.
#[test]
fn control_characters_from_a_server_are_escaped_in_all_output() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let wait = json!({ "kind": HOSTILE, "text": HOSTILE, "why": HOSTILE, "sinceUnixMs": 0 });
    let object = json!({
        "reason": HOSTILE, "version": HOSTILE, "nowUnixMs": 0,
        "subscriptions": { HOSTILE: { "type": HOSTILE } },
        "waiting": [{ "topic": HOSTILE, "subscription": HOSTILE, "type": HOSTILE, "reasons": [wait] }],
        "topics": [{ "name": HOSTILE, "subscriptions": [{ "name": HOSTILE, "waits": [wait] }] }],
    });
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let request = lines
                .take_while(|line| !line.is_empty())
                .collect::<String>();
            let status = if request.starts_with("GET") { 200 } else { 500 };
            let is_list = request.contains("/partitioned ") || request.contains("/topics?");
            let body = if is_list { &json!([HOSTILE]) } else { &object };
            write!(socket, "HTTP/1.0 {status} X\r\n\r\n{body}").unwrap();
        }
    });
    for line in [
        "topics list",
        "topics stats t",
        "topics delete t",
        "subscriptions list t",
        "explain",
        "top",
    ] {
        for format in ["", " --json"] {
            let line = format!("{line}{format} --url {url}");
            let output = Command::new(binary())
                .args(line.split(' '))
                .output()
                .unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(
                text.contains(r"a\u{1b}[2J") || text.contains(r"a\u001b[2J"),
                "{line}: {text}"
            );
            assert!(
                !text.contains(|c: char| c.is_control() && c != '\n'),
                "{line}: {text:?}"
            );
        }
    }
}

#[test]
fn a_trace_has_each_shards_turns_and_commits() {
    let server = Server::start(&["--durability", "synced", "--shards", "2"]);
    ok(&server, "produce t one");
    let file = tempfile::NamedTempFile::new().unwrap();
    let summary = ok(&server, &format!("trace {}", file.path().display()));
    assert!(
        summary.contains("disk commit") || summary.lines().count() == 12,
        "{summary}"
    );
    let trace: Value = serde_json::from_reader(file).unwrap();
    let events = trace["traceEvents"].as_array().unwrap();
    let has = |name: &str, pid: Option<u64>| {
        events
            .iter()
            .any(|it| it["name"] == name && pid.is_none_or(|pid| it["pid"] == pid))
    };
    assert!(has("turn", Some(1)) && has("turn", Some(2)) && has("disk commit", None));
    let off = Server::start(&["--flight-recorder=false"]);
    assert!(error(&off, "trace -", b"").contains("--flight-recorder"));
}
