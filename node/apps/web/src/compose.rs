//! The input and the preview of `skein compose up` in the dashboard: the request and the response of `/skein/v1/page/compose`.
//!
//! The project is loaded from a [`ProjectSource`] alone, so it reads neither files nor variables of the machine that plans.

use std::path::PathBuf;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use skein_compose::plan::{self, OldVolumes, PlanStep, UpPlan, UpRequest};
use skein_compose::{ClusterState, LoadOptions, Problem, Project, ProjectSource, ServiceImage, familiar, path_of};
use skein_values::compose::WORKLOAD_LABEL;

/// What the project's record has in place of the computer at which `up` was typed.
pub(crate) const PLACE: &str = "the page";

/// A file, and the flags of `up`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct PastedProject {
    text: String,
    /// The text of `.env`.
    variables: String,
    /// `-p`; may be empty.
    project: String,
    /// `--home`; may be empty.
    home: String,
    /// `--address`; may be empty.
    address: String,
    ignore: Vec<String>,
    share_paths: Vec<PathBuf>,
    accept_reach: bool,
    accept_no_snapshot: bool,
    adopt: bool,
    remove_orphans: bool,
    import_volumes: bool,
    empty_volumes: bool,
    /// Whether the texts are an edit of the project's stored source, whose other files stay.
    is_edit: bool,
    /// The `revision` of the preview that the user has confirmed. Without it, nothing is changed.
    pub confirm: Option<String>,
    /// Earlier dashboards pulled the images themselves, and sent what those were.
    #[serde(rename = "images")]
    _images: IgnoredAny,
}

/// The warning for a service whose image was never inspected.
pub(crate) fn uninspected(service: &str) -> String {
    format!("if the image of {service} has a VOLUME that the file does not name, its files go whenever {service} stops")
}

/// The errors that block a Compose project, one per line.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ComposeErrors(Vec<String>);

impl ComposeErrors {
    pub(crate) fn from_message(what: impl Into<String>) -> Self {
        ComposeErrors(vec![what.into()])
    }
}

impl From<Problem> for ComposeErrors {
    fn from(problem: Problem) -> Self {
        ComposeErrors::from_message(problem.to_string())
    }
}

impl From<Vec<Problem>> for ComposeErrors {
    fn from(problems: Vec<Problem>) -> Self {
        ComposeErrors(problems.iter().map(ToString::to_string).collect())
    }
}

/// What the command line would have after reading its directory and its flags.
pub struct ProjectInput {
    /// The project's files.
    pub source: ProjectSource,
    /// What they say.
    pub project: Project,
    /// The flags.
    pub request: UpRequest,
    /// What the user should know beside the project's own warnings.
    pub warnings: Vec<Problem>,
}

impl PastedProject {
    /// The project's name.
    ///
    /// # Errors
    /// When it is invalid, or neither the flag nor the file has one.
    pub fn name(&self) -> Result<String, ComposeErrors> {
        let source = ProjectSource::pasted("", self.text.clone(), self.variables.clone());
        // The root directory has no name that the project could take.
        let options = LoadOptions {
            dir: Some("/".into()),
            env_files: vec![source.variables_path()],
            ..source.options(&self.project)
        };
        skein_compose::name(&options, &source).map_err(|problems| {
            let unnamed = || {
                ComposeErrors::from_message("the project needs a name; fill in Project name, or add name: to the file")
            };
            if self.project.is_empty() { unnamed() } else { problems.into() }
        })
    }

