//! Workloads and pods that were admitted before a guard which would refuse them, and templates that nobody has admitted.

use super::{Facts, Level, Trouble};

/// A workload or a pod, and what is wrong with its admission.
#[derive(Debug, Clone)]
pub struct Unadmitted {
    /// Which.
    pub about: super::About,
    /// Why it would be refused now; `None`: nothing is known against it.
    pub refusal: Option<String>,
    /// Whether it makes no pods, since its template came of a merge.
    pub is_merged: bool,
}

pub(super) fn troubles(facts: &Facts) -> impl Iterator<Item = Trouble> {
    facts.unadmitted.iter().map(|Unadmitted { about, refusal, is_merged }| {
        let why = refusal.as_ref().map_or_else(String::new, |why| format!(" {why}"));
        let name = format!("{}/{}", about.kind.to_lowercase(), about.name);
        let (level, title, detail, advice) = if *is_merged {
            let detail = format!("Two edits at once have made a template that neither author wrote.{why}");
            (
                Level::Error,
                "makes no pods from its new template",
                detail,
                "Write the template as it should be, or bring its webhooks back.",
            )
        } else {
            let detail = format!("It was admitted earlier, and goes on running.{why}");
            (
                Level::Warning,
                "would be refused now",
                detail,
                "Change it, or delete it. Until then, any other change of its pods is refused.",
            )
        };
        Trouble {
            id: format!("admission {}", about.path),
            detail,
            advice: advice.to_owned(),
            command: about.command("kubectl get -o yaml", &name),
            ..about.trouble(level, title)
        }
    })
}
