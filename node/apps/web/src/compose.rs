//! Plans `skein compose up` for a pasted file. The page shows the steps and carries them out with its user's rights.
//!
//! The file is alone: it reads nothing of the machine that plans, neither files nor variables.
//!
//! The file and its variables are kept beside the record, in its Secret. So they are written and undone with the objects that they stand
//! for, they outlast `down`, and they go once the command line writes the record, from files of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};
use skein_compose::plan::{self, Request, Step};
use skein_compose::{Cluster, Declared, Entry, Files, Image, Options, Problem, Record, familiar};

/// Relative paths are below a folder of the project's name in this one.
const FOLDERS: &str = "/srv";
const FILE: &str = "compose.yaml";
const VARIABLES_FILE: &str = ".env";
/// What the project's record has in place of the computer at which `up` was typed.
pub(crate) const PLACE: &str = "the page";
/// The keys of the file and of its variables in the record's Secret. `site/project-edit.js` reads them.
const SOURCE_KEYS: [&str; 2] = [FILE, "variables"];
/// The most that is kept of both, in bytes: half of what a Secret holds.
const MAX_SOURCE_BYTES: usize = 512 << 10;
const NOT_KEPT: &str = "the file and its variables have more than 512 KiB, so they are not kept for editing";
/// The label that names a pod's workload.
const WORKLOAD: &str = "compose.skein.dev/workload";

/// A file, and the flags of `up`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct Pasted {
    text: String,
    /// The text of `.env`.
    variables: String,
    /// `-p`; may be empty.
    project: String,
    /// `--home`; may be empty.
    home: String,
    ignore: Vec<String>,
    adopt: bool,
    remove_orphans: bool,
    /// What the plan's `images` are, once the page has had them fetched.
    images: BTreeMap<String, Fetched>,
}

/// What a node says of an image.
#[derive(Debug, Clone, Default, Deserialize)]
struct Fetched {
    program: Option<String>,
    volumes: Option<BTreeSet<String>>,
    ports: Option<BTreeSet<String>>,
}

/// Of a service whose image was never inspected, as by an earlier release.
pub(crate) fn uninspected(service: &str) -> String {
    format!("if the image of {service} has a VOLUME that the file does not name, its files go whenever {service} stops")
}

/// The errors that block a Compose project, one per line.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ComposeErrors(Vec<String>);

impl ComposeErrors {
    pub(crate) fn of(what: impl Into<String>) -> Self {
        ComposeErrors(vec![what.into()])
    }
}

impl From<Problem> for ComposeErrors {
    fn from(problem: Problem) -> Self {
        ComposeErrors::of(problem.to_string())
    }
}

impl From<Vec<Problem>> for ComposeErrors {
    fn from(problems: Vec<Problem>) -> Self {
        ComposeErrors(problems.iter().map(ToString::to_string).collect())
    }
}

/// A folder that holds only what was pasted.
struct Folder<'a> {
    path: PathBuf,
    pasted: &'a Pasted,
}

impl Folder<'_> {
    fn text(&self, path: &Path) -> Option<&str> {
        match path.strip_prefix(&self.path).ok()?.to_str()? {
            FILE => Some(&self.pasted.text),
            VARIABLES_FILE => Some(&self.pasted.variables),
            _ => None,
        }
    }

    fn options(&self, name: &str) -> Options {
        let name = Some(name.to_owned()).filter(|name| !name.is_empty());
        Options { current: self.path.clone(), files: vec![FILE.into()], name, ..Options::default() }
    }
}

impl Files for Folder<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "the page has no other files; use skein compose up");
        self.text(path).map(|text| text.as_bytes().to_vec()).ok_or_else(missing)
    }

    fn entry(&self, path: &Path) -> Option<Entry> {
        self.text(path).map(|text| Entry::File { mode: 0o600, bytes: text.len() as u64 })
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotFound.into())
    }
}

impl Pasted {
    /// The project's name.
    ///
    /// # Errors
    /// When it is invalid, or neither the flag nor the file has one.
    pub fn name(&self) -> Result<String, ComposeErrors> {
        let folder = Folder { path: "/".into(), pasted: self };
        skein_compose::name(&folder.options(&self.project), &folder).map_err(|problems| {
            let unnamed =
                || ComposeErrors(vec!["the project needs a name; fill in Project, or add name: to the file".into()]);
            if self.project.is_empty() { unnamed() } else { problems.into() }
        })
    }

