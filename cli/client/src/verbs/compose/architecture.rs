//! The architecture that an image is built for, if its file names none. Docker would take this computer's, which no machine of the
//! cluster may have, as with a Mac and PCs.

use skein_status::Machine;

use crate::client::Client;
use crate::failure::Failure;
use crate::verbs::status;

/// The flag of `docker build` that makes the image fit the cluster; `None` if it does without, or the user has chosen.
pub(super) async fn flag(client: &Client, args: &[String]) -> Result<Option<String>, Failure> {
    let is_chosen = args.iter().any(|arg| arg.starts_with("--platform="));
    if is_chosen || client.remote().is_none() || std::env::var_os("DOCKER_DEFAULT_PLATFORM").is_some() {
        return Ok(None);
    }
    let own = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let machines = status::read(client).await?.machines;
    let runs_pods = |machine: &&Machine| machine.role == "member" && !machine.architecture.is_empty();
    let all: Vec<&str> = machines.iter().filter(runs_pods).map(|machine| machine.architecture.as_str()).collect();
    Ok(instead_of(own, &all).map(|architecture| format!("--platform=linux/{architecture}")))
}

/// The architecture of most machines, unless one has this computer's. Building for another needs emulation, and is slow.
fn instead_of<'a>(own: &str, machines: &[&'a str]) -> Option<&'a str> {
    let count = |architecture: &str| machines.iter().filter(|other| **other == architecture).count();
    machines.iter().copied().max_by_key(|architecture| (count(architecture), *architecture)).filter(|_| count(own) == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_computer_that_is_like_no_machine_builds_for_most_of_them() {
        assert_eq!(instead_of("arm64", &["amd64", "amd64"]), Some("amd64"));
        assert_eq!(instead_of("riscv64", &["arm64", "amd64", "amd64"]), Some("amd64"));
        assert_eq!(instead_of("arm64", &["amd64", "amd64", "arm64"]), None);
        assert_eq!(instead_of("arm64", &[]), None);
    }
}
