//! What is wrong with claims and Ingresses, and what merges have left open.

use serde_json::Value;

use super::words::{condition, sentence, text};
use super::{About, Facts, Level, Merge, Trouble};

pub(super) fn of_others(facts: &Facts) -> impl Iterator<Item = Trouble> {
    let claims = facts.objects.iter().filter(|(about, _)| about.kind == "PersistentVolumeClaim");
    let claims = claims.filter_map(|(about, claim)| of_claim(about, claim));
    let ingresses = facts.ingress_problems.iter().map(|(about, problem)| Trouble {
        id: format!("ingress {} {problem}", about.path),
        detail: sentence(problem),
        ..warning(about, format!("Ingress {} does not work as written.", about.title()))
    });
    claims.chain(ingresses).chain(facts.merges.iter().map(of_merge))
}

fn warning(about: &About, title: String) -> Trouble {
    Trouble { level: Level::Warning, title, about: Some(about.clone()), ..Trouble::default() }
}

fn of_claim(about: &About, claim: &Value) -> Option<Trouble> {
    let replicated = condition(claim, "Replicated");
    let (level, what) = match claim["status"]["phase"] == "Lost" {
        true => (Level::Error, "is lost"),
        false if replicated["status"] == "False" => (Level::Warning, "has too few copies"),
        false => return None,
    };
    Some(Trouble {
        id: format!("claim {}", about.path),
        level,
        detail: sentence(text(&replicated["message"])),
        command: about.command("skein why", &format!("pvc/{}", about.name)),
        ..warning(about, format!("Volume {} {what}.", about.title()))
    })
}

fn of_merge(merge: &Merge) -> Trouble {
    let values = merge.values.iter().map(|value| {
        let fate = if value.stands { "is in force" } else { "is not" };
        format!("{} from {} {fate}", value.text, value.machine)
    });
    Trouble {
        id: merge.id.clone(),
        detail: format!("{}.", values.collect::<Vec<_>>().join("; ")),
        advice: "Set the field again, to the value that you want.".to_owned(),
        command: merge.about.why(),
        ..warning(&merge.about, format!("{} has a conflict in {}.", merge.about.title(), merge.field))
    }
}