    /// The steps and warnings, as `site/plan.js` takes them. `random` is new for each call.
    ///
    /// # Errors
    /// As `up`, and when an image would have to be built.
    pub fn plan(&self, cluster: &Cluster, user: String, now_s: u64, random: String) -> Result<Value, ComposeErrors> {
        let name = self.name()?;
        let folder = Folder { path: Path::new(FOLDERS).join(&name), pasted: self };
        let project = skein_compose::load(&folder.options(&name), &folder)?;
        let images = project.images(&project.select(&[], true));
        if let Some(image) = images.iter().find(|image| image.build.is_some() && !image.can_pull) {
            let service = &image.service;
            return Err(ComposeErrors(vec![format!(
                "services.{service}.build: the page cannot build; use skein compose up"
            )]));
        }
        let mut request = Request {
            home: Some(self.home.clone()).filter(|home| !home.is_empty()),
            adopt: self.adopt,
            remove_orphans: self.remove_orphans,
            ignore: self.ignore.clone(),
            hostname: PLACE.to_owned(),
            user,
            now_s,
            random,
            ..Request::default()
        };
        let (to_fetch, unknown) = self.note_images(cluster, &images, &mut request);
        let mut up = plan::up(&project, &folder, cluster, &request, &|_, _, _| false)?;
        let record = plan::record(&project, &folder, cluster, &request).map_err(|problem| vec![problem])?.secret();
        up.steps.retain(|step| !matches!(step, Step::Apply(object) if *object == record));
        let record = self.kept_in(record);
        let not_kept = (!has_source(&record)).then(|| NOT_KEPT.to_owned());
        if cluster.record_secret().is_none_or(|stored| !has_same_data(stored, &record)) {
            up.steps.insert(0, Step::Apply(record));
        }
        let updated = json!(plan::updated_claims(cluster, &up.steps));
        let steps = up.namespace.map(Step::Apply).into_iter().chain(up.steps);
        let steps = steps.map(|step| shown(step, cluster)).collect::<Result<Vec<_>, _>>()?;
        let warnings = project.warnings.iter().chain(&up.translation.warnings).map(ToString::to_string);
        let warnings: Vec<String> = warnings.chain(not_kept).chain(unknown).collect();
        let images = Vec::from_iter(to_fetch.iter().map(|(name, can_pull)| json!({"name": name, "canPull": can_pull})));
        Ok(json!({
            "namespace": cluster.namespace, "steps": steps, "warnings": warnings, "updatedClaims": updated, "images": images,
            "exists": cluster.record_secret().is_some(),
        }))
    }

    /// Puts what is known of the images into a request. Returns those to fetch, each with whether it may be pulled, and the warnings.
    fn note_images(
        &self,
        cluster: &Cluster,
        images: &[Image],
        request: &mut Request,
    ) -> (BTreeMap<String, bool>, Vec<String>) {
        let record = cluster.record_secret().and_then(Record::of).unwrap_or_default();
        let (mut to_fetch, mut warnings) = (BTreeMap::new(), Vec::new());
        for Image { service, name, can_pull, .. } in images {
            let name = familiar(name);
            let Fetched { program, volumes, ports } = self.images.get(&name).cloned().unwrap_or_default();
            let is_new_service = cluster.named(std::slice::from_ref(service)).is_err();
            let is_new_image = !cluster.has_image(&name);
            if is_new_image {
                // An undo can bring back only a program that is on record. The images that run already stay as they are.
                request.programs.extend(program.map(|program| (name.clone(), Some(program))));
                // The undo of an update has brought the earlier file back too, so whoever names that image again means it.
                request.renewed_images.insert(service.clone());
            }
            if is_new_service || record.declared.contains_key(service) {
                let declared = volumes.map(|volumes| Declared { image: format!("{name} "), volumes, ports });
                request.declared.extend(declared.map(|declared| (service.clone(), declared)));
            } else {
                // A claim would hide what its container has there.
                warnings.push(uninspected(service));
            }
            if is_new_service || is_new_image {
                to_fetch.insert(name, *can_pull);
            }
        }
        (to_fetch, warnings)
    }

