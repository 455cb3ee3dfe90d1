//! Passwords and sessions of the dashboard and of `skein login`.
//!
//! 1. A password is set only on a node's socket, or by a user who manages nodes. There is no default password.
//! 2. Passwords and sessions are hidden objects with random names. They are never edited, and are revoked by deletion. A deletion wins
//!    every merge, and they enter no history, trash or backup, so nothing brings them back.
//! 3. A session is valid while it exists and its password is its user's current one.
//! 4. Of passwords that were set concurrently, the latest is current. It manages nodes only if all of them do.
//! 5. Managing nodes needs a second, short-lived token, for which the user enters the password again.
//!
//! [`skein_api::access::browser`] has the rules for origins.

mod hash;
mod login;
mod manage;
mod store;
mod throttle;

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use skein_api::access::browser::SessionStore;
use skein_api::backend::DaemonStopped;
use skein_api::table::{FeatureRoute, RouteAccess, json_reply};
use skein_handle::{FeatureRegistration, NodeHandle};
use skein_kube::status::Status;
use skein_wire::login::{AUTHORITIES_PATH, CONFIRM_PATH, LOGIN_PATH, LOGOUT_PATH, PASSWORDS_PATH, SESSIONS_PATH};

use self::hash::HashWorker;
use self::store::PasswordStore;
use self::throttle::LoginThrottle;

/// What the routes of this crate share.
pub struct PasswordService {
    store: PasswordStore,
    hasher: HashWorker,
    throttle: LoginThrottle,
}

impl PasswordService {
    pub fn new(handle: Arc<NodeHandle>) -> Arc<Self> {
        Arc::new(PasswordService {
            store: PasswordStore::new(handle),
            hasher: HashWorker::default(),
            throttle: LoginThrottle::default(),
        })
    }
}

impl SessionStore for PasswordService {
    fn is_valid<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<bool, DaemonStopped>> {
        self.store.is_valid(id).boxed()
    }

    fn users_with_password(&self) -> BoxFuture<'_, Result<Vec<String>, DaemonStopped>> {
        self.store.users_with_password().boxed()
    }

    fn remove_user<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Result<bool, Status>> {
        self.store.remove_user(user, None).boxed()
    }
}

pub fn registration() -> FeatureRegistration<PasswordService> {
    let routes: [FeatureRoute<Arc<PasswordService>>; 6] = [
        FeatureRoute::public_post(AUTHORITIES_PATH, |_, api, _| json_reply(async { Ok(login::authorities(api)) })),
        FeatureRoute::public_post(LOGIN_PATH, |service, api, (origin, request)| {
            login::log_in(service, api, origin, request).boxed()
        }),
        FeatureRoute::post(CONFIRM_PATH, RouteAccess::User, |service, api, call| {
            json_reply(login::confirm(service, api, call))
        }),
        FeatureRoute::post(PASSWORDS_PATH, RouteAccess::SocketOrConfirmed, |service, api, call| {
            json_reply(manage::set_password(service, api, call))
        }),
        FeatureRoute::get(SESSIONS_PATH, RouteAccess::User, |service, api, call| {
            json_reply(manage::list(service, api, call))
        }),
        FeatureRoute::post(LOGOUT_PATH, RouteAccess::User, |service, api, call| {
            json_reply(manage::log_out(service, api, call))
        }),
    ];
    FeatureRegistration::default().routes(routes).hook(|service, table| table.sessions = Some(service))
}

/// The error omits the parser's message, which may quote a password.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| {
        Status::bad_request(format!("the body is invalid at line {}, column {}", error.line(), error.column()))
    })
}
