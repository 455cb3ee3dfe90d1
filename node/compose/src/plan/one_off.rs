//! `run`: a service's pod, once, with another command. It is a bare pod, so that a lost machine does not repeat it.

use serde_json::{Value, json};

use crate::cluster::{self, is_workload, summary_of};
use crate::json::{Json as _, without_nulls};
use crate::names::{ENGINE, ONE_OFF, START_AFTER, WORKLOAD, hash, label};
use crate::problem::Problem;
use crate::translate::{Translation, literal, set_user};

/// The flags of `run`.
#[derive(Debug, Clone, Default)]
pub struct OneOff {
    /// The service.
    pub service: String,
    /// In place of its `command`, unless empty.
    pub command: Vec<String>,
    /// `--entrypoint`.
    pub entrypoint: Option<String>,
    /// `--env`.
    pub variables: Vec<(String, String)>,
    /// `--user`.
    pub user: Option<String>,
    /// `--workdir`.
    pub workdir: Option<String>,
    /// `--no-deps`.
    pub no_deps: bool,
    /// Whether it gets a terminal.
    pub tty: bool,
    /// Whether it reads the standard input.
    pub stdin: bool,
    /// Random text for its name.
    pub random: String,
}

/// The pod of `run`.
///
/// # Errors
/// When the service shares its pod with another, or the entry point cannot be split.
pub fn one_off(translation: &Translation, run: &OneOff) -> Result<Value, Problem> {
    let is_its = |one: &&Value| is_workload(one) && summary_of(one).services == [run.service.clone()];
    let shared =
        || Problem::plain(format!("{} shares its pod with another service; use skein compose exec", run.service));
    let workload = translation.objects.iter().find(is_its).ok_or_else(shared)?;
    let (name, template) = (label(&run.service), &workload["spec"]["template"]);
    let mut pod = cluster::object(
        "Pod",
        workload["metadata"]["namespace"].text(),
        &format!("{name}--run-{}", &hash(&run.random)[..6]),
    );
    let (mut labels, mut annotations) =
        (template["metadata"]["labels"].clone(), template["metadata"]["annotations"].clone());
    labels[ONE_OFF] = labels.remove(WORKLOAD);
    if run.no_deps {
        annotations.remove(START_AFTER);
    }
    let mut engine: Value = serde_json::from_str(annotations[ENGINE].text()).map_err(Problem::plain)?;
    pod["spec"] = template["spec"].clone();
    pod["spec"]["restartPolicy"] = "Never".into();
    let container = &mut pod["spec"]["containers"][0];
    for key in ["ports", "readinessProbe"] {
        container.remove(key);
    }
    engine[&name].remove("imageHealthcheck");
    if let Some(entrypoint) = &run.entrypoint {
        let (words, _) = crate::short::words(entrypoint).map_err(Problem::plain)?;
        container["command"] =
            if words.is_empty() { json!([""]) } else { words.iter().map(|word| literal(word)).collect() };
        container.remove("args");
    }
    if !run.command.is_empty() {
        container["args"] = run.command.iter().map(|word| literal(word)).collect();
    }
    for (variable, value) in &run.variables {
        container["env"] = container["env"].items().iter().filter(|one| one["name"] != **variable).cloned().collect();
        container["env"].push(json!({"name": variable, "value": literal(value)}));
    }
    if let Some(user) = &run.user {
        engine[&name].remove("user");
        container["securityContext"].remove("runAsUser");
        container["securityContext"].remove("runAsGroup");
        set_user(&json!(user), container, &mut engine[&name]);
    }
    if let Some(folder) = &run.workdir {
        container["workingDir"] = folder.as_str().into();
    }
    (container["tty"], container["stdin"], container["stdinOnce"]) =
        (run.tty.into(), run.stdin.into(), run.stdin.into());
    annotations[ENGINE] = engine.to_string().into();
    (pod["metadata"]["labels"], pod["metadata"]["annotations"]) = (labels, annotations);
    Ok(without_nulls(pod))
}
