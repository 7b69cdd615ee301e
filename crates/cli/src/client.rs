//! A client of the admin API, for commands that address a running server.

use std::io;
use std::path::Path;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::http::request::Builder;
use hyper::{StatusCode, Uri};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::{net::TcpStream, time};

use crate::outcome::CliError;

pub(crate) struct AdminClient<'a> {
    url: &'a str,
    token: Option<String>,
}

#[derive(Debug, Deserialize)]
struct ErrorBody {
    reason: String,
}

impl<'a> AdminClient<'a> {
    pub(crate) fn new(url: &'a str, token_file: Option<&Path>) -> Result<Self, CliError> {
        let token = token_file.map(read_token).transpose()?;
        Ok(AdminClient { url, token })
    }

    /// Returns the body of a successful response. `remedy` may add to the reason of a failure.
    pub(crate) fn call(
        &self,
        mut request: Builder,
        body: String,
        timeout: Option<Duration>,
        remedy: impl Fn(StatusCode) -> Option<&'static str>,
    ) -> Result<String, CliError> {
        let url = self.url;
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let (status, text) = run(send(url, request, body), timeout).map_err(|error| {
            CliError::Failed(format!(
                "request to {url} failed: {error}; set --url to the http:// address that `pelton serve` prints"
            ))
        })?;
        if status.is_success() {
            return Ok(text);
        }
        let ErrorBody { reason } =
            serde_json::from_str(&text).map_err(|_| self.unexpected(status))?;
        let remedy = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Some("pass a token file with --token")
            }
            _ => remedy(status),
        };
        let remedy = remedy.map(|it| format!("; {it}")).unwrap_or_default();
        Err(CliError::Failed(format!(
            "request to {url} failed: {reason}{remedy}"
        )))
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, body: &str) -> Result<T, CliError> {
        serde_json::from_str(body).map_err(|error| self.unexpected(error))
    }

    fn unexpected(&self, what: impl std::fmt::Display) -> CliError {
        let url = self.url;
        CliError::Failed(format!(
            "{url} sent an unexpected response: {what}; check --url"
        ))
    }
}

/// Reads a file that contains one token.
fn read_token(path: &Path) -> Result<String, CliError> {
    let fail = |reason: String| {
        let path = path.display();
        CliError::Failed(format!(
            "reading the token from {path} failed: {reason}; give --token a file with one token"
        ))
    };
    let text = pelton_load::text::read(path).map_err(|error| fail(error.to_string()))?;
    let mut token = "";
    for (line, number) in text
        .lines()
        .map(str::trim)
        .zip(1..)
        .filter(|(line, _)| !line.is_empty())
    {
        if !token.is_empty() || !line.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(fail(format!("unexpected text on line {number}")));
        }
        token = line;
    }
    // Not an error: a server without authentication needs no token.
    if token.is_empty() {
        eprintln!("pelton: the token file {} is empty", path.display());
    }
    Ok(token.to_owned())
}

fn run<T>(
    request: impl Future<Output = io::Result<T>>,
    timeout: Option<Duration>,
) -> io::Result<T> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_io().enable_time().build()?;
    let Some(timeout) = timeout else {
        return runtime.block_on(request);
    };
    let result = runtime.block_on(async { time::timeout(timeout, request).await });
    result.map_err(|_| io::Error::other(format!("no response within {} s", timeout.as_secs())))?
}

async fn send(url: &str, request: Builder, body: String) -> io::Result<(StatusCode, String)> {
    let uri: Uri = url.parse().map_err(io::Error::other)?;
    let Some(authority) = uri.authority().filter(|_| uri.scheme_str() == Some("http")) else {
        return Err(io::Error::other("expected http://HOST:PORT"));
    };
    let port = authority.port_u16().unwrap_or(80);
    let socket = TcpStream::connect((authority.host().trim_matches(['[', ']']), port)).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket))
        .await
        .map_err(io::Error::other)?;
    let request = request
        .header(HOST, authority.as_str())
        .body(Full::<Bytes>::from(body))
        .map_err(io::Error::other)?;
    // The task is dropped with the runtime.
    let _connection = tokio::spawn(connection);
    let response = sender.send_request(request).await;
    let response = response.map_err(io::Error::other)?;
    let status = response.status();
    let body = response.into_body().collect().await;
    let body = body.map_err(io::Error::other)?.to_bytes();
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}
