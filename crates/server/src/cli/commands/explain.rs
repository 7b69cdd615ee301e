//! `pelton explain`: asks a server why subscriptions get nothing now.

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
use crate::cli::outcome::{Failure, print};

/// For the whole answer.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// A subscription that waits.
#[derive(Debug, Deserialize)]
struct Explained {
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

/// What the server says of the time and of everything that waits.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    now_unix_ms: u64,
    waiting: Vec<Explained>,
}

#[derive(Debug, Deserialize)]
struct Refused {
    reason: String,
}

pub(crate) fn run(asked: &Explain) -> Result<(), Failure> {
    let mut path = "/pelton/explain".to_owned();
    if let Some(topic) = &asked.topic {
        path += &format!("?topic={}", utf8_percent_encode(topic, NON_ALPHANUMERIC));
    }
    if let Some(name) = &asked.subscription {
        path += &format!(
            "&subscription={}",
            utf8_percent_encode(name, NON_ALPHANUMERIC)
        );
    }
    let token = asked.token.as_deref().map(read_token).transpose()?;
    let (status, text) = fetch(&asked.url, &path, token.as_deref()).map_err(|error| {
        Failure::Error(format!(
            "asking {} failed: {error}; name the http:// address that `pelton serve` prints with --url",
            asked.url
        ))
    })?;
    if !status.is_success() {
        return Err(refused(&asked.url, status, &text));
    }
    if asked.json {
        return print(&(text + "\n"));
    }
    let answer: Answer = serde_json::from_str(&text).map_err(|error| {
        let url = &asked.url;
        Failure::Error(format!(
            "{url} answers what no pelton does: {error}; name another with --url"
        ))
    })?;
    print(&told(&answer))
}

/// Reads a file that contains one token.
fn read_token(path: &Path) -> Result<String, Failure> {
    let fail = |reason: String| {
        let path = path.display();
        Failure::Error(format!(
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

fn refused(url: &str, status: StatusCode, body: &str) -> Failure {
    let Ok(Refused { reason }) = serde_json::from_str(body) else {
        return Failure::Error(format!(
            "{url} answers what no pelton does: {status}; name another with --url"
        ));
    };
    let remedy = match status {
        StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED => {
            "check the name, or leave it out to see all that waits"
        }
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "name the file of a token with --token",
        _ => "ask again later",
    };
    Failure::Error(format!("asking {url} failed: {reason}; {remedy}"))
}

fn told(answer: &Answer) -> String {
    let mut text = String::new();
    for one in &answer.waiting {
        text += &format!("{}  {}  {}\n", one.topic, one.subscription, one.kind);
        for Reason {
            kind,
            since_unix_ms,
            text: why,
        } in &one.reasons
        {
            let seconds = answer.now_unix_ms.saturating_sub(*since_unix_ms) as f64 / 1e3;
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
    let answer = runtime.block_on(async { time::timeout(ANSWER_MAX, get(url, path, token)).await });
    answer.map_err(|_| io::Error::other(format!("no answer in {} s", ANSWER_MAX.as_secs())))?
}

async fn get(url: &str, path: &str, token: Option<&str>) -> io::Result<(StatusCode, String)> {
    let uri: Uri = url.parse().map_err(io::Error::other)?;
    let Some(authority) = uri.authority().filter(|_| uri.scheme_str() == Some("http")) else {
        return Err(io::Error::other("it is not of the form http://HOST:PORT"));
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
    // It ends with the answer, or with the time for it.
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
    fn each_reason_is_a_line_with_how_long_it_has_held() {
        let answer = r#"{"nowUnixMs":10500,"waiting":[
            {"topic":"t","subscription":"a","type":"Shared","reasons":[
                {"kind":"no_permits","sinceUnixMs":8000,"text":"ask for more","owed":1}]},
            {"topic":"t","subscription":"b","type":"Exclusive","reasons":[]}]}"#;
        let answer: Answer = serde_json::from_str(answer).unwrap();
        let line = "t  a  Shared\n    no_permits           for 2.5 s: ask for more\n";
        assert_eq!(told(&answer), format!("{line}t  b  Exclusive\n"));
    }
}
