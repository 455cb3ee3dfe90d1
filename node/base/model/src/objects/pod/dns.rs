//! A pod's DNS configuration and hostname.

use serde::Deserialize;

use super::{PodSpec, or_default};
use crate::runtime::network::{GATEWAY, ResolverConfig, ZONE};

/// The `ndots` option of pods that use cluster DNS.
const NDOTS: &str = "ndots:5";

/// DNS settings in addition to the policy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DnsConfig {
    /// Servers.
    #[serde(deserialize_with = "or_default")]
    pub nameservers: Vec<String>,
    /// Search domains.
    #[serde(deserialize_with = "or_default")]
    pub searches: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub options: Vec<DnsOption>,
}

/// An option, such as `ndots` with the value `2`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct DnsOption {
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    /// Its value, if it has one.
    #[serde(deserialize_with = "or_default")]
    pub value: String,
}

impl PodSpec {
    /// The pod's resolver configuration.
    pub fn dns(&self, namespace: &str) -> ResolverConfig {
        let of_host = ResolverConfig { host_searches_at: Some(0), ..ResolverConfig::default() };
        let mut dns = match self.dns_policy.as_str() {
            "None" => ResolverConfig::default(),
            "Default" => of_host,
            policy if self.host_network && policy != "ClusterFirstWithHostNet" => of_host,
            _ => ResolverConfig {
                servers: vec![GATEWAY.to_string()],
                searches: vec![format!("{namespace}.svc.{ZONE}"), format!("svc.{ZONE}"), ZONE.to_owned()],
                host_searches_at: Some(3),
                options: vec![NDOTS.to_owned()],
            },
        };
        for (own, desired) in
            [(&mut dns.servers, &self.dns_config.nameservers), (&mut dns.searches, &self.dns_config.searches)]
        {
            let new: Vec<String> = desired.iter().filter(|item| !own.contains(item)).cloned().collect();
            own.extend(new);
        }
        for option in &self.dns_config.options {
            // Overrides an existing option.
            dns.options.retain(|existing| existing.split(':').next() != Some(&*option.name));
            let value = if option.value.is_empty() { String::new() } else { format!(":{}", option.value) };
            dns.options.push(format!("{}{value}", option.name));
        }
        dns
    }

    /// The host name that an engine option sets.
    pub fn engine_hostname(&self) -> Option<&str> {
        self.containers.iter().find_map(|container| container.engine.as_ref()?.hostname.as_deref())
    }

    /// A pod's hostname and its names in `/etc/hosts`, FQDN first.
    pub fn own_names(&self, namespace: &str, name: &str) -> (String, Vec<String>) {
        if let Some(whole) = self.engine_hostname() {
            let short = whole.split_once('.').map(|(short, _)| short);
            return (whole.to_owned(), std::iter::once(whole).chain(short).map(str::to_owned).collect());
        }
        let short = if self.hostname.is_empty() { name } else { &self.hostname };
        if self.subdomain.is_empty() {
            return (short.to_owned(), vec![short.to_owned()]);
        }
        let whole = format!("{short}.{}.{namespace}.svc.{ZONE}", self.subdomain);
        let called = if self.hostname_as_fqdn { whole.clone() } else { short.to_owned() };
        (called, vec![whole, short.to_owned()])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(fields: &Value) -> PodSpec {
        serde_json::from_value(fields.clone()).unwrap_or_default()
    }

    #[test]
    fn the_default_dns_policy_is_cluster_first() {
        let dns = spec(&json!({})).dns("shop");
        assert_eq!((dns.servers, dns.options), (vec!["169.254.1.1".to_owned()], vec!["ndots:5".to_owned()]));
        assert_eq!(dns.searches, ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"]);
        assert_eq!(
            spec(&json!({"dnsPolicy": "Default"})).dns("shop"),
            ResolverConfig { host_searches_at: Some(0), ..ResolverConfig::default() }
        );
        let options = json!([{"name": "ndots", "value": "2"}, {"name": "rotate"}]);
        let config = json!({"nameservers": ["1.1.1.1"], "searches": ["a.b"], "options": options});
        let own = spec(&json!({"dnsPolicy": "None", "dnsConfig": config})).dns("shop");
        assert_eq!((own.servers.len(), own.searches.len(), own.options.len()), (1, 1, 2));
        let both = spec(&json!({"dnsPolicy": "ClusterFirst", "dnsConfig": config})).dns("shop");
        assert_eq!(both.servers, ["169.254.1.1", "1.1.1.1"]);
        assert_eq!((both.searches.len(), &both.options[..]), (4, &["ndots:2".to_owned(), "rotate".to_owned()][..]));
    }

    #[test]
    fn a_pod_with_a_subdomain_has_a_whole_name() {
        assert_eq!(spec(&json!({})).own_names("shop", "web-1"), ("web-1".into(), vec!["web-1".into()]));
        let whole = "db-0.db.shop.svc.cluster.local".to_owned();
        let named = spec(&json!({"hostname": "db-0", "subdomain": "db"}));
        assert_eq!(named.own_names("shop", "x"), ("db-0".into(), vec![whole.clone(), "db-0".into()]));
        let named = spec(&json!({"hostname": "db-0", "subdomain": "db", "setHostnameAsFQDN": true}));
        assert_eq!(named.own_names("shop", "x").0, whole);
    }

    #[test]
    fn a_pod_on_the_hosts_network_asks_the_cluster_only_if_it_says_so() {
        let servers = |policy: &str| spec(&json!({"hostNetwork": true, "dnsPolicy": policy})).dns("shop").servers.len();
        assert_eq!(["ClusterFirst", "Default", "ClusterFirstWithHostNet"].map(servers), [0, 0, 1]);
    }
}
