//! What `up` settles about data before a service starts: no volume or directory is begun empty while its data is somewhere else.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use skein_values::quantity::Quantity;
use skein_values::volume_replicas::{FAILOVER_ANNOTATION, RESTORING_ANNOTATION};

use super::{OldVolumes, UpPlanner};
use crate::cluster::{self, CLAIM, ProjectRecord, annotation, name_of, summary_of};
use crate::files::{FileEntry, ProjectFiles};
use crate::json::JsonExt as _;
use crate::moved::MovedPath;
use crate::names::{ENGINE, EXTERNAL, HOSTNAME, IMPORTING, ONE_OFF, PATH, PRIVATE, PROJECT, VOLUME};
use crate::plan::writers::ExclusiveResources;
use crate::plan::{NewUsage, NodeDirectories, PlanStep, claims_of, directories, is_finished};
use crate::problem::Problem;
use crate::translate::Translation;

impl UpPlanner<'_> {
    /// Relative paths follow the project to another directory of its home, but not away from their data.
    pub(super) fn check_dir(
        &mut self,
        translation: &Translation,
        old: &ProjectRecord,
        record: &ProjectRecord,
        files: &dyn ProjectFiles,
    ) {
        let (from, to) = (&old.dir, &record.dir);
        let is_at_home = self.request.node.is_some() && record.home == self.request.node;
        if is_at_home
            && *to != self.project.dir
            && translation.home_paths.iter().any(|item| Path::new(item).starts_with(to))
        {
            let description =
                format!("relative paths still mean {}; if its data is in this folder now, add --adopt", to.display());
            self.report.warn(Problem::plain(description));
        }
        if from == to
            || (&old.home, &old.salt) != (&record.home, &record.salt)
            || self.request.old_volumes == OldVolumes::Leave
        {
            return;
        }
        let has_data = |path: &Path| match files.entry(path) {
            Some(FileEntry::Dir) => !files.list(path).is_ok_and(|inner| inner.is_empty()),
            other => other.is_some(),
        };
        for path in translation.home_paths.iter().map(Path::new) {
            let Ok(inner) = path.strip_prefix(to) else { continue };
            if !has_data(path) && has_data(&from.join(inner)) {
                self.report.error(Problem::plain(format!(
                    "{} would be empty: its data is in {}; copy that, or begin without it with --empty-volumes",
                    path.display(),
                    from.join(inner).display()
                )));
            }
        }
    }

    /// Refuses to start a service beside an orphan that has its data. Returns what other projects must not have either.
    pub(super) fn check_predecessors(
        &mut self,
        translation: &Translation,
        served: &[&Value],
        record: &ProjectRecord,
    ) -> NewUsage {
        let added = |item: &&Value| ExclusiveResources::added(item, self.cluster.workload(name_of(item)), record);
        let usages = Vec::from_iter(served.iter().filter_map(added));
        let is_orphan = |old: &&Value| {
            !is_finished(old)
                && !super::is_desired(translation, old)
                && summary_of(old).services.iter().all(|name| !self.project.has(name))
        };
        let orphans =
            Vec::from_iter(self.cluster.workloads().filter(is_orphan).filter(|_| !self.request.remove_orphans));
        for orphan in &orphans {
            if let Some(problem) = usages.iter().find_map(|usage| usage.conflict_with_orphan(orphan)) {
                self.report.error(problem);
            }
        }
        // Docker has run it beside those projects.
        NewUsage::new(record, if self.request.is_migrating { Vec::new() } else { usages }, &orphans)
    }

    pub(super) fn directories(
        &self,
        translation: &Translation,
        served: &[&Value],
        record: &ProjectRecord,
    ) -> NodeDirectories {
        directories::for_workloads(served, |workload| self.is_written(workload), translation, (self.cluster, record))
    }

    /// A service that gives up a moved directory for a path of the host has probably had the stale original renamed.
    pub(super) fn check_moved(&mut self, translation: &Translation) {
        let host_paths = |workload: &Value| -> Vec<String> {
            let volumes = workload.template()["spec"]["volumes"].items().iter();
            volumes.filter_map(|volume| volume["hostPath"]["path"].as_str()).map(str::to_owned).collect()
        };
        for new in translation.objects.iter().filter(|object| cluster::is_workload(object)) {
            let Some(old) = self.cluster.workload(name_of(new)) else { continue };
            let given_up = claims_of(old).filter(|name| claims_of(new).all(|kept| kept != *name));
            let moved = given_up.filter_map(|name| annotation(self.cluster.find(CLAIM, name)?, PATH)).next();
            let added = host_paths(new).into_iter().find(|path| !host_paths(old).contains(path));
            if let Some((moved, added)) = moved.zip(added).filter(|_| self.request.old_volumes != OldVolumes::Leave) {
                self.report.error(Problem::plain(format!(
                    "{added} lacks the data of {moved}, which has moved to a volume; name {moved} again, or continue \
                     without it with --empty-volumes"
                )));
            }
        }
    }

    /// Like [`Self::check_moved`], for a project that is down, so that no workload shows the rename. It looks for an original that is gone,
    /// whose claim no service mounts, and beside which a service mounts a host path.
    pub(super) fn check_renamed(
        &mut self,
        translation: &Translation,
        record: &ProjectRecord,
        files: &dyn ProjectFiles,
    ) {
        if self.request.docker_at_home(record).is_none() {
            return;
        }
        let workloads = || self.cluster.workloads().chain(&translation.objects);
        let is_unused = |moved: &MovedPath| workloads().flat_map(claims_of).all(|name| name != moved.claim);
        let is_mounted = |path: &str| {
            let mut volumes =
                self.cluster.workloads().flat_map(|workload| workload.template()["spec"]["volumes"].items());
            volumes.any(|volume| volume["hostPath"]["path"] == path)
        };
        // `migrate` is about to move the paths of the claims that are being filled.
        let filling = self.cluster.claims().filter(|claim| annotation(claim, RESTORING_ANNOTATION).is_some());
        let filling =
            filling.filter_map(|claim| Some(MovedPath::from_claim(claim, &record.dir)?.path.display().to_string()));
        let paths = Vec::from_iter(translation.home_paths.iter().cloned().chain(filling));
        for moved in self.cluster.moved(&record.dir).into_iter().filter(is_unused) {
            let is_beside = |path: &&String| Path::new(path).parent() == moved.path.parent() && !is_mounted(path);
            let beside = paths.iter().find(is_beside).filter(|_| files.entry(&moved.path).is_none());
            let Some(added) = beside.filter(|_| self.request.old_volumes != OldVolumes::Leave) else { continue };
            let path = moved.path.display();
            let description = format!(
                "if {added} was {path}, it lacks all that was written since that moved to a volume; name {path} again"
            );
            // A service of another profile may have the claim.
            if self.project.inactive.is_empty() {
                self.report.error(Problem::plain(format!(
                    "{description}, or continue without it: skein compose up -d --empty-volumes"
                )));
            } else {
                self.report.warn(Problem::plain(description));
            }
        }
    }

    /// Why a new claim would not be the volume that its name means: the data is under another key, or another project's.
    fn twin(&self, name: &str, volume: &str) -> Option<String> {
        let is_it =
            |item: &&Value| annotation(item, VOLUME) == Some(volume) && item["metadata"]["deletionTimestamp"].is_null();
        if let Some(other) = self.cluster.own_objects().filter(is_it).find(|item| name_of(item) != name) {
            return Some(format!(
                "would be empty: the data of {volume} is under the key {}; use that key",
                name_of(other)
            ));
        }
        let other = self.cluster.all(CLAIM).find(is_it).filter(|_| self.request.old_volumes != OldVolumes::Leave)?;
        let project = other["metadata"]["namespace"].text();
        Some(format!(
            "the project {project} has the data of {volume}, and a volume is one project's. If this is that project: skein compose -p {project} up --adopt. To share the volume, include this file in that project; for a volume of its own, add --empty-volumes"
        ))
    }

    /// `--renew-anon-volumes`: the claims that new ones have replaced go to the trash.
    pub(super) fn drop_renewed(&mut self, translation: &Translation) {
        let is_replaced = |old: &&Value| {
            let mut new =
                translation.objects.iter().filter(|object| object["kind"] == CLAIM && name_of(object) != name_of(old));
            let place = annotation(old, VOLUME).filter(|place| place.contains(':'));
            let is_made = |item: &Value| {
                self.steps.iter().any(|step| matches!(step, PlanStep::Apply(created) if created == item))
            };
            place.is_some() && new.any(|item| annotation(item, VOLUME) == place && is_made(item))
        };
        let replaced = Vec::from_iter(self.cluster.own_objects().filter(is_replaced).cloned().map(PlanStep::Delete));
        self.steps.extend(replaced);
    }

    /// Warns if the steps create a named volume while the services give up another. As in Docker, a renamed volume starts empty.
    pub(super) fn warn_of_abandoned_volumes(&mut self, translation: &Translation) {
        let is_named = |claim: &&Value| annotation(claim, VOLUME).is_some_and(|volume| !volume.contains(':'));
        let desired: BTreeSet<&str> = translation.objects.iter().flat_map(claims_of).collect();
        // While the project is down, nothing tells the volumes of inactive profiles from those that were given up.
        let is_down = self.cluster.is_empty() && self.project.inactive.is_empty();
        let replaced = Vec::from_iter(self.cluster.workloads().filter(|stored| self.is_written(stored)));
        let was_used = |name: &str| is_down || replaced.iter().copied().flat_map(claims_of).any(|used| used == name);
        let stored = self.cluster.own_objects().filter(|object| object["kind"] == CLAIM).filter(is_named).map(name_of);
        let abandoned = Vec::from_iter(stored.filter(|name| !desired.contains(name) && was_used(name))).join(", ");
        if abandoned.is_empty() {
            return;
        }
        for step in &self.steps {
            if let PlanStep::Apply(claim) = step
                && claim["kind"] == CLAIM
                && is_named(&claim)
                && annotation(claim, IMPORTING).is_none()
            {
                self.report.warn(Problem::plain(format!(
                    "the new volume {} starts empty; the data stays in {abandoned}, which no service mounts any more",
                    name_of(claim)
                )));
            }
        }
    }

    /// Files in volumes without a name must not be left behind without a word.
    pub(super) fn check_unnamed(&mut self, translation: &Translation, old: Option<&ProjectRecord>) {
        let is_new = |claim: &&Value| claim["kind"] == CLAIM && self.cluster.find(CLAIM, name_of(claim)).is_none();
        let new =
            Vec::from_iter(translation.objects.iter().filter(is_new).filter_map(|object| annotation(object, VOLUME)));
        for (service, path) in new.iter().filter_map(|place| place.split_once(':')) {
            let now = self.request.declared.get(service).into_iter().flat_map(|image| &image.volumes);
            let is_late = old.is_some_and(|old| !old.declared.contains_key(service))
                && now.map(Path::new).any(|item| item == Path::new(path));
            let runs = self
                .cluster
                .workloads()
                .any(|workload| summary_of(workload).services.iter().any(|name| name == service));
            if is_late && runs && self.request.old_volumes != OldVolumes::Leave {
                let description = format!(
                    "{path} gets a volume only now; save what the container has there, and add --empty-volumes"
                );
                self.report.error(self.project.problem(&format!("services.{service}"), description));
            }
        }
        let is_first = old.is_none() && self.request.old_volumes != OldVolumes::Leave;
        for (volume, _) in self.request.all_docker_volumes().filter(|_| is_first) {
            // `migrate` has made its claim before.
            let is_desired =
                |place: &str| translation.objects.iter().any(|claim| annotation(claim, VOLUME) == Some(place));
            if let Some(place) = volume.place.as_deref().filter(|place| !is_desired(place)) {
                let description =
                    format!("Docker's volume {} of {place} has no counterpart here, and is not copied", volume.name);
                self.report.warn(Problem::plain(description));
            }
        }
    }

    /// A claim that exists keeps its data, whatever the files now say. Only its size, and whether `down -v` spares it, follow them.
    fn keep(&mut self, old: &Value, desired: &Value, path: &str) {
        let volume = annotation(desired, VOLUME);
        let earlier = annotation(old, VOLUME).filter(|was| Some(*was) != volume);
        // Who names another volume, as for a trial, must not work on this one's data.
        if let Some(was) = earlier.filter(|was| !was.contains(':')) {
            let description = format!(
                "still has the data of {was}; give it that name again, or for another volume change its key too"
            );
            return self.report.error(self.project.problem(path, description));
        }
        let mut warn = |description: String| self.report.warn(self.project.problem(path, description));
        let [has, class] = [old, desired].map(|claim| claim["spec"]["storageClassName"].text());
        let differs = !class.is_empty() && class != has;
        if differs && self.request.replicated && old["status"]["phase"] == "Bound" {
            self.steps.push(PlanStep::Convert(old.clone(), class.to_owned()));
        } else if differs {
            let claim = format!("{}/{}", self.cluster.namespace, name_of(old));
            warn(format!("stays in the class {has}; to move its data: skein volume convert {claim} --to {class}"));
        }
        if let Some(was) = earlier {
            warn(format!("still has the data of {was}"));
        }
        let mut of_docker = self
            .request
            .all_docker_volumes()
            .map(|(docker_volume, _)| docker_volume.place.as_ref().unwrap_or(&docker_volume.name));
        match of_docker.find(|item| Some(item.as_str()) == volume) {
            Some(_) if self.request.old_volumes == OldVolumes::Import => {
                warn("exists already, so nothing is copied into it; down -v deletes it".to_owned());
            }
            Some(name) if !name.contains(':') => warn(format!(
                "Docker's volume {name} does not have this data, so docker run -v {name} sees old files; use skein compose run -v, and remove it once you no longer need it"
            )),
            _ => {}
        }
        let external = annotation(desired, EXTERNAL);
        if annotation(old, EXTERNAL) != external {
            self.steps
                .push(PlanStep::Patch(desired.clone(), json!({"metadata": {"annotations": {EXTERNAL: external}}})));
        }
        // An earlier release has stored the values of variables in a claim's annotations.
        for (key, _) in desired["metadata"]["annotations"].entries().filter(|(_, value)| *value == PRIVATE) {
            if annotation(old, key).is_some_and(|stored| stored != PRIVATE) {
                self.steps.push(PlanStep::Patch(desired.clone(), json!({"metadata": {"annotations": {key: PRIVATE}}})));
            }
        }
    }

    /// Raises a claim's request to the `size` of its volume.
    fn resize(&mut self, old: &Value, size: &Value, path: &str) {
        let current = &old["spec"]["resources"]["requests"]["storage"];
        let [has, desired] = [current, size].map(|size| size.text().parse::<Quantity>().map(Quantity::nanos));
        let (Ok(has), Ok(desired)) = (has, desired) else { return };
        let reason = match desired.cmp(&has) {
            Ordering::Equal => return,
            Ordering::Less => "a volume does not shrink",
            Ordering::Greater if old["status"]["phase"] != "Bound" => "it is not in use yet; run up again once it is",
            Ordering::Greater => {
                let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
                return self.steps.push(PlanStep::Patch(old.clone(), patch));
            }
        };
        self.report.warn(self.project.problem(path, format!("keeps its size of {}, since {reason}", current.text())));
    }

    /// After `down`, Docker would give a service the new image's files in place of its anonymous volume.
    fn note_hidden_files(&mut self, volume: &str, path: &str) {
        let Some((service, target)) = volume.split_once(':') else { return };
        if self.request.declared.contains_key(service) {
            let description = format!(
                "its image has changed, and {target} keeps its earlier files; to replace them with the image's: skein compose up -d -V {service}"
            );
            self.report.warn(self.project.problem(path, description));
        }
    }

    /// Gives the project's existing claims its failover timeout, also those that have replaced paths of the host.
    pub(super) fn update_failover(&mut self, translation: &Translation) {
        let seconds = self.project.failover_seconds();
        let names: BTreeSet<&str> = translation.objects.iter().flat_map(claims_of).collect();
        for claim in names.into_iter().filter_map(|name| self.cluster.find(CLAIM, name)) {
            let is_own = seconds.is_some() || !claim["metadata"]["labels"][PROJECT].is_null();
            if is_own && annotation(claim, FAILOVER_ANNOTATION) != seconds.as_deref() {
                self.steps.push(PlanStep::Patch(
                    claim.clone(),
                    json!({"metadata": {"annotations": {FAILOVER_ANNOTATION: seconds}}}),
                ));
            }
        }
    }

    /// A claim is created once. It is marked until its import is done, so that an `up` that was
    /// interrupted does not leave one that passes for the data.
    pub(super) fn claim(&mut self, desired: &Value) {
        let (name, volume) = (name_of(desired), annotation(desired, VOLUME).unwrap_or(""));
        let key = self.project.typed_model.volume_key(volume).unwrap_or(name);
        let path =
            volume.split_once(':').map_or_else(|| format!("volumes.{key}"), |item| format!("services.{}", item.0));
        let problem = |description: String| self.project.problem(&path, description);
        let old = self.cluster.find(CLAIM, name);
        if old.is_some_and(|old| !old["metadata"]["deletionTimestamp"].is_null()) {
            return self.report.error(problem("is still being deleted; try again when it is gone".to_owned()));
        }
        let is_mounted = self.cluster.workloads().flat_map(claims_of).any(|mounted| mounted == name);
        // A claim that the project already mounts stays the project's volume.
        let is_foreign = old.is_some_and(|old| old["metadata"]["labels"][PROJECT].is_null()) && !is_mounted;
        if is_foreign && annotation(desired, EXTERNAL).is_none() {
            return self.report.error(problem(format!(
                "the namespace has a claim {name} that is not the project's; change the key, or use its data with external: true"
            )));
        }
        if let Some(old) = old.filter(|old| annotation(old, IMPORTING).is_none()) {
            let size = self.project.model["volumes"][key]["x-skein"]["size"].clone();
            self.resize(old, &size, &path);
            if !is_mounted {
                self.note_hidden_files(volume, &path);
            }
            return self.keep(old, desired, &path);
        }
        if old.is_none() && is_mounted && self.request.old_volumes == OldVolumes::Prompt {
            return self.report.error(problem(
                "its claim was deleted; repeat an interrupted undo or restore, find its data in skein trash, or begin without it with --empty-volumes"
                    .to_owned(),
            ));
        }
        if volume.contains(':')
            && self.cluster.own_objects().any(|item| annotation(item, VOLUME) == Some(volume) && name_of(item) != name)
        {
            // It is renewed, so it is meant to be empty.
            self.trials.push(desired.clone());
            return self.steps.push(PlanStep::Apply(desired.clone()));
        }
        if old.is_none()
            && !volume.contains(':')
            && let Some(description) = self.twin(name, volume)
        {
            return self.report.error(problem(description));
        }
        self.create_claim(desired, old, &path);
    }

    /// Creates a claim, and imports Docker's volume if the flags say so. `old` is a claim whose import was interrupted.
    fn create_claim(&mut self, desired: &Value, old: Option<&Value>, path: &str) {
        let (name, volume) = (name_of(desired), annotation(desired, VOLUME).unwrap_or(""));
        let problem = |description: String| self.project.problem(path, description);
        let mut steps = Vec::from_iter(old.is_none().then(|| PlanStep::Apply(desired.clone())));
        let done = PlanStep::Patch(desired.clone(), json!({"metadata": {"annotations": {IMPORTING: null}}}));
        let choice = "copy it with --import-volumes, or begin without its data with --empty-volumes";
        let (docker_volume, node) = self
            .request
            .all_docker_volumes()
            .find(|(item, _)| item.place.as_ref().unwrap_or(&item.name) == volume)
            .unzip();
        let volume = docker_volume.map_or(volume, |docker_volume| docker_volume.name.as_str());
        match (self.request.old_volumes, docker_volume, node.flatten()) {
            (OldVolumes::Leave, ..) => steps.extend(old.map(|_| done)),
            (_, None, _) if old.is_some() || annotation(desired, EXTERNAL).is_some() => {
                self.report.error(problem(format!("needs the volume {volume}; where Docker has it, {choice}")));
            }
            (OldVolumes::Import, None, _) if volume.contains(':') => self.report.warn(problem(format!(
                "{volume} begins empty: no container of Docker has it; after docker compose down, its volume is among docker volume ls -f dangling=true"
            ))),
            (_, None, _) => {}
            (OldVolumes::Prompt, ..) => self.report.error(problem(format!("Docker has the volume {volume}; {choice}"))),
            (_, _, None) => {
                self.report.error(problem(format!("only a node imports {volume}; join this computer first")));
            }
            (_, Some(docker_volume), _) if !docker_volume.users.is_empty() => {
                let users = docker_volume.users.join(", ");
                self.report.error(problem(format!(
                    "{volume} is in use by {users}; stop that first, as by docker compose stop"
                )));
            }
            (_, _, Some(node)) => {
                if let Some(PlanStep::Apply(claim)) = steps.first_mut() {
                    claim["metadata"]["annotations"][IMPORTING] = volume.into();
                }
                steps.extend([
                    PlanStep::Import(import_pod(&self.cluster.namespace, name, volume, node), volume.to_owned()),
                    done,
                ]);
            }
        }
        self.trials.extend(old.is_none().then(|| desired.clone()));
        self.steps.extend(steps);
    }
}

fn import_pod(namespace: &str, claim: &str, volume: &str, node: &str) -> Value {
    let mut pod = cluster::object("Pod", namespace, &format!("{claim}--import"));
    pod["metadata"]["labels"][ONE_OFF] = "import".into();
    pod["metadata"]["annotations"] = json!({ENGINE: json!({"import": {"import": {"/data": volume}}}).to_string()});
    pod["spec"] = json!({
        "nodeSelector": {HOSTNAME: node}, "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false,
        "containers": [{
            "name": "import", "image": "skein.dev/pause:1", "imagePullPolicy": "Never", "command": ["/pause"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
    });
    pod
}
