//! The table of skein's own routes. Features fill it, and the API checks each row's rights before its handler runs.
//!
//! 1. A row cannot be made without its [`RouteAccess`], so no route is open because a list has forgotten it.
//! 2. Rights are checked before the method, so that a caller without them learns nothing of a route.
//! 3. A node that has lost its state answers 503, unless the row says otherwise. Clients would mistake empty lists for deletions.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, StatusCode};
use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::Value;
use skein_crdt_state::ObjectKey;
use skein_kube::status::Status;
use skein_pki::token::{API_AUDIENCE, SESSION_AUDIENCE};
use skein_primitives::NodeId;

use crate::backend::DaemonStopped;
use crate::caller::{Caller, PresentedCredential, RequestOrigin};
use crate::request::{BufferedRequest, REQUEST_LIMIT, RequestTarget};
use crate::response::{ApiResponse, json_response};
use crate::state::ApiState;

/// How long a [slow](FeatureRoute::slow) request may take until the response headers.
const SLOW_TIMEOUT: Duration = Duration::from_hours(24);

/// Who may use a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// Only callers on the node's own socket: it acts on this machine, or on its files.
    Socket,
    /// Also a session, of the dashboard or of `skein login`, whose `--admin` password has just been entered again.
    SocketOrConfirmed,
    /// Whoever RBAC allows this method on this URL.
    Url,
    /// Whoever may list pods in some namespace. The handler leaves out the other namespaces.
    PodReader,
    /// Every user. The handler checks the caller's rights to each object that it reads or writes.
    User,
}

/// What a handler returns.
pub type RouteResponse<'a> = BoxFuture<'a, Result<ApiResponse, Status>>;
/// Answers a request of type `R`, given its feature's state.
pub type RouteHandler<S, R> = for<'a> fn(&'a S, &'a Arc<ApiState>, R) -> RouteResponse<'a>;
/// Answers a request whose body has been read.
pub type CallHandler<S> = for<'a> fn(&'a S, &'a Arc<ApiState>, &'a BufferedRequest) -> RouteResponse<'a>;
type BoxedHandler<S, R> = Box<dyn Fn(S, Arc<ApiState>, R) -> RouteResponse<'static> + Send + Sync>;

/// Answers with 200 and the result as JSON.
pub fn json_reply<'a, T: Serialize>(result: impl Future<Output = Result<T, Status>> + Send + 'a) -> RouteResponse<'a> {
    Box::pin(async move { Ok(json_response(StatusCode::OK, &result.await?)) })
}

/// A user's request whose body has not been read, and has no limit.
pub struct UploadRequest {
    pub caller: Caller,
    pub credential: PresentedCredential,
    pub request: Request<Body>,
}

/// How the clients of a route send their token, if they are not Kubernetes' clients.
#[derive(Debug, Clone, Copy)]
pub struct TokenScheme {
    /// The audiences of the tokens that count.
    pub audiences: &'static [&'static str],
    /// Makes what the client has sent a bearer token.
    pub to_bearer: fn(&mut HeaderMap),
    /// The `WWW-Authenticate` of a 401.
    pub challenge: &'static str,
}

pub(crate) enum RouteEndpoint<S> {
    Files(fn(&str) -> Option<ApiResponse>),
    Anonymous(BoxedHandler<S, (RequestOrigin, Request<Body>)>),
    Upload(TokenScheme, BoxedHandler<S, UploadRequest>),
    Call(Method, RouteAccess, BoxedHandler<S, BufferedRequest>),
}

/// One row of the table. `S` is the state that its handler gets.
pub struct FeatureRoute<S> {
    /// With `/*` at its end, also all paths below it.
    pub path: &'static str,
    pub(crate) timeout: Duration,
    pub(crate) needs_state: bool,
    pub(crate) endpoint: RouteEndpoint<S>,
}

