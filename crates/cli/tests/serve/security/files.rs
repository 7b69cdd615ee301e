//! Users' text files work in every common encoding and line ending, and errors name file and line.

use std::fs;
use std::process::{Command, Output};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pelton_testkit::{Client, Server, binary};
use rcgen::KeyPair;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use tempfile::{NamedTempFile, TempPath};

use super::{Authority, TokenServer, connect_with, startup_error, text, token};

/// The bcrypt hash of "secret".
const HASH: &str = "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

fn file(contents: impl AsRef<[u8]>) -> TempPath {
    let path = NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&path, contents).unwrap();
    path
}

/// The text saved with a byte order mark, with CR, with CRLF, and as UTF-16.
fn variants(text: &str) -> [TempPath; 4] {
    let crlf = text.replace('\n', "\r\n");
    let utf16: Vec<u8> = format!("\u{feff}{crlf}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    [
        file(format!("\u{feff}{text}")),
        file(text.replace('\n', "\r")),
        file(crlf),
        file(utf16),
    ]
}

fn run(args: &[&str], path: &TempPath) -> Output {
    Command::new(binary())
        .args(args)
        .arg(path)
        .output()
        .unwrap()
}

fn stdout(args: &[&str], path: &TempPath) -> String {
    let output = run(args, path);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn log_in(server: &Server, method: &str, data: impl AsRef<[u8]>) {
    let mut client = Client::raw(server);
    client.send(connect_with(method, data.as_ref()));
    client.expect_connected();
}

#[test]
fn password_file_variants() {
    for path in variants(&format!("first:{HASH}\n# comment\nzoë:{HASH}\n")) {
        let server = Server::start(&["--superuser-roles=*", "--password-file", text(&path)]);
        log_in(&server, "basic", "first:secret");
        log_in(&server, "basic", "zoë:secret");
    }
}

#[test]
fn tls_file_variants() {
    let authority = Authority::new();
    let identity = authority.issue("root");
    let [certs, keys, cas] = [&identity.0, &identity.1, &authority.file()]
        .map(|path| variants(&fs::read_to_string(path).unwrap()));
    for ((cert, key), ca) in certs.iter().zip(&keys).zip(&cas) {
        let server = Server::start(&[
            "--superuser-roles=*",
            "--listen-tls=127.0.0.1:0",
            "--tls-cert",
            text(cert),
            "--tls-key",
            text(key),
            "--tls-client-ca",
            text(ca),
        ]);
        let session = authority.session(Some(&identity));
        let mut client = Client::at(server.address_of("pulsar+ssl"), Some(session));
        client.send(connect_with("tls", b""));
        client.expect_connected();
    }
}

#[test]
fn public_key_variants() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let random = SystemRandom::new();
    let signer = EcdsaKeyPair::from_pkcs8(
        &ECDSA_P256_SHA256_FIXED_SIGNING,
        &key.serialize_der(),
        &random,
    )
    .unwrap();
    let message = [r#"{"alg":"ES256"}"#, r#"{"sub":"r"}"#]
        .map(|part| URL_SAFE_NO_PAD.encode(part))
        .join(".");
    let signature = URL_SAFE_NO_PAD.encode(signer.sign(&random, message.as_bytes()).unwrap());
    for path in variants(&key.public_key_pem()) {
        let server = Server::start(&["--superuser-roles=*", "--token-public-key", text(&path)]);
        log_in(&server, "token", format!("{message}.{signature}"));
    }
}

#[test]
fn text_secret_variants() {
    let secret = "a text secret of more than thirty-two bytes\n";
    for path in variants(secret) {
        let server = Server::start(&["--superuser-roles=*", "--token-secret", text(&path)]);
        for issuers_copy in [&path, &file(secret), &file(secret.trim())] {
            log_in(
                &server,
                "token",
                token(&["create", "--role=r", "--secret", text(issuers_copy)]),
            );
        }
    }
}

#[test]
fn token_file_variants() {
    let fixture = TokenServer::start(&[]);
    let url = format!("http://{}", fixture.server.address_of("http"));
    for path in variants(&(fixture.token("root") + "\n")) {
        assert!(
            stdout(&["explain", "--json", "--url", &url, "--token"], &path).contains("waiting")
        );
        log_in(&fixture.server, "token", fs::read(&path).unwrap());
    }
}

#[test]
fn configuration_variants() {
    let contents = "# comment\nshards = 3\nsuperuser_roles = [\"a\", \"b\"]\n";
    for path in variants(contents) {
        let printed = stdout(&["serve", "--print-config", "--config"], &path);
        assert!(
            contents.lines().skip(1).all(|line| printed.contains(line)),
            "{printed}"
        );
    }
}

#[test]
fn simulation_input_variants() {
    for path in variants("title = \"café\"\nrounds = 2\n[[shard]]\nunits = [1, 2]\n[[shard]]\n") {
        assert!(stdout(&["simulate", "--input"], &path).contains("café"));
    }
}

#[test]
fn replay_input_variants() {
    for path in variants("{\"k\":\"é\"}\n{\"k\":\"b\"}\n") {
        let format = pelton_load::InputFormat {
            key: Some("k".into()),
            ..Default::default()
        };
        let events = pelton_load::Events::read(&path, &format).unwrap();
        assert_eq!(
            (events.len(), events.key_name(0), events.key_name(1)),
            (2, "é", "b")
        );
    }
    for path in variants("{}\n{}\nnot JSON\n") {
        let output = run(&["bench", "replay", "--input"], &path);
        assert_names_line_3(&String::from_utf8_lossy(&output.stderr), &path);
    }
}

#[test]
fn a_raw_access_log_is_replayed_with_a_time_format() {
    let path = file(
        "::1 - - [10/Oct/2000:13:55:38 -0700] \"GET /a HTTP/1.0\" 200 2\n\
         ::1 - - [10/Oct/2000:13:55:36 -0700] \"GET /b HTTP/1.0\" 200 2\n",
    );
    let command = "bench replay --durability memory --duration 0.01 --delimiter [ --header 0";
    let mut args = Vec::from_iter(command.split(' ').chain(["--time-field", "2", "--input"]));
    let refusal = String::from_utf8(run(&args, &path).stderr).unwrap();
    assert!(refusal.contains("--time-format"), "{refusal}");
    args.insert(2, "--time-format=%d/%b/%Y:%T %z]");
    let report = stdout(&args, &path);
    assert!(report.contains("2.00 s of events"), "{report}");
    assert!(
        report.contains("sorted by time, starting with line 2"),
        "{report}"
    );
}

fn assert_names_line_3(stderr: &str, path: &TempPath) {
    assert!(
        stderr.contains(text(path)) && stderr.contains("line 3"),
        "{stderr}"
    );
}

#[test]
fn malformed_credential_files_name_file_and_line() {
    for (flag, contents) in [
        (
            "--password-file",
            &*format!("a:{HASH}\n\nb:{}\n", &HASH[..50]),
        ),
        (
            "--token-public-key",
            "\n\n-----BEGIN PUBLIC KEY-----\nAAAA\n",
        ),
        (
            "--token-public-key",
            "\n\n-----BEGIN PUBLIC KEY-----\n!!!!\n-----END PUBLIC KEY-----\n",
        ),
    ] {
        for path in variants(contents) {
            assert_names_line_3(
                &startup_error(&["--superuser-roles=*", flag, text(&path)]),
                &path,
            );
        }
    }
}

#[test]
fn malformed_command_inputs_name_file_and_line() {
    let config = &["serve", "--print-config", "--config"][..];
    for (args, contents) in [
        (config, "pin = true\n\nshards = 0\n"),
        (config, "pin = true\n\nshard = 1\n"),
        (config, "pin = true\n\nshards =\n"),
        (&["simulate", "--input"], "[[shard]]\n\nunits = 1\n"),
        (&["explain", "--url=unused", "--token"], "a.b.c\n\nd.e.f\n"),
    ] {
        for path in variants(contents) {
            let output = run(args, &path);
            assert!(!output.status.success());
            assert_names_line_3(&String::from_utf8_lossy(&output.stderr), &path);
        }
    }
}
