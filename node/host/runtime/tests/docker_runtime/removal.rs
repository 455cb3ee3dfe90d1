//! What an uninstallation removes from the engine.

use super::*;

#[tokio::test]
async fn the_containers_of_interrupted_trials_go_with_their_node() {
    let engine = Dockerd::start();
    let client = DockerClient::new(Some(&engine.host())).unwrap();
    import_busybox(&client).await;
    for name in
        ["skein-trial-n1", "skein-trial-init-n1", "skein-trial-plain-n1", "skein-trial-log-n1", "skein-trial-n2"]
    {
        engine.docker(&["create", "--name", name, IMAGE, "sh"]);
    }
    client.remove_containers_of_node("c1", "n1").await.unwrap();
    assert_eq!(engine.docker(&["ps", "--all", "--format", "{{.Names}}"]).trim(), "skein-trial-n2");
}
