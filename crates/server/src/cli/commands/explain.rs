//! `pelton explain`: shows why a server's subscriptions are not receiving messages.

use std::io;
use std::path::Path;
use std::time::Duration;

use http_body_util::{BodyExt as _, Empty};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::{net::TcpStream, time};

use crate::cli::args::Explain;
use crate::cli::outcome::{CliError, print};

/// The time limit for the whole request.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Deserialize)]
struct WaitingSubscription {
    topic: String,
    subscription: String,
    #[serde(rename = "type")]
    kind: String,
    reasons: Vec<Reason>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Reason {
    kind: String,
    since_unix_ms: u64,
    text: String,
}

/// The body of `/pelton/explain`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    now_unix_ms: u64,
    waiting: Vec<WaitingSubscription>,
}

#[derive(Debug, Deserialize)]
struct ErrorBody {
    reason: String,
}

pub(crate) fn run(args: &Explain) -> Result<(), CliError> {
    let mut path = "/pelton/explain".to_owned();
    if let Some(topic) = &args.topic {
        path += &format!("?topic={}", utf8_percent_encode(topic, NON_ALPHANUMERIC));
    }
    if let Some(name) = &args.subscription {
        path += &format!(
            "&subscription={}",
            utf8_percent_encode(name, NON_ALPHANUMERIC)
        );
    }
    let token = args.token.as_deref().map(read_token).transpose()?;
    let (status, text) = fetch(&args.url, &path, token.as_deref()).map_err(|error| {
        CliError::Failed(format!(
            "request to {} failed: {error}; set --url to the http:// address that `pelton serve` prints",
            args.url
        ))
    })?;
    if !status.is_success() {
        return Err(http_error(&args.url, status, &text));
    }
    if args.json {
        return print(&(text + "\n"));
    }
    let report: Report = serde_json::from_str(&text).map_err(|error| {
        let url = &args.url;
        CliError::Failed(format!(
            "{url} sent an unexpected response: {error}; check --url"
        ))
    })?;
    print(&render(&report))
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

fn http_error(url: &str, status: StatusCode, body: &str) -> CliError {
    let Ok(ErrorBody { reason }) = serde_json::from_str(body) else {
        return CliError::Failed(format!(
            "{url} sent an unexpected response: {status}; check --url"
        ));
    };
    let remedy = match status {
        StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED => {
            "check the name, or omit it to list all waiting subscriptions"
        }
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "pass a token file with --token",
        _ => "try again later",
    };
    CliError::Failed(format!("request to {url} failed: {reason}; {remedy}"))
}

fn render(report: &Report) -> String {
    let mut text = String::new();
    for sub in &report.waiting {
        text += &format!("{}  {}  {}\n", sub.topic, sub.subscription, sub.kind);
        for Reason {
            kind,
            since_unix_ms,
            text: why,
        } in &sub.reasons
        {
            let seconds = report.now_unix_ms.saturating_sub(*since_unix_ms) as f64 / 1e3;
            text += &format!("    {kind:<20} for {seconds:.1} s: {why}\n");
        }
    }
    if text.is_empty() {
        text += "nothing waits\n";
    }
    text
}

fn fetch(url: &str, path: &str, token: Option<&str>) -> io::Result<(StatusCode, String)> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_io().enable_time().build()?;
    let report = runtime.block_on(async { time::timeout(TIMEOUT, get(url, path, token)).await });
    report.map_err(|_| io::Error::other(format!("no response within {} s", TIMEOUT.as_secs())))?
}

async fn get(url: &str, path: &str, token: Option<&str>) -> io::Result<(StatusCode, String)> {
    let uri: Uri = url.parse().map_err(io::Error::other)?;
    let Some(authority) = uri.authority().filter(|_| uri.scheme_str() == Some("http")) else {
        return Err(io::Error::other("expected http://HOST:PORT"));
    };
    let port = authority.port_u16().unwrap_or(80);
    let socket = TcpStream::connect((authority.host().trim_matches(['[', ']']), port)).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket))
        .await
        .map_err(io::Error::other)?;
    let mut request = Request::get(path).header(HOST, authority.as_str());
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let request = request
        .body(Empty::<Bytes>::new())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_printed_with_its_duration() {
        let report = r#"{"nowUnixMs":10500,"waiting":[
            {"topic":"t","subscription":"a","type":"Shared","reasons":[
                {"kind":"no_permits","sinceUnixMs":8000,"text":"ask for more","owed":1}]},
            {"topic":"t","subscription":"b","type":"Exclusive","reasons":[]}]}"#;
        let report: Report = serde_json::from_str(report).unwrap();
        let line = "t  a  Shared\n    no_permits           for 2.5 s: ask for more\n";
        assert_eq!(render(&report), format!("{line}t  b  Exclusive\n"));
    }
}
