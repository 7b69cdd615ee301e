//! Passes an admin request to the owner of its topic, for clients that cannot follow a redirect there.

use std::io;

use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{EXPECT, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper_util::rt::TokioIo;
use pelton_shard::cluster::Cluster;
use tokio::io::{AsyncRead, AsyncWrite};

use super::access::Peer;
use super::response::{HttpError, Response, Result};
use crate::peers::{self, Ticket};

/// Returns the owner's response. The owner authorizes the request again.
pub(super) async fn to_owner(
    cluster: &dyn Cluster,
    shard: u32,
    peer: &Peer,
    mut head: Parts,
    body: Bytes,
) -> Result {
    let ticket = Ticket {
        shard: None,
        address: peer.address,
        is_tls: peer.is_tls,
        common_name: peer.common_name.clone(),
    };
    // The body has been read.
    head.headers.remove(EXPECT);
    head.headers.remove(TRANSFER_ENCODING);
    let request = hyper::Request::from_parts(head, Full::new(body));
    let relay = async |stream| exchange(stream, request).await.map_err(io::Error::other);
    let response = peers::with_owner(cluster, shard, &ticket, relay).await;
    response.map_err(|error| {
        HttpError::unavailable(format!(
            "the owner of logical shard {shard} did not answer this node: {error}"
        ))
    })
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: hyper::Request<Full<Bytes>>,
) -> hyper::Result<Response> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Full::new(body.collect().await?.to_bytes());
        Ok(Response::from_parts(head, Either::Left(body)))
    };
    tokio::join!(response, connection).0
}
