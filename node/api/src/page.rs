//! The web page: its files at `/ui/`, which need no token, and what it asks for below `/skein/v1/page/`. Those routes give
//! their caller nothing beyond the caller's own rights, so they are open to every user.

mod phone;

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skein_compose::Cluster;
use skein_kube::body::decode_yaml;
use skein_kube::status::Status;
use skein_web::compose::Pasted;
use skein_web::project::{self, Project};
use skein_web::{files, manifest, yaml};
use tokio::sync::Semaphore;

pub(super) use self::phone::{is_sign_in, sign_in};
use super::answer::{Answer, bytes_answer, json_answer};
use super::routes;
use super::shell::{Call, Shell, now_ms};

/// Where the page's own routes are.
pub(super) const ROUTES: &str = "/skein/v1/page/";
/// The largest list that a Compose plan reads, in bytes.
const LIST_BYTES_LIMIT: usize = 256 << 20;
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

/// Answers, if the request is for one of the files.
pub(super) fn answer(method: &Method, path: &str) -> Option<Answer> {
    let (content_type, bytes) = files::at(path).filter(|_| matches!(*method, Method::GET | Method::HEAD))?;
    let mut answer = bytes_answer(StatusCode::OK, content_type, bytes);
    for (name, value) in files::HEADERS {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    Some(answer)
}

/// Answers a request below [`ROUTES`].
pub(super) async fn serve(shell: &Arc<Shell>, call: &Call) -> Result<Answer, Status> {
    if call.method != Method::POST {
        return Err(Status::method_not_allowed(call.method.as_str()));
    }
    let value = match call.path().strip_prefix(ROUTES) {
        Some("parse") => {
            let ParseRequest { text } = body(&call.body)?;
            let decode = |document: &str| decode_yaml(document.as_bytes()).map_err(|status| status.message);
            json!(aside(move || manifest::parse(&text, decode)).await?.map_err(invalid)?)
        }
        Some("print") => {
            let PrintRequest { objects } = body(&call.body)?;
            json!({"texts": aside(move || Vec::from_iter(objects.iter().map(yaml::print))).await?})
        }
        Some("compose") => compose(shell, call).await?,
        Some("project") => project(shell, call).await?,
        Some("phone") => Box::pin(phone::offer(shell, call)).await?,
        Some("sign-out") => Box::pin(phone::sign_out(shell, call)).await?,
        _ => return Err(Status::no_such_resource()),
    };
    Ok(json_answer(StatusCode::OK, &value))
}

async fn compose(shell: &Arc<Shell>, call: &Call) -> Result<Value, Status> {
    let pasted: Arc<Pasted> = Arc::new(body(&call.body)?);
    let named = pasted.clone();
    let mut cluster = Cluster::new(&aside(move || named.name()).await?.map_err(invalid)?);
    let mut lists = Vec::from_iter(cluster.lists().into_iter().map(|(kind, path)| (kind, path, 404)));
    lists.extend(Cluster::AROUND.map(|(kind, path)| (kind, path.to_owned(), 403)));
    // The namespace may not exist yet, and who may not read what is around it gets fewer checks.
    for (kind, path, harmless) in lists {
        match ask(shell, call, Method::GET, &path, None).await {
            Err(status) if status.code == harmless => {}
            list => cluster.set(kind, &list?),
        }
    }
    let (user, random) = (call.user(), random()?);
    aside(move || pasted.plan(&cluster, user, now_ms() / 1000, random)).await?.map_err(invalid)
}

/// What the caller may not list is left out, unless that is the services themselves.
async fn project(shell: &Arc<Shell>, call: &Call) -> Result<Value, Status> {
    let request: project::Request = body(&call.body)?;
    let mut cluster = Cluster::new(&request.namespace);
    for (kind, path) in request.lists().map_err(invalid)? {
        match ask(shell, call, Method::GET, &path, None).await {
            Err(status) if status.code == 404 || (status.code == 403 && kind != "Deployment") => {}
            list => cluster.set(kind, &list?),
        }
    }
    Ok(json!(aside(move || Project::of(&cluster, &request)).await?.map_err(invalid)?))
}

/// Calls Kubernetes' API as the sender of `call`.
async fn ask(
    shell: &Arc<Shell>,
    call: &Call,
    method: Method,
    path: &str,
    sent: Option<&Value>,
) -> Result<Value, Status> {
    let uri: Uri = path.parse().map_err(|_| Status::bad_request(format!("{path:?} cannot be a path")))?;
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::USER_AGENT, "skein")];
    let headers = HeaderMap::from_iter(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    let (origin, caller, credential) = (call.origin, call.caller.clone(), call.credential.clone());
    let sent = sent.map_or_else(String::new, Value::to_string).into();
    let call = Call { method, uri, headers, body: sent, origin, caller, credential, upgrade: None };
    let answer = Box::pin(routes::serve(shell, call)).await?;
    let bytes = axum::body::to_bytes(answer.into_body(), LIST_BYTES_LIMIT).await;
    body(&bytes.map_err(|error| Status::internal(&format!("{path} cannot be read: {error}")))?)
}

/// Does work on a text on a thread of its own.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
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

fn invalid(why: impl std::fmt::Display) -> Status {
    Status::new(422, "Invalid", why.to_string())
}

fn random() -> Result<String, Status> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(no_randomness)?;
    Ok(hex::encode(bytes))
}

fn no_randomness(error: getrandom::Error) -> Status {
    Status::internal(&format!("no randomness from the operating system: {error}"))
}
