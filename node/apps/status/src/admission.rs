//! Workloads and pods that were admitted before a guard which would refuse them, and templates that nobody has admitted.

use skein_values::json::{elements, text};
use skein_values::time::parse_rfc3339;

use super::{Level, Remedy, StatusInputs, Trouble, TroubleKind};

/// A workload or a pod, and what is wrong with its admission.
#[derive(Debug, Clone)]
pub struct Unadmitted {
    /// Which.
    pub about: super::ObjectRef,
    /// Why it would be refused now; `None`: nothing is known against it.
    pub refusal: Option<String>,
    /// Whether it makes no pods, since its template came of a merge.
    pub is_merged: bool,
}

pub(super) fn troubles(inputs: &StatusInputs) -> impl Iterator<Item = Trouble> {
    inputs.unadmitted.iter().map(|Unadmitted { about, refusal, is_merged }| {
        let why = refusal.as_ref().map_or_else(String::new, |why| format!(" {why}"));
        let (level, title, detail, advice) = if *is_merged {
            let detail = format!("Two edits at once have made a template that neither author wrote.{why}");
            (
                Level::Error,
                "makes no pods from its new template",
                detail,
                "Write the template as it should be, or bring its webhooks back.",
            )
        } else {
            let detail = format!("It was admitted earlier, and keeps running.{why}");
            (
                Level::Warning,
                "would be refused now",
                detail,
                "Change it, or delete it. Until then, any other change of its pods is refused.",
            )
        };
        Trouble {
            detail,
            advice: advice.to_owned(),
            remedy: Remedy::ShowYaml { object: about.clone() },
            ..about.trouble(TroubleKind::Admission, level, title)
        }
    })
}

/// The webhooks that refuse writes, because their Service has no ready pod.
pub(super) fn dead_webhooks(inputs: &StatusInputs) -> impl Iterator<Item = Trouble> {
    /// A chart creates a webhook together with its pods.
    const NEW_MS: u64 = 60_000;
    let all = inputs.of_kind("MutatingWebhookConfiguration").chain(inputs.of_kind("ValidatingWebhookConfiguration"));
    all.filter_map(|(about, object)| {
        parse_rfc3339(text(&object["metadata"]["creationTimestamp"]))
            .filter(|born_ms| born_ms + NEW_MS <= inputs.now_ms)?;
        let needed = elements(&object["webhooks"]).filter(|webhook| webhook["failurePolicy"] != "Ignore");
        let services = needed.map(|webhook| &webhook["clientConfig"]["service"]).filter(|service| service.is_object());
        let mut names =
            services.map(|service| (text(&service["namespace"]).to_owned(), text(&service["name"]).to_owned()));
        let is_external = |(namespace, name): &(String, String)| {
            inputs.of_kind("Service").any(|(it, service)| {
                (&it.namespace, &it.name) == (namespace, name) && service["spec"]["type"] == "ExternalName"
            })
        };
        let (namespace, name) = names.find(|name| !inputs.with_ready_endpoints.contains(name) && !is_external(name))?;
        Some(Trouble {
            detail: format!(
                "Its Service {namespace}/{name} has no ready pod, so the writes that it checks are refused."
            ),
            advice: "Bring its pods back. If its program was removed, delete it too.".to_owned(),
            ..about.trouble(TroubleKind::Webhook, Level::Error, "does not answer")
        })
    })
}
