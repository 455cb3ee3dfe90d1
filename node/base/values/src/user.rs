//! What marks the namespaces of users, and the limits that their containers have beyond a quota.

use crate::engine::EngineOptions;

/// On a user's namespaces and on what `skein user add` puts there: the user's name.
pub const USER_LABEL: &str = "skein.dev/user";
/// The most processes and threads of one container. A loop that forks must not take all of its machine's.
pub const MAX_PROCESSES: i64 = 2048;

/// A container's options as they hold in such a namespace. It gets no swap, since no quota counts that.
#[must_use]
pub fn limited(options: &EngineOptions) -> EngineOptions {
    let pids_limit = options.pids_limit.filter(|limit| (1..=MAX_PROCESSES).contains(limit)).or(Some(MAX_PROCESSES));
    EngineOptions { pids_limit, memswap_limit: None, ..options.clone() }
}

/// Whether a container asks for something that it does not get there.
#[must_use]
pub fn exceeds_limits(options: &EngineOptions) -> bool {
    options.memswap_limit.is_some()
        || options.pids_limit.is_some_and(|limit| limited(options).pids_limit != Some(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_limit_on_processes_stays() {
        let options = [None, Some(-1), Some(0), Some(50), Some(9999)]
            .map(|pids_limit| EngineOptions { pids_limit, ..EngineOptions::default() });
        assert_eq!(options.each_ref().map(|it| limited(it).pids_limit), [2048, 2048, 2048, 50, 2048].map(Some));
        assert_eq!(options.each_ref().map(exceeds_limits), [false, true, true, false, true]);
    }
}