impl<S: Send + Sync + 'static> FeatureRoute<S> {
    pub fn get(path: &'static str, access: RouteAccess, handler: CallHandler<S>) -> Self {
        Self::from_calls(Method::GET, path, access, handler)
    }

    pub fn post(path: &'static str, access: RouteAccess, handler: CallHandler<S>) -> Self {
        Self::from_calls(Method::POST, path, access, handler)
    }

    /// Files that anybody may read without a token, and that the audit log leaves out.
    pub fn public_files(path: &'static str, find: fn(&str) -> Option<ApiResponse>) -> Self {
        Self::new(path, RouteEndpoint::Files(find))
    }

    /// A POST that anybody may send without a token. The handler must limit the body, and can name the user for the audit log by a
    /// [`Caller`] among the response's extensions.
    pub fn public_post(path: &'static str, handler: RouteHandler<S, (RequestOrigin, Request<Body>)>) -> Self {
        Self::new(path, RouteEndpoint::Anonymous(boxed(handler)))
    }

    /// All methods, with bodies of any size, for [`RouteAccess::User`].
    pub fn uploads(path: &'static str, login: TokenScheme, handler: RouteHandler<S, UploadRequest>) -> Self {
        Self::new(path, RouteEndpoint::Upload(login, boxed(handler))).slow()
    }

    /// Its requests may take hours, so the handler has timeouts of its own.
    #[must_use]
    pub fn slow(self) -> Self {
        FeatureRoute { timeout: SLOW_TIMEOUT, ..self }
    }

    /// It is served also by a node that has lost its state.
    #[must_use]
    pub fn without_state(self) -> Self {
        FeatureRoute { needs_state: false, ..self }
    }

    /// Who may use it; `None`: anybody, without a token.
    pub fn access(&self) -> Option<RouteAccess> {
        match self.endpoint {
            RouteEndpoint::Files(_) | RouteEndpoint::Anonymous(_) => None,
            RouteEndpoint::Upload(..) => Some(RouteAccess::User),
            RouteEndpoint::Call(_, access, _) => Some(access),
        }
    }

    /// The same route for a larger state, of which `part` gives the handler's.
    pub fn within<T: 'static>(self, part: impl Fn(T) -> S + Send + Sync + 'static) -> FeatureRoute<T> {
        fn adapt<S: 'static, T, R: 'static>(
            inner: BoxedHandler<S, R>,
            part: impl Fn(T) -> S + Send + Sync + 'static,
        ) -> BoxedHandler<T, R> {
            Box::new(move |state, api, request| inner(part(state), api, request))
        }
        let endpoint = match self.endpoint {
            RouteEndpoint::Files(find) => RouteEndpoint::Files(find),
            RouteEndpoint::Anonymous(handler) => RouteEndpoint::Anonymous(adapt(handler, part)),
            RouteEndpoint::Upload(login, handler) => RouteEndpoint::Upload(login, adapt(handler, part)),
            RouteEndpoint::Call(method, access, handler) => RouteEndpoint::Call(method, access, adapt(handler, part)),
        };
        FeatureRoute { path: self.path, timeout: self.timeout, needs_state: self.needs_state, endpoint }
    }

    fn from_calls(method: Method, path: &'static str, access: RouteAccess, handler: CallHandler<S>) -> Self {
        let handler: BoxedHandler<S, BufferedRequest> =
            Box::new(move |state, api, call| Box::pin(async move { handler(&state, &api, &call).await }));
        Self::new(path, RouteEndpoint::Call(method, access, handler))
    }

    fn new(path: &'static str, endpoint: RouteEndpoint<S>) -> Self {
        FeatureRoute { path, timeout: REQUEST_LIMIT, needs_state: true, endpoint }
    }
}

fn boxed<S: Send + Sync + 'static, R: Send + 'static>(handler: RouteHandler<S, R>) -> BoxedHandler<S, R> {
    Box::new(move |state, api, request| Box::pin(async move { handler(&state, &api, request).await }))
}

impl FeatureRoute<()> {
    pub(crate) fn login(&self) -> Option<TokenScheme> {
        if let RouteEndpoint::Upload(login, _) = self.endpoint { Some(login) } else { None }
    }
}

/// The audiences of the tokens that count for a request.
pub(crate) fn audiences(route: Option<&FeatureRoute<()>>) -> &'static [&'static str] {
    route.and_then(FeatureRoute::login).map_or(&[API_AUDIENCE, SESSION_AUDIENCE], |login| login.audiences)
}

