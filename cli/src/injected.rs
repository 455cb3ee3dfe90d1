//! Reads the bug to inject from `SKEIN_INJECTED`, in builds with the feature `injected-bugs`. skein-gossip defines the
//! bugs.

use skein_gossip::injected::Bug;
use tracing::warn;

use crate::failure::Failure;

/// The variable of the environment that names the rule.
const VARIABLE: &str = "SKEIN_INJECTED";

/// The rule to break, which is also logged; `None` when the environment names none.
///
/// # Errors
/// When there is no rule of that name.
pub(crate) fn asked_for() -> Result<Option<Bug>, Failure> {
    let Some(name) = std::env::var_os(VARIABLE) else { return Ok(None) };
    let bug = named(&name.to_string_lossy())?;
    warn!(%bug, "this daemon breaks a rule on purpose: {VARIABLE} says so");
    Ok(Some(bug))
}

fn named(name: &str) -> Result<Bug, Failure> {
    Bug::ALL.into_iter().find(|bug| bug.to_string() == name).ok_or_else(|| {
        let known = Bug::ALL.map(|bug| bug.to_string()).join(", ");
        Failure::usage(format!("{VARIABLE}: there is no rule \"{name}\" to break")).next(format!("rules are: {known}"))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_rule_is_found_by_its_name_and_no_other_name_is_taken() {
        for bug in Bug::ALL {
            assert_eq!(named(&bug.to_string()).unwrap(), bug);
        }
        let message = named("ack_before_disk").unwrap_err().to_string();
        assert_eq!(message, "SKEIN_INJECTED: there is no rule \"ack_before_disk\" to break");
        assert!(named("").is_err());
    }
}
