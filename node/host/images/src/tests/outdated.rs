//! Which running tags have moved.

use super::registry::Registry;
use super::*;
use crate::outdated::{Freshness, Started, User};

/// A container of a ReplicaSet on the first node, whose engine names images in its own way.
fn started(request: &ImageRequest, pull_secrets: &[Value]) -> Started {
    Started {
        user: User { name: request.slot.clone(), image: request.image.clone(), ..User::default() },
        slot: request.slot.clone(),
        node: "h1".to_owned(),
        architecture: "amd64".to_owned(),
        image_id: "sha256:its-own".to_owned(),
        started_ms: crate::service::now_ms(),
        pull_secrets: pull_secrets.iter().map(|config| config.to_string().into_bytes()).collect(),
    }
}

async fn state(node: &Node, container: &Started) -> (Freshness, String) {
    let found = node.images.clone().compare(vec![container.clone(); 2]).await.unwrap();
    assert_eq!(found.len(), 1);
    (found[0].state, found[0].reason.clone().unwrap_or_default())
}

#[tokio::test]
async fn a_tag_is_outdated_once_it_has_moved_and_current_only_if_its_registry_says_so() {
    let ((_world, nodes), registry) = (cluster(2).await, Registry::start().await);
    let (first, wanted) =
        (Sample::new(1, "amd64"), wish(&registry.image(), "web", PullPolicy::IfNotPresent, registry.login()));
    registry.push(&first);
    nodes[0].get(&wanted).await.unwrap();
    let secret = json!({"auths": {&registry.address: {"username": "me", "password": "secret"}}});
    let (container, sent) = (started(&wanted, &[secret]), registry.state.lock().sent);
    assert_eq!(state(&nodes[1], &container).await.0, Freshness::Current);
    let (without_login, why) = state(&nodes[1], &started(&wanted, &[])).await;
    assert!(without_login == Freshness::Unknown && why.contains("needs a pull secret"), "{why}");

    let mut rebuilt: Value = serde_json::from_slice(&first.config).unwrap();
    rebuilt["created"] = "2030-01-01T00:00:00Z".into();
    registry.push(&Sample { config: rebuilt.to_string().into_bytes(), ..first });
    assert_eq!(state(&nodes[1], &container).await.0, Freshness::Current, "the same files and settings");
    let second = Sample::new(2, "amd64");
    registry.push(&second);
    assert_eq!(state(&nodes[1], &container).await.0, Freshness::Outdated);
    assert_eq!(registry.state.lock().sent, sent, "no layer is fetched");

    let bare = Started { slot: String::new(), ..container.clone() };
    assert_eq!(state(&nodes[1], &bare).await.0, Freshness::Outdated);
    nodes[0].get(&wish(&registry.image(), "next", PullPolicy::Always, registry.login())).await.unwrap();
    assert_eq!(state(&nodes[0], &container).await.0, Freshness::Outdated, "a pull changes no container");
    assert_eq!(state(&nodes[1], &bare).await.0, Freshness::Unknown);
    assert_eq!(state(&nodes[1], &Started { image_id: second.id(), ..bare }).await.0, Freshness::Current);

    registry.state.lock().lasts = Some(0);
    let (while_down, why) = state(&nodes[1], &container).await;
    assert!(while_down == Freshness::Unknown && why.contains("cannot be asked"), "{why}");
}

#[tokio::test]
async fn a_build_and_a_digest_are_not_compared() {
    let ((_world, nodes), registry) = (cluster(2).await, Registry::start().await);
    let (sample, built) = (Sample::new(1, "amd64"), wish(&registry.image(), "web", PullPolicy::Never, None));
    nodes[0].engine.build(&built.image, 1, &sample);
    nodes[0].get(&built).await.unwrap();
    assert_eq!(state(&nodes[1], &started(&built, &[])).await.0, Freshness::Built);
    let pinned = wish(&format!("{}@{}", built.image, sample.id()), "fixed", PullPolicy::Never, None);
    assert_eq!(state(&nodes[1], &started(&pinned, &[])).await.0, Freshness::Pinned);
}
