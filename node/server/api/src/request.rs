//! A request as handlers receive it: its body, its caller, its parsed query and the object that it addresses.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};
use bytes::Bytes;
use hyper::upgrade::OnUpgrade;
use skein_crdt_state::{LeafEdit, ManagerOperation};
use skein_images::RequestAuthor;
use skein_kube::admission::WriteOptions;
use skein_kube::authorize::RequestUser;
use skein_kube::field_selector::{FieldSelector, FieldSelectorError};
use skein_kube::query::Query;
use skein_kube::resource::Resource;
use skein_kube::status::Status;
use skein_model::session::SessionInfo;

use crate::backend::ApiRef;
use crate::caller::{Caller, PresentedCredential, RequestOrigin};
use crate::warnings::AdmissionWarnings;

/// How long a request may take until the response headers. Watches and logs go on after that.
pub(crate) const REQUEST_LIMIT: Duration = Duration::from_secs(60);

/// What a request carries beside its object. A client's has the default.
#[derive(Debug, Clone, Default)]
pub(crate) struct WriteContext {
    /// Webhooks, policies, Pod Security and the limit of the state let it pass: a restore must not need the webhooks that it is about
    /// to bring back.
    pub(crate) is_exempt: bool,
    /// It is a dry run for an object that takes the place of another, whose quota and room it gets.
    pub(crate) is_replacement: bool,
    /// See `ApiWriter::restoring`.
    pub(crate) is_restore: bool,
    /// Edits of hidden fields.
    pub(crate) notes: Vec<LeafEdit>,
    pub(crate) attribution: OperationAttribution,
    /// Gets the warnings about hosts, names and addresses that other objects have too.
    pub(crate) rivalries: Option<AdmissionWarnings>,
}

/// Which operation of the history a write belongs to.
#[derive(Debug, Clone, Default)]
pub(crate) enum OperationAttribution {
    /// The caller's operation, if a person makes the write.
    #[default]
    Caller,
    /// The operation of a user on whose behalf the daemon writes.
    Author(RequestAuthor),
    /// An undo, or none. Its fields get the manager that they had.
    Undo { session: Option<SessionInfo>, manager: (String, ManagerOperation) },
}

/// A request whose body has been read.
#[derive(Debug)]
pub struct BufferedRequest {
    pub method: Method,
    /// Path and query.
    pub uri: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// Where it came from.
    pub origin: RequestOrigin,
    pub caller: Caller,
    /// The caller's credential. A streaming response ends when it becomes invalid.
    pub credential: Arc<PresentedCredential>,
    /// The connection, for handlers that upgrade it.
    pub upgrade: Option<OnUpgrade>,
    pub(crate) context: WriteContext,
    pub(crate) warnings: AdmissionWarnings,
}

impl BufferedRequest {
    /// A write that the daemon makes as `user`, and that passes admission like a client's.
    pub(crate) fn from_daemon(user: &str, manager: &'static str) -> Self {
        BufferedRequest {
            method: Method::PUT,
            uri: Uri::default(),
            headers: HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static(manager))]),
            body: Bytes::new(),
            origin: RequestOrigin::Socket,
            caller: Caller::from_user(RequestUser { name: user.to_owned(), ..RequestUser::default() }),
            credential: Arc::new(PresentedCredential::Socket),
            upgrade: None,
            context: WriteContext::default(),
            warnings: AdmissionWarnings::default(),
        }
    }

    /// A header, if it is there once and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The path without slashes at its end (some clients send them).
    pub fn path(&self) -> &str {
        self.uri.path().trim_end_matches('/')
    }

    /// The user recorded as a write's author; with impersonation, both users.
    pub fn user(&self) -> String {
        self.caller.name()
    }
}

/// A request with its query parsed, as handlers receive it.
pub struct ApiRequest<'a> {
    /// The HTTP request and its caller.
    pub call: &'a BufferedRequest,
    pub query: Query,
    /// Its `Accept` header; empty when there is none.
    pub accept: &'a str,
    /// The field selector, parsed once so that authorization and execution use the same one.
    pub fields: Result<FieldSelector, FieldSelectorError>,
    /// Whether it is a forced apply without a resourceVersion. No other client's write can make that fail, so it is no lock.
    pub(crate) is_forced_apply: bool,
}

impl ApiRequest<'_> {
    /// Its content type, if it names one.
    pub fn content_type(&self) -> Option<&str> {
        self.call.header(header::CONTENT_TYPE.as_str())
    }

    /// The client's write options.
    ///
    /// # Errors
    /// When the options are invalid.
    pub fn write_options(&self) -> Result<WriteOptions, Status> {
        Ok(WriteOptions { is_restore: self.call.context.is_restore, ..WriteOptions::from_query(self.query.iter())? })
    }
}

/// The object that a request addresses.
#[derive(Debug)]
pub struct RequestTarget {
    /// Its resource, in the requested API version.
    pub resource: &'static Resource,
    /// Its name.
    pub object: ApiRef,
}

impl RequestTarget {
    /// The object's name.
    pub fn name(&self) -> &str {
        &self.object.name
    }
}
