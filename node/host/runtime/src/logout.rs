//! Warns at startup that systemd removes a non-system user's in-memory files at logout, including running pods'
//! Secrets. Such a user has no other lasting tmpfs, so the warning explains how to keep this one.

use std::fs;
use std::path::Path;

use nix::unistd::{User, geteuid};

/// Lower uids are system users, which are exempt.
const FIRST_ORDINARY: u32 = 1000;
/// Where systemd records logged-in and lingering users.
const USERS: &str = "/run/systemd/users";
const LINGER: &str = "/var/lib/systemd/linger";
const SETTINGS: &str = "/etc/systemd/logind.conf";

/// The logout warning; `None` if nothing would be removed.
pub(super) fn warning() -> Option<String> {
    let user = User::from_uid(geteuid()).ok()??;
    let stays = !Path::new(USERS).is_dir() || Path::new(LINGER).join(&user.name).exists();
    let settings = fs::read_to_string(SETTINGS).unwrap_or_default();
    (!stays && takes(user.uid.as_raw(), &settings)).then(|| {
        format!(
            "when {0} logs out, systemd removes {0}'s files in memory, and running pods lose their Secrets and tokens; keep them with: \
            sudo loginctl enable-linger {0}",
            user.name
        )
    })
}

fn takes(uid: u32, settings: &str) -> bool {
    let mut set = settings.lines().filter_map(|line| line.trim().strip_prefix("RemoveIPC")?.trim().strip_prefix('='));
    let keeps = set.next_back().is_some_and(|value| ["no", "false", "off", "0"].contains(&value.trim()));
    uid >= FIRST_ORDINARY && !keeps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_taken_from_ordinary_users_unless_it_is_switched_off() {
        assert!(takes(1000, "") && takes(1000, "[Login]\n#RemoveIPC=no\nRemoveIPC=yes\n"));
        assert!(!takes(0, "") && !takes(999, "") && !takes(1000, "[Login]\nRemoveIPC = no\n"));
    }
}
