//! `up` and `join`: this process becomes the node's daemon.

use skein_node::daemon;
use skein_node::pki::seal::Opener;

use crate::failure::Failure;
use crate::logging;
use crate::settings::{self, Settings};
use crate::verbs::join::Joining;

/// Runs the daemon until it is told to stop or has left. With a code or a token it joins first; a client is given a kubeconfig
/// instead, and no daemon runs.
///
/// # Errors
/// When it cannot start.
pub(crate) async fn run(settings: Settings, join: Option<Joining>) -> Result<(), Failure> {
    logging::start(&settings.log)?;
    let mut config = settings.daemon;
    #[cfg(feature = "injected-bugs")]
    {
        config.injected = crate::injected::asked_for()?;
    }
    if let Some(joining) = join {
        let opener = config.opener.clone().map_or_else(|| Opener::beside(&config.data_dir), Ok);
        let opener = opener.map_err(|error| settings::failure(&error))?;
        let Some(token) = joining.token(&config.data_dir, &opener).await? else { return Ok(()) };
        config.join = Some(token);
        config.discard = joining.discard;
    }
    Box::pin(daemon::run(config)).await.map_err(|error| settings::failure(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skein_node::daemon::DaemonError;

    /// Otherwise systemd gives up after five quick failures, as while Docker starts.
    #[test]
    fn the_documented_service_is_started_again_however_often_it_fails() {
        let page = include_str!("../../../docs/operating.md");
        let file = page.split("```").nth(1).unwrap_or_default();
        let (unit, service) = file.split_once("[Service]").unwrap_or_default();
        assert!(unit.lines().any(|line| line == "StartLimitIntervalSec=0"), "{unit}");
        assert!(service.lines().any(|line| line == "Restart=on-failure"), "{service}");
    }

    #[test]
    fn the_daemons_hint_gets_a_line_of_its_own() {
        let error = DaemonError::from(std::io::Error::other("the disk is full; make room"));
        assert_eq!(settings::failure(&error), Failure::new("the disk is full").next("make room"));
        assert_eq!(settings::failure(&DaemonError::from(std::io::Error::other("no"))), Failure::new("no"));
    }
}
