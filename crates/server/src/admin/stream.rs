//! Responses that are sent while they are written, so that their size does not cost memory.

use std::io::{self, Write as _};

use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::channel::Sender;
use http_body_util::{Channel, Either};
use hyper::body::Bytes;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue, VARY};
use tokio::task;

use super::request::Request;
use super::response::Response;

/// The writer of a streamed body. Its calls fail once the client is gone.
pub(super) struct BodyWriter {
    sender: Sender<Bytes>,
    gzip: Option<GzEncoder<Vec<u8>>>,
}

/// Returns a response and the writer of its body, which is compressed if the request allows it.
pub(super) fn response(content_type: &'static str, request: &Request) -> (Response, BodyWriter) {
    let (sender, body) = Channel::new(1);
    let mut response = Response::new(Either::Right(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
    let gzip = request.accepts_gzip().then(|| {
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        GzEncoder::new(Vec::new(), Compression::fast())
    });
    (response, BodyWriter { sender, gzip })
}

impl BodyWriter {
    /// Sends a part, waiting until the client has read enough of the earlier ones.
    pub(super) async fn write(&mut self, part: String) -> io::Result<()> {
        let bytes = match &mut self.gzip {
            Some(gzip) => {
                gzip.write_all(part.as_bytes())?;
                std::mem::take(gzip.get_mut())
            }
            None => part.into_bytes(),
        };
        self.send(bytes).await?;
        // Health checks share this thread.
        task::yield_now().await;
        Ok(())
    }

    pub(super) async fn finish(mut self) -> io::Result<()> {
        match self.gzip.take() {
            Some(gzip) => self.send(gzip.finish()?).await,
            None => Ok(()),
        }
    }

    async fn send(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        let sent = self.sender.send_data(bytes.into()).await;
        sent.map_err(io::Error::other)
    }
}