    /// Loads the project of this name. `base` says who sends the request, and when.
    ///
    /// # Errors
    /// When the file or a flag is invalid, or the edited project needs local files.
    pub fn load(&self, name: &str, cluster: &ClusterState, base: UpRequest) -> Result<ProjectInput, ComposeErrors> {
        let (text, variables) = (self.text.clone(), self.variables.clone());
        let source = if self.is_edit {
            let stored = cluster.record(name)?.and_then(|record| record.source);
            let missing =
                || ComposeErrors::from_message("the project's file is no longer stored in the cluster; copy your text");
            stored.ok_or_else(missing)?.edited(text, variables, &base.user)
        } else {
            ProjectSource::pasted(name, text, variables)
        };
        let mut options = source.options(name);
        let mut project = skein_compose::load(&options, &source)?;
        options.also_active = plan::running_sidecars(cluster, &project);
        if !options.also_active.is_empty() {
            project = skein_compose::load(&options, &source)?;
        }
        let services = project.select(&[], true);
        source.check(&services)?;
        let mut request = self.flags(base)?;
        // An undo may have left the file at the image that it took back. Only who newly names that image means to run it again.
        let stored = cluster.record(name)?.and_then(|record| record.source).filter(|_| self.is_edit);
        // A stored file that no longer loads names no image.
        let before = stored.and_then(|stored| skein_compose::load(&stored.options(name), &stored).ok());
        let named_before = before.map_or_else(Vec::new, |before| before.images(&before.select(&[], true)));
        let is_new = |image: &ServiceImage| {
            !cluster.has_image(&familiar(&image.name))
                && !named_before.iter().any(|other| other.service == image.service && other.name == image.name)
        };
        request.renewed_images =
            project.images(&services).into_iter().filter(is_new).map(|image| image.service).collect();
        request.source = Some(source.clone());
        let from_shell = |name| {
            Problem::plain(format!(
                "{name} keeps its value from the shell of the last up; to change it, set it in Variables"
            ))
        };
        let warnings = source.shell_variables().map(from_shell).collect();
        Ok(ProjectInput { source, project, request, warnings })
    }

    fn flags(&self, base: UpRequest) -> Result<UpRequest, ComposeErrors> {
        let address = Some(&self.address).filter(|address| !address.is_empty()).map(|address| address.parse());
        if let Some(path) = self.share_paths.iter().find(|path| !path.is_absolute()) {
            return Err(ComposeErrors::from_message(format!("--share-path: {} must begin with /", path.display())));
        }
        Ok(UpRequest {
            home: Some(self.home.clone()).filter(|home| !home.is_empty()),
            address: address.transpose().map_err(|error| ComposeErrors::from_message(format!("--address: {error}")))?,
            accept_reach: self.accept_reach,
            accept_no_snapshot: self.accept_no_snapshot,
            adopt: self.adopt,
            remove_orphans: self.remove_orphans,
            ignore: self.ignore.clone(),
            shared: self.share_paths.clone(),
            old_volumes: match (self.import_volumes, self.empty_volumes) {
                (true, true) => {
                    return Err(ComposeErrors::from_message("choose either --import-volumes or --empty-volumes"));
                }
                (true, false) => OldVolumes::Import,
                (false, true) => OldVolumes::Leave,
                (false, false) => OldVolumes::Prompt,
            },
            hostname: PLACE.to_owned(),
            is_from_stored_source: self.is_edit,
            ..base
        })
    }
}

/// The response to a request without `confirm`.
pub fn preview(cluster: &ClusterState, up: UpPlan, mut warnings: Vec<String>) -> Value {
    let resumed = plan::resumed_services(cluster, &up.steps);
    warnings.extend(resumed.iter().map(|service| format!("{service} is stopped, and this starts it")));
    let updated_claims = json!(plan::updated_claims(cluster, &up.steps));
    let steps = Vec::from_iter(
        up.namespace.map(PlanStep::Apply).into_iter().chain(up.steps).map(|step| render_step(step, cluster)),
    );
    json!({
        "namespace": cluster.namespace, "steps": steps, "warnings": Value::from(warnings), "updatedClaims": updated_claims, "images": [],
        "exists": cluster.record_secret().is_some(), "revision": cluster.revision(),
    })
}

