//! The dashboard: its files at `/ui/`, which need no token, and what it asks for below `/skein/v1/page/`. Those routes give
//! their caller nothing beyond the caller's own rights, so they are open to every user.

mod access;
mod phone;
mod project;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skein_api::http::{HeaderValue, StatusCode};
use skein_api::response::{ApiResponse, bytes_response, redirect};
use skein_api::state::BufferedRequest;
use skein_api::table::{CallHandler, FeatureRoute, RouteAccess, json_reply};
use skein_kube::body::decode_yaml;
use skein_kube::status::Status;
use skein_web::{files, manifest, yaml};
use tokio::sync::Semaphore;

/// Where browsers find the dashboard.
pub const HOME: &str = files::ROOT;

/// How many texts are worked on at once. Aliases can make one take tens of megabytes.
static WORKERS: Semaphore = Semaphore::const_new(2);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ParseRequest {
    text: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PrintRequest {
    objects: Vec<Value>,
}

pub fn routes() -> Vec<FeatureRoute<()>> {
    let post = |path, handler: CallHandler<()>| FeatureRoute::post(path, RouteAccess::User, handler).without_state();
    vec![
        FeatureRoute::public_files("/ui/*", file),
        FeatureRoute::public_post("/ui/sign-in", |(), api, (origin, request)| {
            Box::pin(phone::sign_in(api, origin, request.into_body()))
        }),
        FeatureRoute::get("/skein/v1/page/access", RouteAccess::User, |(), api, call| {
            json_reply(access::serve(api, call))
        }),
        post("/skein/v1/page/parse", |(), _, call| json_reply(parse(call))),
        post("/skein/v1/page/print", |(), _, call| json_reply(print(call))),
        post("/skein/v1/page/project", |(), api, call| json_reply(project::serve(api, call))),
        post("/skein/v1/page/projects", |(), api, call| json_reply(project::list(api, call))),
        post("/skein/v1/page/phone", |(), api, call| json_reply(phone::offer(api, call))),
        post("/skein/v1/page/sign-out", |(), api, call| json_reply(phone::sign_out(api, call))),
    ]
}

fn file(path: &str) -> Option<ApiResponse> {
    if Some(path) == HOME.strip_suffix('/') {
        return Some(redirect(HOME));
    }
    let (content_type, bytes) = files::at(path)?;
    let mut response = bytes_response(StatusCode::OK, content_type, bytes);
    for (name, value) in files::HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    Some(response)
}

async fn parse(call: &BufferedRequest) -> Result<Value, Status> {
    let ParseRequest { text } = body(&call.body)?;
    let decode = |document: &str| decode_yaml(document.as_bytes()).map_err(|status| status.message);
    Ok(json!(run_blocking(move || manifest::parse(&text, decode)).await?.map_err(invalid)?))
}

async fn print(call: &BufferedRequest) -> Result<Value, Status> {
    let PrintRequest { objects } = body(&call.body)?;
    Ok(json!({"texts": run_blocking(move || Vec::from_iter(objects.iter().map(yaml::print))).await?}))
}

/// Does work on a text on a thread of its own.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    let permit = WORKERS.acquire().await;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    // The YAML parser panics on a few malformed texts.
    done.await.map_err(|_| invalid("the text is malformed; check its tags and commas"))
}

fn body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(bytes).map_err(|error| Status::bad_request(format!("the body cannot be read: {error}")))
}

fn invalid(reason: impl std::fmt::Display) -> Status {
    Status::new(422, "Invalid", reason.to_string())
}

fn random() -> Result<String, Status> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(no_randomness)?;
    Ok(hex::encode(bytes))
}

fn no_randomness(error: getrandom::Error) -> Status {
    Status::internal(&format!("no randomness from the operating system: {error}"))
}
