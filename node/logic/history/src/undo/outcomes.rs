//! Says what a plan does to services, volumes, Compose files and nodes. Each sentence is derived from a step, so it promises nothing more.

use skein_crdt_state::Scalar;
use skein_model::conflicts::SourcePart;
use skein_values::rank::RestoreRank;

use super::{UndoPlan, UndoStep};
use crate::compose::{ProjectPart, listed};
use crate::fields::FieldValues;
use crate::object::differences;
use crate::report::UndoAction;
use crate::report::projects::UNSCHEDULABLE;

impl UndoPlan {
    /// Empty if the plan affects only other objects. `change` continues a sentence about something that gets other fields, such as
    /// `switches to the version from h3`.
    pub fn outcomes(&self, change: &str) -> Vec<String> {
        let mut namespaces = self.steps.iter().map(|step| &step.name.namespace).filter(|name| !name.is_empty());
        let first = namespaces.next();
        let is_qualified = namespaces.any(|namespace| Some(namespace) != first);
        let (mut lines, mut other_deletions) = (Vec::new(), 0);
        for step in &self.steps {
            let sentences = step.outcomes(change, is_qualified);
            let is_implied = ProjectPart::from_fields(&step.name, &step.found).is_some();
            other_deletions += usize::from(sentences.is_empty() && step.action == UndoAction::Delete && !is_implied);
            lines.extend(sentences);
        }
        if other_deletions > 0 && !lines.is_empty() {
            let plural = if other_deletions == 1 { "" } else { "s" };
            lines.push(format!("This also deletes {other_deletions} other object{plural}."));
        }
        lines
    }
}

impl UndoStep {
    fn outcomes(&self, change: &str, is_qualified: bool) -> Vec<String> {
        let part = ProjectPart::from_fields(&self.name, &self.found);
        let prefix = if is_qualified { format!("{}/", self.name.namespace) } else { String::new() };
        let sentence = |subject: String, change: &str| match self.action {
            UndoAction::Create if self.replaces.is_none() => format!("{subject} is restored."),
            UndoAction::Delete => format!("{subject} is deleted."),
            UndoAction::Create | UndoAction::Change => format!("{subject} {change}."),
        };
        let name = &self.name.name;
        if part == Some(ProjectPart::Record) {
            let subject = |part: SourcePart| format!("The {} of {}", part.name(), self.name.namespace);
            self.source_parts().into_iter().map(|part| sentence(subject(part), change)).collect()
        } else if self.name.is_claim() {
            let change = if self.replaces.is_some() { "is replaced" } else { "is changed" };
            vec![sentence(format!("The volume {prefix}{name}"), change)]
        } else if self.name.rank() == RestoreRank::Workload {
            let services = part.as_ref().map_or(&[][..], ProjectPart::services);
            let names = if services.is_empty() { std::slice::from_ref(name) } else { services };
            let images = self.new_images();
            let change = if images.is_empty() { change.to_owned() } else { format!("{change} ({})", listed(&images)) };
            names.iter().map(|name| sentence(format!("{prefix}{name}"), &change)).collect()
        } else if self.is_uncordon() {
            vec![format!("{name} takes pods again. Pods that have moved are not moved back.")]
        } else {
            Vec::new()
        }
    }

    fn source_parts(&self) -> Vec<SourcePart> {
        if self.action != UndoAction::Change {
            return vec![SourcePart::File];
        }
        differences(&self.found, &self.desired).iter().filter_map(|edit| SourcePart::at(&edit.path)).collect()
    }

    /// A replacement has no current fields to compare with, so it names all images.
    fn new_images(&self) -> Vec<String> {
        let images = self.desired.iter().filter(|(path, image)| {
            path.ends_with(".image") && (self.replaces.is_some() || self.found.get(*path) != Some(image))
        });
        images.filter_map(|(_, image)| Some(image.as_str()?.to_owned())).collect()
    }

    fn is_uncordon(&self) -> bool {
        let is_cordoned = |fields: &FieldValues| fields.get(UNSCHEDULABLE) == Some(&Scalar::Bool(true));
        self.name.short_kind() == "Node" && is_cordoned(&self.found) && !is_cordoned(&self.desired)
    }
}
