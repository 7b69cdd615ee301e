//! No output of the binary repeats a credential, and no variable turns off a safeguard.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use pelton_testkit::binary;

use super::{Authority, startup_error, text};

const PASSWORD: &str = "hunter2";

/// Returns both outputs. No command of these tests gets as far as a connection.
fn output(args: &[&str], variables: &[(&str, &str)]) -> String {
    let mut command = Command::new(binary());
    let output = command.args(args).envs(variables.iter().copied()).output();
    let output = output.expect("run pelton");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

/// Looks for every piece of the secret, as text and as a list of bytes.
fn assert_hides(output: &str, secret: &str, expected: &str) {
    assert!(output.contains(expected), "no {expected:?} in {output}");
    for piece in secret.as_bytes().windows(PASSWORD.len()) {
        let bytes = format!("{piece:?}");
        for form in [str::from_utf8(piece).unwrap(), &bytes[1..bytes.len() - 1]] {
            assert!(!output.contains(form), "{form:?} in {output}");
        }
    }
}

#[test]
fn a_key_that_has_lost_its_line_breaks_is_not_printed() {
    let authority = Authority::new();
    let (cert, key) = authority.issue("root");
    let pem = fs::read_to_string(&key).unwrap();
    let secret = pem.lines().nth(2).unwrap();
    let joined = authority.dir.path().join("joined.key");
    let cert = text(&cert);
    let key = text(&key);
    let path = text(&joined);
    let data = authority.dir.path().join("data");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let backend = backend.local_addr().unwrap();
    let nats = format!("--cluster={backend}");
    let endpoint = format!("https://{backend}");
    let node = [
        "serve",
        &nats,
        "--object-store=s3://bucket",
        "--listen=127.0.0.1:0",
        "--admin=127.0.0.1:0",
        "--shard-port-base=0",
        "--data",
        text(&data),
    ];
    let s3 = [
        ("AWS_ENDPOINT", &*endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    for separator in ["", " ", "\\n"] {
        fs::write(&joined, pem.replace('\n', separator)).unwrap();
        let expected = "starts on line 1 is malformed";
        for (cert, key) in [(cert, path), (path, key)] {
            let files = ["--tls-cert", cert, "--tls-key", key];
            let list = [&["topics", "list", "--url=unused"], &files[..]].concat();
            assert_hides(&output(&list, &[]), secret, expected);
            assert_hides(&startup_error(&files), secret, expected);
            let files = ["--cluster-tls-cert", cert, "--cluster-tls-key", key];
            let join = [&node[..], &files].concat();
            assert_hides(&output(&join, &s3), secret, expected);
        }
        let list = ["topics", "list", "--url=unused", "--tls-ca", path];
        assert_hides(&output(&list, &[]), secret, expected);
        let config = output(&["serve", "--print-config", "--config", path], &[]);
        assert_hides(&config, secret, "line 1");
    }
}

#[test]
fn a_credential_in_place_of_its_file_is_not_printed() {
    let authority = Authority::new();
    let (cert, key) = authority.issue("root");
    let pem = fs::read_to_string(key).unwrap();
    let secret = pem.lines().nth(2).unwrap();
    let list = ["topics", "list", "--url=unused", "--tls-cert", text(&cert)];
    let flag = format!("--tls-key={pem}");
    for (key, expected) in [
        (&[&*flag][..], "reading the private key"),
        (&["--tls-key", &pem], "error:"),
    ] {
        assert_hides(&output(&[&list, key].concat(), &[]), secret, expected);
    }
    let error = startup_error(&["--log-format=json", "--tls-cert", text(&cert), &flag]);
    assert_hides(&error, secret, "cannot load");

    let token = format!("eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJyIn0.{PASSWORD}");
    let error = output(&["topics", "list", "--url=unused", "--token", &token], &[]);
    assert_hides(&error, &token, "give --token a file");
    let flag = format!("--token-secret=data:;base64,{PASSWORD}");
    assert_hides(&startup_error(&[&flag]), PASSWORD, "cannot load");
}

#[test]
fn a_secret_of_any_form_in_place_of_a_path_is_not_printed() {
    let authority = Authority::new();
    let (cert, key) = authority.issue("root");
    let pem = fs::read_to_string(&key).unwrap();
    let (cert, key) = (text(&cert), text(&key));
    let config = authority.dir.path().join("pelton.toml");
    let hex = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    let base64 = "/4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is0V1sFbDwCgg=";
    let keys = "tls_cert tls_key tls_client_ca token_secret token_public_key password_file \
                cluster_credentials cluster_tls_ca cluster_tls_cert cluster_tls_key";
    for (value, secret) in [
        (hex, hex),
        (base64, base64),
        (&pem, pem.lines().nth(2).unwrap()),
    ] {
        let lines = keys.split(' ').map(|key| format!("{key} = {value:?}\n"));
        fs::write(&config, String::from_iter(lines)).unwrap();
        let printed = output(&["serve", "--print-config", "--config", text(&config)], &[]);
        assert_hides(&printed, secret, "\ntls_key = \"REDACTED\"");

        for (flag, what) in [
            ("tls-key", "TLS private key"),
            ("tls-cert", "TLS certificate"),
            ("tls-client-ca", "CA certificates of clients"),
            ("token-secret", "token secret"),
            ("token-public-key", "public key of tokens"),
            ("password-file", "password file"),
        ] {
            let flag = format!("--{flag}={value}");
            let error = startup_error(&["--tls-cert", cert, "--tls-key", key, &flag]);
            assert_hides(
                &error,
                secret,
                &format!("cannot load the {what}: no such file"),
            );
        }
        let create = ["token", "create", "--role=r", &format!("--secret={value}")];
        assert_hides(&output(&create, &[]), secret, "no such file");
        let list = ["topics", "list", "--url=unused"];
        let error = output(&list, &[("PELTON_TOKEN_FILE", value)]);
        assert_hides(&error, secret, "no such file");
    }
    let printed = output(&["serve", "--print-config", "--tls-key", key], &[]);
    assert!(
        printed.contains(&format!("tls_key = {key:?}\n")),
        "{printed}"
    );
}

#[test]
fn the_password_of_a_url_is_not_printed() {
    for (line, expected) in [
        ("topics list --url http://me:hunter2@a", "expected http://"),
        (
            "consume t --url pulsar://me:hunter2@a",
            "expected pulsar://",
        ),
        ("bench --target pulsar://hunter2@a", "expected pulsar://"),
        ("serve --cluster nats://a nats://me:hunter2@b", "unexpected"),
        (
            "serve --print-config --object-store s3://me:hunter2@b",
            "s3://REDACTED@b",
        ),
        (
            "topics list --url http://me:hunter2\tx@a",
            "expected http://",
        ),
        (
            "consume t --url pulsar://me:hunter2\tx@a",
            "expected pulsar://",
        ),
        (
            "serve --print-config --cluster nats://me:x@hunter2,x@a",
            "REDACTED@a",
        ),
        (
            "serve --print-config --cluster nats://a?token=hunter2",
            "nats://a?REDACTED",
        ),
        (
            "serve --print-config --cluster nats://me:hunter2,x@a",
            "REDACTED@a",
        ),
    ] {
        let printed = output(&Vec::from_iter(line.split(' ')), &[]);
        assert_hides(&printed, PASSWORD, expected);
    }
    let config = tempfile::NamedTempFile::new().unwrap();
    fs::write(&config, "\ncluster = \"nats://me:hunter2\\q@a\"").unwrap();
    let args = ["serve", "--print-config", "--config", text(config.path())];
    assert_hides(&output(&args, &[]), PASSWORD, "line 2");
}

#[test]
fn help_does_not_show_the_values_of_variables() {
    for (command, variable) in [
        ("consume", "PELTON_URL"),
        ("consume", "PELTON_TOKEN_FILE"),
        ("consume", "PELTON_TLS_CA"),
        ("explain", "PELTON_ADMIN_URL"),
    ] {
        let help = output(&[command, "--help"], &[(variable, PASSWORD)]);
        assert_hides(&help, PASSWORD, variable);
    }
}

#[test]
fn the_binary_has_no_switch_for_fencing() {
    let has = |text| {
        let mut grep = Command::new("grep");
        let status = grep.args(["-qaF", text, binary()]).status();
        status.expect("run grep").success()
    };
    assert!(has("PELTON_ADMIN_URL") && !has("PELTON_CLUSTER_DISABLE"));
}
