//! A blocking client of the admin API.

use std::io;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
pub use hyper::Method;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use pelton_wire::TopicName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::{net::TcpStream, time};
use tokio_rustls::TlsConnector;

use crate::address::Address;
use crate::connection::connect;
use crate::error::ClientError;
use crate::security::Security;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A Pulsar cluster redirects a request to the topic's owner.
const REDIRECTS_MAX: usize = 5;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// Escapes `name` for use in a path or query.
#[must_use]
pub fn path_segment(name: &str) -> String {
    utf8_percent_encode(name, RESERVED).to_string()
}

/// Returns the path of a topic's routes.
#[must_use]
pub fn topic_path(topic: &TopicName<'_>) -> String {
    let (domain, local) = (topic.domain.as_str(), path_segment(topic.local));
    format!("/admin/v2/{domain}/{}/{local}", topic.namespace)
}

/// A server's admin API. Each request uses a connection of its own.
#[derive(Clone, Debug)]
pub struct Admin {
    address: Address,
    security: Security,
    timeout: Option<Duration>,
}

#[derive(Debug, Deserialize)]
struct ErrorBody {
    reason: String,
}

impl Admin {
    /// Creates a client whose requests time out after 30 s.
    #[must_use]
    pub fn new(address: Address, security: Security) -> Admin {
        Admin {
            address,
            security,
            timeout: Some(TIMEOUT),
        }
    }

    /// Changes or removes the time limit of a request.
    #[must_use]
    pub fn with_timeout(self, timeout: Option<Duration>) -> Admin {
        Admin { timeout, ..self }
    }

    /// Returns the server's address.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Sends a GET request and parses the response.
    ///
    /// # Errors
    /// As for [`Admin::call`] and [`Admin::parse`].
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.parse(&self.call(Method::GET, path, "")?)
    }

    /// Parses a response.
    ///
    /// # Errors
    /// If it is not the expected JSON.
    pub fn parse<T: DeserializeOwned>(&self, body: &str) -> Result<T, ClientError> {
        serde_json::from_str(body)
            .map_err(|error| self.failed(format!("unexpected response: {error}")))
    }

    /// Sends a request with a JSON body, which may be empty, and returns the body of the response.
    ///
    /// # Errors
    /// If the server is unreachable or does not report success.
    pub fn call(&self, method: Method, path: &str, body: &str) -> Result<String, ClientError> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_io().enable_time().build();
        let runtime = runtime.map_err(|error| self.failed(error))?;
        let (status, text) = runtime.block_on(async {
            let request = self.follow_redirects(method, path, body);
            let Some(timeout) = self.timeout else {
                return request.await;
            };
            let late = |_| self.failed(format!("no response within {} s", timeout.as_secs()));
            time::timeout(timeout, request).await.map_err(late)?
        })?;
        if status.is_success() {
            return Ok(text);
        }
        let reason = serde_json::from_str(&text).map(|body: ErrorBody| body.reason);
        Err(ClientError::Http {
            url: self.address.to_string(),
            status: status.as_u16(),
            reason: reason.unwrap_or_else(|_| format!("unexpected response: {status}")),
        })
    }

    async fn follow_redirects(
        &self,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<(StatusCode, String), ClientError> {
        let (mut address, mut path) = (self.address.clone(), path.to_owned());
        for _ in 0..=REDIRECTS_MAX {
            let mut request = Request::builder().method(method.clone()).uri(&path);
            request = request.header(HOST, address.authority());
            request = request.header(CONTENT_TYPE, "application/json");
            if let Some(token) = self.security.token() {
                request = request.header(AUTHORIZATION, format!("Bearer {token}"));
            }
            let request = request.body(Full::from(body.to_owned()));
            let response = self
                .send(&address, request.map_err(|it| self.failed(it))?)
                .await?;
            if response.status() != StatusCode::TEMPORARY_REDIRECT {
                let text = String::from_utf8_lossy(response.body()).into_owned();
                return Ok((response.status(), text));
            }
            // The token must not be sent in the clear if TLS was asked for.
            let next = redirect(&response).filter(|(to, _)| to.is_tls() || !address.is_tls());
            (address, path) = next.ok_or_else(|| self.failed("it sent an unusable redirect"))?;
        }
        Err(self.failed("it sent too many redirects"))
    }

    async fn send(
        &self,
        address: &Address,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, ClientError> {
        let tls = self.security.tls(address)?;
        let send = async {
            let socket = TcpStream::from_std(connect(address, self.timeout.unwrap_or(TIMEOUT))?)?;
            match tls {
                Some((config, name)) => {
                    exchange(
                        TlsConnector::from(config).connect(name, socket).await?,
                        request,
                    )
                    .await
                }
                None => exchange(socket, request).await,
            }
        };
        send.await
            .map_err(|error| ClientError::connection(address, error))
    }

    fn failed(&self, why: impl ToString) -> ClientError {
        ClientError::connection(&self.address, why)
    }
}

fn redirect(response: &Response<Bytes>) -> Option<(Address, String)> {
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    let path = location.parse::<Uri>().ok()?.path_and_query()?.to_string();
    Some((Address::http(location).ok()?, path))
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
) -> io::Result<Response<Bytes>> {
    // hyper's own text omits the cause, such as a TLS alert.
    let failed = |error: hyper::Error| match std::error::Error::source(&error) {
        Some(cause) => io::Error::other(format!("{error}: {cause}")),
        None => io::Error::other(error),
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(failed)?;
    // The task is dropped with the runtime.
    let _connection = tokio::spawn(connection);
    let (head, body) = sender
        .send_request(request)
        .await
        .map_err(failed)?
        .into_parts();
    let body = body.collect().await.map_err(failed)?.to_bytes();
    Ok(Response::from_parts(head, body))
}