/// A feature that has something to tell the author of an update.
pub trait UpdateAdviser: Send + Sync {
    /// The warnings for a write that makes `new` of `old`.
    fn warnings<'a>(
        &'a self,
        target: &'a RequestTarget,
        old: &'a Value,
        new: &'a Value,
    ) -> BoxFuture<'a, Result<Vec<String>, Status>>;
}

/// A feature that has some of the kubelet's metrics.
pub trait NodeMetrics: Send + Sync {
    /// The metrics of `node`, in Prometheus' text format.
    fn text(&self, node: NodeId) -> BoxFuture<'_, Result<String, Status>>;
}

/// All that features add to the API.
#[derive(Default)]
pub struct RouteTable {
    routes: Vec<FeatureRoute<()>>,
    pub advisers: Vec<Arc<dyn UpdateAdviser>>,
    pub gone_pods: Option<Arc<dyn GonePods>>,
    pub node_metrics: Vec<Arc<dyn NodeMetrics>>,
    pub sessions: Option<Arc<dyn SessionStore>>,
    /// Where a browser is sent that opens the API's address.
    pub home_page: Option<&'static str>,
}

impl std::fmt::Debug for RouteTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.routes.iter().map(|route| route.path)).finish()
    }
}

impl RouteTable {
    /// Adds routes, whose handlers get this state.
    pub fn add<S: Clone + Send + Sync + 'static>(&mut self, routes: Vec<FeatureRoute<S>>, state: &S) {
        for route in routes {
            let state = state.clone();
            self.routes.push(route.within(move |()| state.clone()));
        }
    }

    /// The most specific row for a path. Of several it is that of the method, and else the last.
    pub(crate) fn find(&self, method: &Method, path: &str) -> Option<&FeatureRoute<()>> {
        let has_method =
            |route: &FeatureRoute<()>| matches!(&route.endpoint, RouteEndpoint::Call(own, ..) if own == method);
        let matching = self.routes.iter().filter(|route| crate::paths::matches(route.path, path));
        matching.max_by_key(|route| (route.path.trim_end_matches("/*").len(), has_method(route)))
    }
}

/// The feature that stores passwords and sessions.
pub trait SessionStore: Send + Sync {
    /// Whether a session and its password still exist.
    fn is_valid<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<bool, DaemonStopped>>;

    /// The users who have a valid password.
    fn users_with_password(&self) -> BoxFuture<'_, Result<Vec<String>, DaemonStopped>>;

    /// Deletes a user's password and sessions. Returns whether there was a password.
    fn remove_user<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Result<bool, Status>>;
}

/// Selects a pod that no longer exists.
#[derive(Debug)]
pub enum GonePodQuery {
    Named(String),
    /// The last one of the workload that has this label selector, unless a pod has those labels.
    Selected(String),
    /// The last one with such a container, of the workload that has this slot. One that has failed comes first.
    Earlier {
        slot: ObjectKey,
        container: String,
    },
}

#[derive(Debug, Default)]
pub struct GonePodLookup {
    /// A Pod with what [`crate::logs::serve`] needs.
    pub outline: Option<Value>,
    /// A sentence for each machine that could not be asked.
    pub warnings: Vec<String>,
}

/// A feature that knows pods which are gone.
pub trait GonePods: Send + Sync {
    fn find(&self, namespace: Arc<str>, query: GonePodQuery) -> BoxFuture<'_, Result<GonePodLookup, Status>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_most_specific_row() {
        let absent: CallHandler<()> = |(), _, _| Box::pin(async { Err(Status::no_such_resource()) });
        let routes = vec![
            FeatureRoute::get("/a/b", RouteAccess::User, absent),
            FeatureRoute::post("/a/b", RouteAccess::Socket, absent),
            FeatureRoute::get("/a/*", RouteAccess::Url, absent),
        ];
        let table = RouteTable { routes, ..RouteTable::default() };
        let access = |method, path| table.find(&method, path)?.access();
        assert_eq!(access(Method::GET, "/a/b/"), Some(RouteAccess::User));
        assert_eq!(access(Method::POST, "/a/b"), Some(RouteAccess::Socket));
        assert_eq!(access(Method::PUT, "/a/b"), Some(RouteAccess::Socket));
        assert_eq!(access(Method::GET, "/a/bc"), Some(RouteAccess::Url));
        assert_eq!(access(Method::GET, "/ab"), None);
    }
}
