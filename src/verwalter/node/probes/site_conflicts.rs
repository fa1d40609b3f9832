//! Finds the sites in `/etc/caddy/sites.d` that have the domain of an application.
//!
//! Caddy accepts such a site, but the generated one receives all requests. A password in it would have no effect.

use std::collections::BTreeSet;

use verwalter_model::instances::ClusterProblemKind;

use super::{CheckFailure, read_caddy_files};
use crate::proxy::caddy::SITES_DIR as CADDY_SITES_DIR;

pub fn find(domains: &BTreeSet<&str>) -> Vec<CheckFailure> {
    let mut failures = Vec::new();
    for (path, text) in read_caddy_files(CADDY_SITES_DIR) {
        let text = text.to_lowercase();
        for (line, domain) in site_hosts(&text)
            .into_iter()
            .filter(|(_, host)| domains.contains(host))
        {
            failures.push(CheckFailure {
                kind: ClusterProblemKind::Domain,
                subject: domain.into(),
                text: format!(
                    "ignores the site {domain} in {}:{line}, because an application has this domain; move \
                     its settings to `sites` in the application's sandbox",
                    path.display()
                ),
            });
        }
    }
    failures
}

/// Returns the line number and host of each site address for the default HTTPS port. An address with a path is
/// omitted, because it takes precedence over the generated site.
fn site_hosts(caddyfile: &str) -> Vec<(usize, &str)> {
    let (mut hosts, mut depth) = (Vec::new(), 0_usize);
    for (number, line) in (1..).zip(caddyfile.lines()) {
        for word in line.split_whitespace().take_while(|word| !word.starts_with('#')) {
            match word {
                "{" => depth += 1,
                "}" => depth = depth.saturating_sub(1),
                _ if depth == 0 => {
                    let host = word.trim_end_matches(',').trim_start_matches("https://");
                    hosts.push((number, host.trim_end_matches(":443")));
                }
                _ => {}
            }
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_site_addresses_count() {
        let text = "# a.org\r\nb.org, https://c.org:443 {\r\n\tredir https://d.org\n\thandle {\n\t}\n}\ne.org/* {\n}\n";
        assert_eq!(site_hosts(text), [(2, "b.org"), (2, "c.org"), (7, "e.org/*")]);
    }
}
