//! What operators rely on, and kubectl does not.

use serde_json::{Value, json};

use crate::client::World;

const MERGE: &str = "merge-patch+json";

#[tokio::test]
async fn a_dry_run_shows_the_generation_that_the_write_would_have() {
    let world = World::new().await;
    let path = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({"metadata": {"name": "a"}, "spec": {"minAvailable": 1}});
    assert_eq!(world.request("POST", path).json(&budget).send().await.status.as_u16(), 201);
    for (available, generation) in [(1, 1), (2, 2)] {
        let patch: Value = json!({"spec": {"minAvailable": available}});
        let tried = world.request("PATCH", &format!("{path}/a?dryRun=All")).patch(MERGE, &patch).send().await;
        assert_eq!(tried.json()["metadata"]["generation"], generation, "{}", tried.text);
    }
}
