//! X.509 version 1, which `openssl x509 -req` long wrote by default.

use base64::Engine as _;
use pelton_testkit::{Client, Server};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::*;

/// Removes the version field, which means version 1. That is checked before the signature.
fn as_version_1(file: &Path) -> CertificateDer<'static> {
    let mut der = CertificateDer::from_pem_file(file).unwrap().to_vec();
    assert_eq!(Vec::from_iter(der.drain(8..13)), [0xa0, 3, 2, 1, 2]);
    for at in [2, 6] {
        let length = u16::from_be_bytes([der[at], der[at + 1]]) - 5;
        der[at..at + 2].copy_from_slice(&length.to_be_bytes());
    }
    der.into()
}

#[test]
fn a_server_certificate_fails_the_start_with_a_remedy() {
    let authority = Authority::new();
    let (cert, key) = authority.issue("server");
    let encoded = base64::engine::general_purpose::STANDARD.encode(as_version_1(&cert));
    let pem = format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n");
    std::fs::write(&cert, pem).unwrap();
    let error = startup_error(&["--tls-cert", text(&cert), "--tls-key", text(&key)]);
    for part in ["server.pem", "X.509 version 1", "-extfile"] {
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn a_client_certificate_is_logged_with_a_remedy_on_both_ports() {
    let authority = Authority::new();
    let ((cert, key), ca) = (authority.issue("server"), authority.file());
    let server = Server::start(&[
        "--listen-tls=127.0.0.1:0",
        "--superuser-roles=client",
        &format!("--tls-cert={}", text(&cert)),
        &format!("--tls-key={}", text(&key)),
        &format!("--tls-client-ca={}", text(&ca)),
    ]);
    let (cert, key) = authority.issue("client");
    let builder = authority.client_config();
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let key = builder.crypto_provider().key_provider.load_private_key(key);
    // The usual constructor would refuse the certificate.
    let identity = CertifiedKey::new(vec![as_version_1(&cert)], key.unwrap());
    let config = builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let config = Arc::new(config);
    for scheme in ["pulsar+ssl", "http"] {
        let session = ClientConnection::new(Arc::clone(&config), "localhost".try_into().unwrap());
        let mut client = Client::at(server.address_of(scheme), Some(session.unwrap()));
        client.send(connect_with("tls", b""));
        server.expect_log(&[&client.peer(), "X.509 version 1", "-extfile"]);
    }
}
