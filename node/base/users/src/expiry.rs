//! Which kubeconfigs the status warns of before they end, and the command that replaces one.
//!
//! 1. The warning begins a week before the end, whether that is the expiry or the end of a rotation's grace period.
//! 2. Only a kubeconfig that is in use counts: one that was used within 90 days, since some projects are deployed once a quarter.
//! 3. A kubeconfig that was issued for a week or less is meant to end, and would be warned of from its first use.
//! 4. A kubeconfig is replaced if a newer one of its user, which lasts longer, was issued or used since its last use. So the advised
//!    command ends the warning, and the warning returns if the old kubeconfig is still used afterwards.

use std::collections::BTreeSet;

use skein_values::shell::quote;

use crate::DEPLOY_PREFIX;
use crate::credentials::CredentialKind;
use crate::list::{CredentialSummary, UserSummary};

const DAY_MS: u64 = 24 * 3600 * 1000;
/// See rules 1 and 3.
const WARNING_MS: u64 = 7 * DAY_MS;
/// See rule 2.
const IN_USE_MS: u64 = 90 * DAY_MS;

impl CredentialSummary {
    fn lifetime_ms(&self) -> u64 {
        self.expires_ms
            .zip(self.issued_ms)
            .map_or(u64::MAX, |(expires_ms, issued_ms)| expires_ms.saturating_sub(issued_ms))
    }

    /// Rules 1 to 3.
    fn ends_in_use(&self, now_ms: u64) -> bool {
        self.until_ms.is_some_and(|until_ms| until_ms.saturating_sub(now_ms) <= WARNING_MS)
            && self.used_ms.is_some_and(|used_ms| now_ms.saturating_sub(used_ms) <= IN_USE_MS)
            && self.lifetime_ms() > WARNING_MS
    }

    /// Rule 4.
    fn replaces(&self, old: &CredentialSummary) -> bool {
        !self.kind.is_phone()
            && self.issued_ms > old.issued_ms
            && self.until_ms > old.until_ms
            && self.issued_ms.max(self.used_ms) >= old.used_ms
    }
}

impl UserSummary {
    /// The kubeconfig that needs a warning, and of several the one that ends first.
    pub fn expiring_credential(&self, now_ms: u64) -> Option<&CredentialSummary> {
        let ending = self.credentials.iter().filter(|credential| credential.ends_in_use(now_ms));
        let ending = ending.filter(|old| !self.credentials.iter().any(|other| other.replaces(old)));
        ending.min_by_key(|credential| credential.until_ms)
    }

    /// The shell command that issues a kubeconfig like this one, and changes no role.
    pub fn renewal_command(&self, credential: &CredentialSummary) -> String {
        let name = quote(&self.name);
        let expires = format!("--expires {}d", credential.lifetime_ms().div_ceil(DAY_MS));
        let is_plain = credential.kind == CredentialKind::Token && credential.groups.is_empty();
        if is_plain && self.namespaces.contains(&self.name) {
            return format!("sudo skein user add {name} --renew {expires}");
        }
        let places = BTreeSet::from_iter(self.roles.iter().map(|role| role.namespace.as_str()));
        let namespace = places.first().copied().filter(|namespace| places.len() == 1 && !namespace.is_empty());
        let mut flags = Vec::new();
        let project = self.name.strip_prefix(DEPLOY_PREFIX).filter(|project| namespace == Some(*project));
        // --deploy would give back a role that the administrator has lowered.
        let can_edit = self.roles.iter().all(|role| role.name == crate::space::ROLE && role.group.is_empty());
        if let Some(project) = project.filter(|_| can_edit && credential.groups.is_empty()) {
            flags.push(format!("--deploy {project}"));
        } else {
            flags.push(format!("--user {name}"));
            flags.extend(credential.groups.iter().map(|group| format!("--group {}", quote(group))));
            flags.extend(namespace.map(|namespace| format!("--namespace {namespace}")));
        }
        flags.extend((credential.kind == CredentialKind::Certificate).then(|| "--certificate".to_owned()));
        format!("sudo skein kubeconfig {} {expires} > new.kubeconfig", flags.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::BoundRole;

    /// All times are in days.
    fn credential(issued: u64, expires: u64, used: Option<u64>) -> CredentialSummary {
        CredentialSummary {
            kind: CredentialKind::Token,
            phone: None,
            issued_ms: Some(issued * DAY_MS),
            until_ms: Some(expires * DAY_MS),
            expires_ms: Some(expires * DAY_MS),
            used_ms: used.map(|used| used * DAY_MS),
            groups: Vec::new(),
        }
    }

    fn warns(credentials: &[CredentialSummary], today: u64) -> bool {
        let user = UserSummary { credentials: credentials.to_vec(), ..UserSummary::default() };
        user.expiring_credential(today * DAY_MS).is_some()
    }

    #[test]
    fn the_warning_comes_a_week_before_a_credential_in_use_ends() {
        assert_eq!([357, 358].map(|today| warns(&[credential(0, 365, Some(300))], today)), [false, true]);
        for quiet in [credential(0, 365, None), credential(0, 365, Some(200)), credential(358, 365, Some(359))] {
            assert!(!warns(std::slice::from_ref(&quiet), 360), "{quiet:?}");
        }
        assert!(warns(&[CredentialSummary { until_ms: Some(21 * DAY_MS), ..credential(0, 365, Some(19)) }], 20));
    }

    #[test]
    fn a_newer_credential_ends_the_warning_unless_the_old_one_is_still_used() {
        let old = credential(0, 30, Some(25));
        assert!(!warns(&[old.clone(), credential(26, 56, None)], 27));
        assert!(warns(&[old.clone(), credential(24, 54, None)], 27));
        assert!(!warns(&[old.clone(), credential(24, 54, Some(26))], 27));
        assert!(warns(&[old, credential(26, 28, None)], 27));
    }

    #[test]
    fn the_renewal_gives_the_same_access() {
        let command = |name: &str, role: &str, namespaces: &[&str], credential: &CredentialSummary| {
            let roles = vec![BoundRole { name: role.into(), namespace: "shop".into(), ..BoundRole::default() }];
            let namespaces = namespaces.iter().map(ToString::to_string).collect();
            UserSummary { name: name.into(), roles, namespaces, ..UserSummary::default() }.renewal_command(credential)
        };
        let token = credential(0, 30, None);
        assert!(command("deploy:shop", "edit", &[], &token).contains("kubeconfig --deploy shop --expires 30d >"));
        assert!(!command("deploy:shop", "view", &[], &token).contains("--deploy"));
        assert_eq!(command("shop", "edit", &["shop"], &token), "sudo skein user add shop --renew --expires 30d");
        let certificate = CredentialSummary { kind: CredentialKind::Certificate, groups: vec!["a b".into()], ..token };
        let flags = "--user ann --group 'a b' --namespace shop --certificate --expires 30d";
        assert_eq!(
            command("ann", "view", &[], &certificate),
            format!("sudo skein kubeconfig {flags} > new.kubeconfig")
        );
    }
}
