//! What lies around a project: the proxies of other projects, and the networks of this computer's Docker.

use std::collections::BTreeMap;
use std::io;

use futures::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use skein_compose::{Cluster, DockerNetwork, Neighbours, Project};

use super::images::docker;
use crate::client::{Client, ClientError};
use crate::failure::Failure;

/// None for a user who may not read all namespaces.
pub(super) async fn read(client: &Client, cluster: &Cluster) -> Result<Neighbours, Failure> {
    let mut lists: [Value; Neighbours::PATHS.len()] = Default::default();
    for (list, answer) in lists.iter_mut().zip(join_all(Neighbours::PATHS.map(|path| client.get(path))).await) {
        match answer {
            Err(ClientError::Refused { code: 403, .. }) => return Ok(Neighbours::default()),
            answer => *list = answer?,
        }
    }
    Ok(Neighbours::of(cluster, &lists))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    // The aliases are what `podman` prints, which may be installed as `docker`.
    #[serde(alias = "driver")]
    driver: String,
    #[serde(default, alias = "internal")]
    internal: bool,
    #[serde(alias = "options")]
    options: Option<BTreeMap<String, String>>,
    #[serde(rename = "network_interface")]
    podman_parent: Option<String>,
    #[serde(rename = "subnets")]
    podman_subnets: Option<Vec<Subnet>>,
    #[serde(rename = "IPAM")]
    ipam: Option<Ipam>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ipam {
    config: Option<Vec<Subnet>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Subnet {
    #[serde(default, alias = "subnet")]
    subnet: String,
    #[serde(alias = "gateway")]
    gateway: Option<String>,
}

impl Inspected {
    /// `routes` is the text of `/proc/net/route`.
    fn into_network(self, routes: &str) -> DockerNetwork {
        let subnets = self.ipam.and_then(|ipam| ipam.config).or(self.podman_subnets).into_iter().flatten();
        let mut network = DockerNetwork {
            driver: self.driver,
            options: self.options.into_iter().flatten().collect(),
            subnets: subnets.map(|one| (one.subnet, one.gateway.filter(|gateway| !gateway.is_empty()))).collect(),
            is_internal: self.internal,
        };
        // Podman's Docker API leaves the parent out. It is the interface on which this machine has that subnet.
        let on_subnet = || network.subnets.keys().find_map(|subnet| interface_on(subnet, routes));
        if network.has_lan_driver()
            && !network.is_internal
            && let Some(parent) = self.podman_parent.filter(|parent| !parent.is_empty()).or_else(on_subnet)
        {
            network.options.entry("parent".to_owned()).or_insert(parent);
        }
        network
    }
}

/// The interface that is directly connected to a subnet such as `192.168.1.0/24`.
fn interface_on(subnet: &str, routes: &str) -> Option<String> {
    let mut connected = skein_values::routes::parse(routes).filter(|route| route.gateway.is_none());
    let route = connected.find(|route| format!("{}/{}", route.destination, route.prefix_length) == subnet)?;
    Some(route.interface.to_owned())
}

/// The project's external networks that this computer's Docker has. None if this user cannot ask a Docker.
///
/// # Errors
/// When Docker lists one and does not say what it is.
pub(super) async fn docker_networks(project: &Project) -> io::Result<BTreeMap<String, DockerNetwork>> {
    let (wanted, mut all) = (project.external_networks(), BTreeMap::new());
    if wanted.is_empty() {
        return Ok(all);
    }
    let Ok(listed) = docker(&["network", "ls", "--format={{.Name}}"]).await else { return Ok(all) };
    // Other systems have no such file, and are no project's home.
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    for name in listed.lines().filter(|name| wanted.contains(name)) {
        let found: Vec<Inspected> = serde_json::from_str(&docker(&["network", "inspect", "--", name]).await?)?;
        all.extend(found.into_iter().map(|one| (name.to_owned(), one.into_network(&routes))));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_parent_of_podmans_macvlan_network_is_found() {
        let hex = |address: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(address));
        let routes = format!("eth0 {} 00000000 0001 0 0 0 {} 0 0 0", hex([10, 99, 0, 0]), hex([255, 255, 255, 0]));
        let parent = |text: &str| {
            serde_json::from_str::<Inspected>(text).unwrap().into_network(&routes).options.remove("parent")
        };
        let by_api = r#"{"Driver": "macvlan", "Options": {}, "IPAM": {"Config": [{"Subnet": "10.99.0.0/24"}]}}"#;
        assert_eq!(parent(by_api).as_deref(), Some("eth0"));
        assert_eq!(parent(&by_api.replace("{}", r#"{"parent": "eth0.7"}"#)).as_deref(), Some("eth0.7"));
        assert_eq!(parent(&by_api.replace("macvlan", "bridge")), None);
        let by_program =
            r#"{"driver": "macvlan", "network_interface": "enp1s0", "subnets": [{"subnet": "10.99.0.0/24"}]}"#;
        assert_eq!(parent(by_program).as_deref(), Some("enp1s0"));
    }
}