    /// The record's Secret with the file and its variables, unless they are too large.
    fn kept_in(&self, mut secret: Value) -> Value {
        if self.text.len() + self.variables.len() <= MAX_SOURCE_BYTES {
            for (key, text) in SOURCE_KEYS.into_iter().zip([&self.text, &self.variables]) {
                secret["data"][key] = STANDARD.encode(text).into();
            }
        }
        secret
    }
}

/// Whether a record's Secret has a pasted file.
pub(crate) fn has_source(secret: &Value) -> bool {
    secret["data"][FILE].is_string()
}

/// Empty for what is no text.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("")
}

/// An empty value may be stored as none.
fn has_same_data(stored: &Value, wanted: &Value) -> bool {
    SOURCE_KEYS.into_iter().chain(["record"]).all(|key| text(&stored["data"][key]) == text(&wanted["data"][key]))
}

pub(crate) fn shown(step: Step, cluster: &Cluster) -> Result<Value, ComposeErrors> {
    // An item of a list has no `apiVersion`, so the page is told the path.
    Ok(match step {
        Step::Apply(object) => json!({"action": "apply", "path": skein_compose::path_of(&object), "object": object}),
        Step::Patch(object, patch) => {
            json!({"action": "patch", "path": skein_compose::path_of(&object), "object": object, "patch": patch})
        }
        Step::Delete(object) => json!({"action": "delete", "path": skein_compose::path_of(&object), "object": object}),
        Step::AwaitEnd(workloads) => {
            let selector = format!("{WORKLOAD}%20in%20({})", workloads.join(","));
            let path = format!("/api/v1/namespaces/{}/pods?labelSelector={selector}", cluster.namespace);
            json!({"action": "wait", "path": path, "away": cluster.away()})
        }
        Step::Convert(..) => return Err(ComposeErrors(vec!["only skein compose up can convert a volume".to_owned()])),
        Step::Import(_, volume) => {
            return Err(ComposeErrors(vec![format!("only skein compose up can import {volume}")]));
        }
    })
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn planned(text: &str, variables: &str) -> Result<Value, String> {
        let pasted = Pasted { text: text.into(), variables: variables.into(), ..Pasted::default() };
        pasted.plan(&Cluster::new("blog"), "ann".into(), 1, "salt".into()).map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn a_file_and_its_variables_become_steps_that_begin_with_the_namespace() {
        let plan = planned("name: blog\nservices:\n  web: {image: 'nginx:${TAG}'}\n", "TAG=2").unwrap();
        let steps = plan["steps"].as_array().unwrap();
        assert_eq!(steps[0]["path"], "/api/v1/namespaces/blog");
        let template = &steps.last().unwrap()["object"]["spec"]["template"];
        assert_eq!(template["spec"]["containers"][0]["image"], "nginx:2");
        assert_eq!(template["metadata"]["labels"][WORKLOAD], "web");
    }

    fn plan_in(cluster: &Cluster, text: &str, variables: &str) -> Value {
        let pasted = Pasted { text: text.into(), variables: variables.into(), home: "h1".into(), ..Pasted::default() };
        pasted.plan(cluster, "ann".into(), 1, "salt".into()).unwrap()
    }

    /// A cluster after the plan for a file has been applied.
    pub(crate) fn deployed(cluster: &Cluster, text: &str, variables: &str) -> Cluster {
        let plan = plan_in(cluster, text, variables);
        cluster.with(plan["steps"].as_array().unwrap().iter().map(|step| step["object"].clone()))
    }

    const DATABASE: &str = "name: blog
services:
  db: {image: 'db:${TAG}', restart: always, environment: {PASSWORD: '${PASSWORD}'}, volumes: ['data:/data']}
volumes: {data: {}}
";

    #[test]
    fn the_file_and_its_variables_are_kept_only_in_the_record_and_written_when_they_change() {
        let variables = "TAG=1\nPASSWORD=0071e10";
        let first = plan_in(&Cluster::new("blog"), DATABASE, variables);
        assert!(!first.to_string().contains("0071e10"));
        let record = &first["steps"][1];
        assert_eq!(record["path"], "/api/v1/namespaces/blog/secrets/compose");
        assert_eq!(record["object"]["data"]["variables"], STANDARD.encode(variables));
        assert_eq!(first["steps"].as_array().unwrap().iter().filter(|step| step["path"] == record["path"]).count(), 1);

        let cluster = deployed(&Cluster::new("blog"), DATABASE, variables);
        assert_eq!(plan_in(&cluster, DATABASE, variables)["steps"], json!([]));
        let commented = format!("{DATABASE}# A remark.\n");
        let second = plan_in(&cluster, &commented, variables);
        assert_eq!(second["steps"][0]["object"]["data"][FILE], STANDARD.encode(commented));
        assert!(second["steps"][1].is_null());
    }

    #[test]
    fn a_file_that_is_too_large_to_keep_leaves_no_earlier_one() {
        let cluster = deployed(&Cluster::new("blog"), DATABASE, "TAG=1");
        let plan = plan_in(&cluster, &format!("{DATABASE}#{}", "x".repeat(MAX_SOURCE_BYTES)), "TAG=1");
        assert!(plan["steps"][0]["object"]["data"]["record"].is_string() && !has_source(&plan["steps"][0]["object"]));
        assert!(plan["warnings"].to_string().contains(NOT_KEPT));
    }

    #[test]
    fn only_a_new_image_makes_a_claim_one_of_an_update() {
        let cluster = deployed(&Cluster::new("blog"), DATABASE, "TAG=1");
        assert_eq!(plan_in(&cluster, DATABASE, "TAG=2")["updatedClaims"], json!(["data"]));
        assert_eq!(plan_in(&cluster, DATABASE, "TAG=1\nPASSWORD=new")["updatedClaims"], json!([]));
    }

    #[test]
    fn only_a_new_image_gets_its_program_noted() {
        let fetched = |program: &str| Fetched { program: Some(program.to_owned()), ..Fetched::default() };
        let images = BTreeMap::from([("db:1".to_owned(), fetched("later")), ("db:2".to_owned(), fetched("two"))]);
        let cluster = deployed(&Cluster::new("blog"), DATABASE, "TAG=1");
        let plan = |variables: &str| {
            let pasted = Pasted { text: DATABASE.into(), variables: variables.into(), ..Pasted::default() };
            Pasted { images: images.clone(), ..pasted }.plan(&cluster, "ann".into(), 1, "salt".into()).unwrap()
        };
        assert_eq!((&plan("TAG=1")["images"], &plan("TAG=1")["steps"]), (&json!([]), &json!([])));
        let update = plan("TAG=2");
        assert_eq!(update["images"], json!([{"name": "db:2", "canPull": true}]));
        assert!(update["steps"].to_string().contains(r#""image.compose.skein.dev/db":"two""#));
    }

    #[test]
    fn an_images_own_volume_gets_a_claim_unless_its_service_runs_without_one() {
        let text = "name: blog\nservices:\n  db: {image: 'db:1', restart: always}\n";
        let fetched = Fetched { volumes: Some(["/db".to_owned()].into()), ..Fetched::default() };
        let pasted = Pasted { text: text.into(), images: [("db:1".to_owned(), fetched)].into(), ..Pasted::default() };
        let plan = |cluster: &Cluster| pasted.plan(cluster, "ann".into(), 1, "salt".into()).unwrap();
        let first = plan(&Cluster::new("blog"));
        assert!(
            first["steps"].to_string().contains("PersistentVolumeClaim") && first["warnings"] == json!([]),
            "{first}"
        );
        let later = plan(&deployed(&Cluster::new("blog"), text, ""));
        assert_eq!((&later["steps"], &later["warnings"]), (&json!([]), &json!([uninspected("db")])));
    }

    #[test]
    fn what_needs_more_than_the_file_is_refused() {
        let refusal = |service: &str| planned(&format!("name: blog\nservices:\n  web: {service}\n"), "").unwrap_err();
        assert!(refusal("{build: .}").contains("cannot build"));
        assert!(refusal("{image: a, env_file: /etc/hostname}").contains("/etc/hostname"));
        assert!(planned("services:\n  web: {image: a}\n", "").unwrap_err().contains("needs a name"));
    }
}
