//! Plans `skein compose up` for a pasted file. The page shows the steps and carries them out with its user's rights.
//!
//! The file is alone: it reads nothing of the machine that plans, neither files nor variables.

use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Value, json};
use skein_compose::plan::{self, Request, Step};
use skein_compose::{Cluster, Entry, Files, Options, Problem};

/// Relative paths are below a folder of the project's name in this one.
const FOLDERS: &str = "/srv";
const FILE: &str = "compose.yaml";
const VARIABLES_FILE: &str = ".env";
/// What the project's record has in place of the computer at which `up` was typed.
const PLACE: &str = "the page";
/// The label that names a pod's workload.
const WORKLOAD: &str = "compose.skein.dev/workload";
const UNINSPECTED: &str = "the page does not look into images: data is kept only in the volumes that the file names";

/// A file, and the flags of `up`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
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
}

/// All that stands in the way, one to a line.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Refusal(Vec<String>);

impl From<Vec<Problem>> for Refusal {
    fn from(problems: Vec<Problem>) -> Self {
        Refusal(problems.iter().map(ToString::to_string).collect())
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
    pub fn name(&self) -> Result<String, Refusal> {
        let folder = Folder { path: "/".into(), pasted: self };
        skein_compose::name(&folder.options(&self.project), &folder).map_err(|problems| {
            let unnamed =
                || Refusal(vec!["the project needs a name; fill in Project, or add name: to the file".into()]);
            if self.project.is_empty() { unnamed() } else { problems.into() }
        })
    }

    /// The steps and warnings, as `site/plan.js` takes them. `random` is new for each call.
    ///
    /// # Errors
    /// As `up`, and when an image would have to be built.
    pub fn plan(&self, cluster: &Cluster, user: String, now_s: u64, random: String) -> Result<Value, Refusal> {
        let name = self.name()?;
        let folder = Folder { path: Path::new(FOLDERS).join(&name), pasted: self };
        let project = skein_compose::load(&folder.options(&name), &folder)?;
        let images = project.images(&project.select(&[], true));
        if let Some(image) = images.iter().find(|image| image.build.is_some() && !image.can_pull) {
            let service = &image.service;
            return Err(Refusal(vec![format!(
                "services.{service}.build: the page cannot build; use skein compose up"
            )]));
        }
        let request = Request {
            home: Some(self.home.clone()).filter(|home| !home.is_empty()),
            adopt: self.adopt,
            ignore: self.ignore.clone(),
            hostname: PLACE.to_owned(),
            user,
            now_s,
            random,
            ..Request::default()
        };
        let up = plan::up(&project, &folder, cluster, &request, &|_, _, _| false)?;
        let steps = up.namespace.map(Step::Apply).into_iter().chain(up.steps);
        let steps = steps.map(|step| shown(step, &cluster.namespace)).collect::<Result<Vec<_>, _>>()?;
        let warnings = project.warnings.iter().chain(&up.translation.warnings).map(ToString::to_string);
        let warnings: Vec<String> = warnings.chain([UNINSPECTED.to_owned()]).collect();
        Ok(json!({"namespace": cluster.namespace, "steps": steps, "warnings": warnings}))
    }
}

fn shown(step: Step, namespace: &str) -> Result<Value, Refusal> {
    // An item of a list has no `apiVersion`, so the page is told the path.
    Ok(match step {
        Step::Apply(object) => json!({"action": "apply", "path": skein_compose::path_of(&object), "object": object}),
        Step::Patch(object, patch) => {
            json!({"action": "patch", "path": skein_compose::path_of(&object), "object": object, "patch": patch})
        }
        Step::Delete(object) => json!({"action": "delete", "path": skein_compose::path_of(&object), "object": object}),
        Step::AwaitEnd(workloads) => {
            let selector = format!("{WORKLOAD}%20in%20({})", workloads.join(","));
            json!({"action": "wait", "path": format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}")})
        }
        Step::Convert(..) => return Err(Refusal(vec!["only skein compose up can convert a volume".to_owned()])),
        Step::Import(_, volume) => return Err(Refusal(vec![format!("only skein compose up can import {volume}")])),
    })
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn what_needs_more_than_the_file_is_refused() {
        let refusal = |service: &str| planned(&format!("name: blog\nservices:\n  web: {service}\n"), "").unwrap_err();
        assert!(refusal("{build: .}").contains("cannot build"));
        assert!(refusal("{image: a, env_file: /etc/hostname}").contains("/etc/hostname"));
        assert!(planned("services:\n  web: {image: a}\n", "").unwrap_err().contains("needs a name"));
    }
}