pub(crate) fn render_step(step: PlanStep, cluster: &ClusterState) -> Value {
    // An item of a list has no `apiVersion`, so the dashboard is given the API path.
    match step {
        PlanStep::Apply(object) => json!({"action": "apply", "path": path_of(&object), "object": object}),
        PlanStep::Patch(object, patch) => {
            json!({"action": "patch", "path": path_of(&object), "object": object, "patch": patch})
        }
        PlanStep::Delete(object) => json!({"action": "delete", "path": path_of(&object), "object": object}),
        PlanStep::AwaitEnd(workloads) => {
            let selector = format!("{WORKLOAD_LABEL}%20in%20({})", workloads.join(","));
            let path = format!("/api/v1/namespaces/{}/pods?labelSelector={selector}", cluster.namespace);
            json!({"action": "wait", "path": path, "away": cluster.away()})
        }
        PlanStep::Convert(claim, class) => json!({"action": "convert", "path": path_of(&claim), "class": class}),
        PlanStep::Import(pod, volume) => json!({"action": "import", "path": path_of(&pod), "volume": volume}),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn pasted(text: &str, variables: &str) -> PastedProject {
        PastedProject { text: text.into(), variables: variables.into(), home: "h1".into(), ..PastedProject::default() }
    }

    fn planned(cluster: &ClusterState, pasted: &PastedProject) -> Result<Value, ComposeErrors> {
        let base = UpRequest { user: "ann".into(), now_s: 1, random: "salt".into(), ..UpRequest::default() };
        let ProjectInput { source, project, request, .. } = pasted.load(&pasted.name()?, cluster, base)?;
        Ok(preview(cluster, plan::up(&project, &source, cluster, &request, &|_, _, _| false)?, Vec::new()))
    }

    fn plan_in(cluster: &ClusterState, text: &str, variables: &str) -> Value {
        planned(cluster, &pasted(text, variables)).unwrap()
    }

    /// A cluster after the plan for a file has been applied.
    pub(crate) fn deployed(cluster: &ClusterState, text: &str, variables: &str) -> ClusterState {
        let plan = plan_in(cluster, text, variables);
        cluster.with(plan["steps"].as_array().unwrap().iter().map(|step| step["object"].clone()))
    }

    #[test]
    fn a_file_and_its_variables_become_steps_that_begin_with_the_namespace() {
        let plan = plan_in(
            &ClusterState::new("blog"),
            "name: ${NAME}\nservices:\n  web: {image: 'nginx:${TAG}'}\n",
            "TAG=2\nNAME=blog",
        );
        let steps = plan["steps"].as_array().unwrap();
        assert_eq!(steps[0]["path"], "/api/v1/namespaces/blog");
        let template = &steps.last().unwrap()["object"]["spec"]["template"];
        assert_eq!(template["spec"]["containers"][0]["image"], "nginx:2");
        assert_eq!(template["metadata"]["labels"][WORKLOAD_LABEL], "web");
    }

    const DATABASE: &str = "name: blog
services:
  db: {image: 'db:${TAG}', restart: always, environment: {PASSWORD: '${PASSWORD}'}, volumes: ['data:/data']}
volumes: {data: {}}
";

    #[test]
    fn the_file_and_its_variables_are_kept_only_in_the_record_and_written_when_they_change() {
        let variables = "TAG=1\nPASSWORD=0071e10";
        let first = plan_in(&ClusterState::new("blog"), DATABASE, variables);
        assert!(!first.to_string().contains("0071e10"));
        let record = &first["steps"][1];
        assert_eq!(record["path"], "/api/v1/namespaces/blog/secrets/compose");
        assert_eq!(record["object"]["data"]["variables"], STANDARD.encode(variables));
        assert_eq!(first["steps"].as_array().unwrap().iter().filter(|step| step["path"] == record["path"]).count(), 1);

        let cluster = deployed(&ClusterState::new("blog"), DATABASE, variables);
        assert_eq!(plan_in(&cluster, DATABASE, variables)["steps"], json!([]));
        let commented = format!("{DATABASE}# A remark.\n");
        let second = plan_in(&cluster, &commented, variables);
        assert_eq!(second["steps"][0]["object"]["data"]["compose.yaml"], STANDARD.encode(commented));
        assert!(second["steps"][1].is_null());
    }

    #[test]
    fn a_file_that_is_too_large_to_keep_leaves_no_earlier_one() {
        let cluster = deployed(&ClusterState::new("blog"), DATABASE, "TAG=1");
        let plan = plan_in(&cluster, &format!("{DATABASE}#{}", "x".repeat(512 << 10)), "TAG=1");
        assert_eq!(Vec::from_iter(plan["steps"][0]["object"]["data"].as_object().unwrap().keys()), ["record"]);
    }

    #[test]
    fn only_a_new_image_makes_a_claim_one_of_an_update() {
        let cluster = deployed(&ClusterState::new("blog"), DATABASE, "TAG=1");
        assert_eq!(plan_in(&cluster, DATABASE, "TAG=2")["updatedClaims"], json!(["data"]));
        assert_eq!(plan_in(&cluster, DATABASE, "TAG=1\nPASSWORD=new")["updatedClaims"], json!([]));
    }

    #[test]
    fn a_preview_says_that_a_renamed_volume_starts_empty_and_that_a_stopped_service_starts() {
        let cluster = deployed(&ClusterState::new("blog"), DATABASE, "TAG=1");
        let renamed = pasted(&DATABASE.replace("data:", "rows:"), "TAG=1");
        let ProjectInput { source, project, request, .. } =
            renamed.load("blog", &cluster, UpRequest::default()).unwrap();
        let warnings = plan::up(&project, &source, &cluster, &request, &|_, _, _| false).unwrap().translation.warnings;
        let expected = "the new volume rows starts empty; the data stays in data";
        assert!(warnings.iter().any(|warning| warning.to_string().contains(expected)), "{warnings:?}");

        assert_eq!(plan_in(&cluster, DATABASE, "TAG=2")["warnings"], json!([]));
        let mut stopped = cluster.named(&[]).unwrap()[0].clone();
        stopped["spec"]["replicas"] = 0.into();
        let plan = plan_in(&cluster.with([stopped]), DATABASE, "TAG=2");
        assert_eq!(plan["warnings"], json!(["db is stopped, and this starts it"]));
    }

    #[test]
    fn an_edit_repeats_an_undone_update_only_if_it_newly_names_its_image() {
        let running = deployed(&ClusterState::new("blog"), DATABASE, "TAG=1");
        let stored_later = deployed(&running, DATABASE, "TAG=2").record_secret().unwrap().clone();
        let renewed = |cluster: &ClusterState| {
            let edit = PastedProject { is_edit: true, ..pasted(&format!("{DATABASE}# A remark."), "TAG=2") };
            Vec::from_iter(edit.load("blog", cluster, UpRequest::default()).unwrap().request.renewed_images)
        };
        assert_eq!(renewed(&running), ["db"]);
        assert_eq!(renewed(&running.with([stored_later])), [""; 0]);
    }

    #[test]
    fn bad_input_is_rejected() {
        let error = |pasted: PastedProject| planned(&ClusterState::new("blog"), &pasted).unwrap_err().to_string();
        assert!(
            error(pasted("name: blog\nservices:\n  web: {image: a, env_file: /etc/hostname}\n", ""))
                .contains("/etc/hostname")
        );
        let mounting = pasted("name: blog\nservices:\n  web: {image: a, volumes: ['./site:/site']}\n", "");
        assert!(error(PastedProject { home: String::new(), ..mounting }).ends_with("“Machine for bind mounts”"));
        assert!(error(pasted("services:\n  web: {image: a}\n", "")).contains("needs a name"));
        assert!(error(PastedProject { address: "here".into(), ..pasted(DATABASE, "TAG=1") }).starts_with("--address"));
        assert!(error(PastedProject { is_edit: true, ..pasted(DATABASE, "TAG=1") }).contains("no longer stored"));
    }
}
