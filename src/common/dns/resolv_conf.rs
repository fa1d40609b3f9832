//! Reads and edits resolv.conf(5) files.

use std::net::{IpAddr, Ipv4Addr};

/// The stub listener of systemd-resolved. It serves local programs and drops queries from other sources.
pub const RESOLVED_STUB: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// The proxy listener of systemd-resolved, which accepts queries redirected by a packet filter. Older
/// versions do not listen here.
pub const RESOLVED_PROXY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 54);
/// The file that lists the upstream servers of systemd-resolved. See systemd-resolved.service(8).
pub const RESOLVED_UPSTREAM_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// Returns the addresses of the `nameserver` lines.
pub fn servers(text: &str) -> impl Iterator<Item = IpAddr> + '_ {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        (words.next()? == "nameserver").then(|| words.next()?.parse().ok())?
    })
}

/// Replacements for the settings of a file. An empty list keeps the file's setting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolverOverrides {
    pub servers: Vec<IpAddr>,
    pub search: Vec<String>,
    pub options: Vec<String>,
}

impl ResolverOverrides {
    pub fn of_servers(servers: &[IpAddr]) -> ResolverOverrides {
        ResolverOverrides {
            servers: servers.into(),
            ..ResolverOverrides::default()
        }
    }

    pub fn apply(&self, text: &str) -> String {
        let is_replaced = |line: &str| match line.split_whitespace().next() {
            Some("nameserver") => !self.servers.is_empty(),
            Some("search" | "domain") => !self.search.is_empty(),
            Some("options") => !self.options.is_empty(),
            _ => false,
        };
        let mut result = String::from_iter(self.servers.iter().map(|ip| format!("nameserver {ip}\n")));
        result.extend(text.split_inclusive('\n').filter(|line| !is_replaced(line)));
        for (key, values) in [("search", &self.search), ("options", &self.options)] {
            // As in Docker, the search domain `.` only removes the host's domains.
            if values.iter().any(|value| value != ".") {
                if !result.is_empty() && !result.ends_with('\n') {
                    result.push('\n');
                }
                result += &format!("{key} {}\n", values.join(" "));
            }
        }
        // As in Docker, a service's name must take precedence over a host in a search domain.
        if servers(&result).eq([IpAddr::from(super::SERVER_ADDRESS)]) && !result.contains("ndots:") {
            result = format!("{}\noptions ndots:0\n", result.trim_end());
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_server_gets_a_short_name_first_unless_ndots_is_set() {
        let overrides = ResolverOverrides::of_servers(&[super::super::SERVER_ADDRESS.into()]);
        assert_eq!(
            overrides.apply("search corp.test"),
            "nameserver 127.0.0.11\nsearch corp.test\noptions ndots:0\n"
        );
        assert_eq!(
            overrides.apply("options ndots:2\n"),
            "nameserver 127.0.0.11\noptions ndots:2\n"
        );
    }

    #[test]
    fn only_the_given_settings_are_replaced() {
        let text = "nameserver 192.0.2.1\nsearch corp.test\noptions edns0";
        assert_eq!(ResolverOverrides::default().apply(text), text);
        let mut overrides = ResolverOverrides::of_servers(&[[192, 0, 2, 2].into()]);
        overrides.search = vec!["a.test".into(), "b.test".into()];
        assert_eq!(
            overrides.apply(text),
            "nameserver 192.0.2.2\noptions edns0\nsearch a.test b.test\n"
        );
        (overrides.search, overrides.options) = (vec![".".into()], vec!["ndots:2".into()]);
        assert_eq!(overrides.apply(text), "nameserver 192.0.2.2\noptions ndots:2\n");
    }
}
