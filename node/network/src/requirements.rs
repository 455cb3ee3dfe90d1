//! Checks the host's prerequisites for the pod network.

use std::path::Path;

use crate::command::{IPTABLES, NFT};

/// The oldest `nft` that is known to work. 0.9.8, which Debian 11 has, crashes on such tables.
const OLDEST_NFT: (u32, u32, u32) = (1, 0, 1);

/// Returns one sentence, with a remedy, per missing prerequisite. Empty if the pod network can run.
pub async fn missing() -> Vec<String> {
    let mut missing = Vec::new();
    if !nix::unistd::geteuid().is_root() {
        missing.push("the daemon does not run as root; start it with sudo, or as a service of the system".to_owned());
    }
    match NFT.run(&["--version"], "").await {
        Ok(version) => missing.extend(too_old(&version)),
        Err(error) => missing.push(error.to_string()),
    }
    if IPTABLES.find().is_none() {
        missing.push("there is no program `iptables` on this host; install it with `apt install iptables`".to_owned());
    }
    if !Path::new("/dev/net/tun").exists() && !Path::new("/sys/module/wireguard").exists() {
        missing.push(
            "there is neither /dev/net/tun nor WireGuard; load one with `modprobe wireguard` or `modprobe tun`"
                .to_owned(),
        );
    }
    missing
}

/// The problem with an `nft` that prints this version, if any.
fn too_old(output: &str) -> Option<String> {
    let number = output.split_whitespace().find_map(|word| word.strip_prefix('v'))?;
    let mut parts = number.split('.').map(|part| part.parse().unwrap_or(0));
    let version = (parts.next()?, parts.next().unwrap_or(0), parts.next().unwrap_or(0));
    let (major, minor, patch) = OLDEST_NFT;
    (version < OLDEST_NFT).then(|| {
        format!(
            "`nft` is version {number}, and {major}.{minor}.{patch} is the oldest that works; \
             install a newer package `nftables`, on Debian 11 from its backports"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_nft_is_named_with_what_to_do() {
        for fine in ["nftables v1.0.6 (Lester Gooch #5)", "nftables v1.1 (x)", "nftables v2.0.0", "something else"] {
            assert_eq!(too_old(fine), None, "{fine}");
        }
        let old = too_old("nftables v0.9.8 (E.D.S.)").expect("it is too old");
        assert!(old.contains("0.9.8") && old.contains("1.0.1") && old.contains("install"), "{old}");
    }
}
