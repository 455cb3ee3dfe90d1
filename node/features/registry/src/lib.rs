//! Connects `skein-images` to its node: the cluster's tags and peers, the registry's routes, and who may use them.

pub mod cluster;
mod outdated;
pub mod routes;

use futures::FutureExt as _;
use skein_api::stream_kind::StreamKind;
use skein_api::table::{Access, Route};
use skein_handle::Registration;
use skein_images::Images;

pub fn registration() -> Registration<Images> {
    Registration::<Images>::default()
        .routes(routes::all().into_iter().map(|route| route.within(Some)))
        .routes([Route::get("/skein/v1/outdated-images", Access::User, |images, api, call| {
            outdated::serve(images, api, call).boxed()
        })])
        .stream(StreamKind::Images, |images, incoming| {
            images.clone().serve_peer(incoming.peer, Box::pin(incoming.stream)).boxed()
        })
        .task(|images| images.run().boxed())
}
