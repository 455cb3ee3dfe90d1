//! `compose down -v`, the trash, and undos of Compose's commands after the next `up`.

use skein_tests::cluster::Cluster;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::image;
use skein_tests::registry::shell;
use skein_tests::replicas::PATIENCE;
use skein_tests::wait::eventually;

use super::later::{command_for, last_operation, reports};
use super::{on_hosts, skein};

/// A project `notes` in a directory of h1.
struct Project<'a> {
    cluster: &'a Cluster,
    dir: &'static str,
}

impl<'a> Project<'a> {
    /// Writes its file. `volume` is what that says of the volume `data`.
    fn write(cluster: &'a Cluster, dir: &'static str, image: &str, volume: &str) -> LabResult<Self> {
        let app = format!(
            "{{image: '{image}', command: sleep 3600, restart: always, stop_grace_period: 1s, volumes: ['data:/data']}}"
        );
        let path = cluster.lab().host(1).directory.join(dir).join("notes");
        std::fs::create_dir_all(&path)?;
        std::fs::write(path.join("compose.yaml"), format!("services: {{app: {app}}}\nvolumes: {{data: {volume}}}\n"))?;
        Ok(Project { cluster, dir })
    }

    fn run(&self, line: &str) -> LabResult<String> {
        shell(self.cluster.lab().host(1), &format!("cd {}/notes; skein compose --progress quiet {line}", self.dir))
    }

    fn has_note(&self, desired: &str) -> LabResult<()> {
        let check = || {
            let found = self.run("exec -T app cat /data/note")?;
            ensure(found.trim() == desired, || found.clone())
        };
        eventually(&format!("the note {desired}"), PATIENCE, check).map(drop)
    }

    fn claim_uid(&self) -> LabResult<String> {
        let claim = self.cluster.api(1).get("/api/v1/namespaces/notes/persistentvolumeclaims/data")?;
        claim["metadata"]["uid"].as_str().map(str::to_owned).ok_or_else(|| LabError::new(claim.to_string()))
    }
}

/// Only the project's own `down -v` deletes its volume, and its data returns although the project was started again meanwhile.
pub(super) fn data_returns_after_down_and_up(cluster: &Cluster) -> LabResult<()> {
    let project = Project::write(cluster, "own", image::NAME, "{}")?;
    project.run("up -d")?;
    project.run("exec -T app sh -c 'echo old >/data/note'")?;
    let unloadable = Project::write(cluster, "other", "${IMAGE:?set it in .env}", "{}")?;
    reports(&unloadable.run("down -v 2>&1 || true")?, "nothing was removed")?;
    let old = project.claim_uid()?;
    project.run("down -v")?;
    let down = last_operation(cluster)?;
    command_for(cluster, &old)?;

    project.run("up -d")?;
    let new = project.claim_uid()?;
    reports(&skein(cluster, 1, &format!("undo {down} --yes"))?, "goes to the trash for 24 hours")?;
    project.has_note("old")?;
    command_for(cluster, &new)?;
    let trash = skein(cluster, 1, "trash")?;
    ensure(!trash.contains(&old), || format!("the trash offers what has come back: {trash}"))
}

#[test]
#[ignore = "takes a minute; tests/long runs it"]
fn an_upgrade_is_undone_and_down_spares_what_the_file_calls_external() -> LabResult<()> {
    on_hosts(1, |cluster| {
        Project::write(cluster, "own", image::NAME, "{}")?.run("up -d")?;
        let project = Project::write(cluster, "own", image::SECOND_NAME, "{}")?;
        project.run("up -d")?;
        let output = skein(cluster, 1, "undo --yes")?;
        reports(&output, "Done.").and_then(|()| reports(&output, "stays as it is now (data)"))?;
        // An undo does not wait for pods.
        eventually("the pod of the earlier image", PATIENCE, || reports(&project.run("ps")?, image::NAME))?;
        let project = Project::write(cluster, "own", image::NAME, "{external: true, name: notes_data}")?;
        reports(&project.run("down -v")?, "The volume data stays, since it is external")?;
        project.claim_uid().map(drop)
    })
}
