//! A matched path, with its required access and a handler for each method.

use std::pin::Pin;

use hyper::Method;
use pelton_wire::Domain;

use super::access::Access;
use super::context::Context;
use super::request::Request;
use super::response::{HttpError, Response, Result};
use super::target::Namespace;

/// The methods that routes can have, in the order of the `Allow` header.
const METHODS: [&str; 5] = ["GET", "HEAD", "POST", "PUT", "DELETE"];

/// hyper omits the body of a response to HEAD.
const READS: &[&str] = &["GET", "HEAD"];

/// An async function from `T` to `Result<U>`.
pub(super) trait Handler<'a, T = &'a Context, U = Response>:
    FnOnce(T) -> Self::Future + 'a
{
    type Future: Future<Output = Result<U>> + 'a;
}

impl<'a, T, U, H, F> Handler<'a, T, U> for H
where
    H: FnOnce(T) -> F + 'a,
    F: Future<Output = Result<U>> + 'a,
{
    type Future = F;
}

type BoxFuture<'a> = Pin<Box<dyn Future<Output = Result> + 'a>>;
type BoxHandler<'a> = Box<dyn FnOnce(&'a Context) -> BoxFuture<'a> + 'a>;

/// Returns a handler that resolves the target of a request and passes it to `handler`.
pub(super) fn on<'a, T: 'a>(
    target: impl Handler<'a, &'a Context, T>,
    handler: impl Handler<'a, T>,
) -> BoxHandler<'a> {
    Box::new(move |cx| Box::pin(async move { handler(target(cx).await?).await }))
}

/// A query parameter that changes the meaning of a request in Pulsar, unless it is empty or `false`.
pub(super) struct Unsupported {
    pub(super) parameter: &'static str,
    pub(super) reason: &'static str,
}

/// The node of a cluster that handles a request.
#[derive(Clone, Copy)]
pub(super) enum Owner<'a> {
    Any,
    /// The owner of the topic with this local name.
    OfTopic(Domain, Namespace<'a>, &'a str),
    /// The owner of the topic in the parameter `topic`, or without that any node.
    OfParameter,
}

/// A path's access rules and handlers. Unknown paths also have a route, so that they are authorized
/// before they fail.
pub(super) struct Route<'a> {
    read: Access<'a>,
    write: Access<'a>,
    read_owner: Owner<'a>,
    write_owner: Owner<'a>,
    handlers: Vec<(&'static [&'static str], BoxHandler<'a>)>,
    unsupported: Option<Unsupported>,
    error: Option<HttpError>,
    namespace: Option<Namespace<'a>>,
    is_untimed: bool,
    is_read_only: bool,
}

impl<'a> Route<'a> {
    pub(super) fn new(access: Access<'a>) -> Self {
        Route {
            read: access,
            write: access,
            read_owner: Owner::Any,
            write_owner: Owner::Any,
            handlers: Vec::new(),
            unsupported: None,
            error: None,
            namespace: None,
            is_untimed: false,
            is_read_only: false,
        }
    }

    /// Overrides the access that GET and HEAD require.
    pub(super) fn readable_by(self, read: Access<'a>) -> Self {
        Route { read, ..self }
    }

    pub(super) fn handled_by(mut self, owner: Owner<'a>) -> Self {
        (self.read_owner, self.write_owner) = (owner, owner);
        self
    }

    /// Overrides the node that handles GET and HEAD.
    pub(super) fn reads_handled_by(self, read_owner: Owner<'a>) -> Self {
        Route { read_owner, ..self }
    }

    /// Fails with 412 if the parameter is set.
    pub(super) fn refuse(mut self, unsupported: Unsupported) -> Self {
        self.unsupported = Some(unsupported);
        self
    }

    /// Fails with 404 if the server requires namespaces to be created, and this one has not been.
    pub(super) fn within(mut self, namespace: Namespace<'a>) -> Self {
        self.namespace = Some(namespace);
        self
    }

    /// Lifts the time limit for an authorized request, because its duration depends on the data.
    pub(super) fn untimed(mut self) -> Self {
        self.is_untimed = true;
        self
    }

    pub(super) fn is_untimed(&self) -> bool {
        self.is_untimed
    }

    /// Declares that the handlers change nothing, whatever their method.
    pub(super) fn read_only(mut self) -> Self {
        self.is_read_only = true;
        self
    }

    /// Returns whether a request with this method can change anything.
    pub(super) fn may_write(&self, method: &Method) -> bool {
        let has_handler = (self.handlers.iter()).any(|it| it.0.contains(&method.as_str()));
        has_handler && !method.is_safe() && !self.is_read_only
    }

    /// Fails every authorized request with `error`.
    pub(super) fn fail(mut self, error: HttpError) -> Self {
        self.error = Some(error);
        self
    }

    pub(super) fn get(self, handler: impl Handler<'a>) -> Self {
        self.add(READS, handler)
    }

    pub(super) fn post(self, handler: impl Handler<'a>) -> Self {
        self.add(&["POST"], handler)
    }

    pub(super) fn put(self, handler: impl Handler<'a>) -> Self {
        self.add(&["PUT"], handler)
    }

    pub(super) fn post_or_put(self, handler: impl Handler<'a>) -> Self {
        self.add(&["POST", "PUT"], handler)
    }

    pub(super) fn delete(self, handler: impl Handler<'a>) -> Self {
        self.add(&["DELETE"], handler)
    }

    fn add(mut self, methods: &'static [&'static str], handler: impl Handler<'a>) -> Self {
        self.handlers
            .push((methods, Box::new(move |cx| Box::pin(handler(cx)))));
        self
    }

    pub(super) fn access(&self, method: &Method) -> Access<'a> {
        match READS.contains(&method.as_str()) {
            true => self.read,
            false => self.write,
        }
    }

    /// Returns the topic whose owner must handle the request.
    pub(super) fn topic(&self, method: &Method, request: &Request) -> Result<Option<String>> {
        let owner = match READS.contains(&method.as_str()) {
            true => self.read_owner,
            false => self.write_owner,
        };
        Ok(match owner {
            Owner::Any => None,
            Owner::OfTopic(domain, Namespace { tenant, name }, local) => {
                Some(format!("{}://{tenant}/{name}/{local}", domain.as_str()))
            }
            Owner::OfParameter => request.query("topic")?.map(String::from),
        })
    }

    /// Runs the handler for `method`. The caller must have checked [`Self::access`].
    pub(super) async fn call(mut self, method: &Method, cx: &'a Context) -> Result {
        if let Some(error) = self.error {
            return Err(error);
        }
        let find = |method| self.handlers.iter().position(|it| it.0.contains(&method));
        let Some(index) = find(method.as_str()) else {
            let allowed = METHODS.into_iter().filter(|&it| find(it).is_some());
            let allow = Vec::from_iter(allowed).join(", ");
            let reason = format!("method {method} is not allowed here; use {allow}");
            return Err(HttpError::not_allowed(reason, &allow));
        };
        if let Some(Unsupported { parameter, reason }) = self.unsupported
            && let Some(value) = cx.request().query(parameter)?
            && !value.is_empty()
            && !value.eq_ignore_ascii_case("false")
        {
            return Err(HttpError::invalid(format!(
                "parameter {parameter} is not supported: {reason}"
            )));
        }
        if let Some(namespace) = self.namespace.filter(|_| cx.shared().require_namespaces) {
            cx.catalog()
                .check_namespace(namespace.validated()?)
                .await??;
        }
        cx.request().warn_of_unknown_parameter();
        let (_, handler) = self.handlers.swap_remove(index);
        handler(cx).await
    }
}
