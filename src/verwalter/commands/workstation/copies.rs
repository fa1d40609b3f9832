//! Writes the parts of a sandbox that only a copy has.

use std::collections::BTreeMap;
use std::path::Path;

use common::cli::output::print_line;
use common::lithos_config::SandboxConfig;
use common::lithos_config::application::SandboxApplicationConfig;
use rustc_serialize::hex::ToHex;
use sys::random;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::sites::{checked_routes, split_route};

use crate::cluster_directory::apply::PendingClusterFile;

/// A generated password has too many bits to be guessed, and a higher cost would let visitors consume production's CPU.
const BCRYPT_COST: u32 = 5;

/// Turns the new `sandbox` of the application `name` into a copy of `parent`, whose sandbox is in `dir`. The parent's
/// host paths are left out, because the copy could change their files or reach a socket in them.
pub fn inherit_settings(
    sandbox: SandboxConfig,
    name: &str,
    dir: &Path,
    parent: &str,
) -> Result<SandboxConfig, String> {
    let original = PendingClusterFile::read(dir.join(format!("{parent}.yaml")))?.to_sandbox()?;
    let namespaces = original.namespaces().into_iter().chain([name]);
    Ok(SandboxConfig {
        secrets_namespaces: namespaces.map(String::from).collect(),
        image_dir: original.image_dir,
        image_keys: original.image_keys,
        uid_map: original.uid_map,
        gid_map: original.gid_map,
        max_memory: original.max_memory,
        max_pids: original.max_pids,
        seccomp: original.seccomp,
        application: Some(SandboxApplicationConfig {
            copy_of: Some(parent.into()),
            max_instances: original.application.unwrap_or_default().max_instances,
            ..SandboxApplicationConfig::default()
        }),
        ..sandbox
    })
}

/// Gives each of `domains` that names no service the routes of the first domain of `parent`.
pub fn with_parent_routes(
    domains: &BTreeMap<String, String>,
    parent: &ApplicationSettings,
) -> BTreeMap<String, String> {
    let routes = Vec::from_iter(
        checked_routes(&parent.domains, &parent.sites).map(|(route, service)| (split_route(route), service)),
    );
    let first_domain = routes.iter().take_while(|((host, _), _)| *host == routes[0].0.0);
    let mut all = BTreeMap::new();
    for (domain, _) in domains
        .iter()
        .filter(|(domain, service)| service.is_empty() && !domain.contains('/'))
    {
        all.extend(
            first_domain
                .clone()
                .map(|((_, path), service)| (format!("{domain}{path}"), (*service).clone())),
        );
    }
    for (domain, service) in domains {
        if !service.is_empty() || !all.contains_key(domain) {
            all.insert(domain.clone(), service.clone());
        }
    }
    all
}

/// The logins that a command has generated. Only their hashes are stored.
#[derive(Default)]
pub struct GeneratedLogins(Vec<String>);

impl GeneratedLogins {
    /// Protects each domain without a password, if `sandbox` belongs to a copy.
    pub fn add_to(sandbox: &mut PendingClusterFile, name: &str) -> Result<GeneratedLogins, String> {
        let (config, mut lines) = (sandbox.to_sandbox()?, Vec::new());
        let copy = config
            .application
            .iter()
            .filter(|application| application.copy_of.is_some());
        for domain in copy
            .flat_map(|copy| copy.domains.keys())
            .filter(|route| !route.contains('/'))
        {
            if config
                .sites
                .get(domain)
                .is_none_or(|site| site.passwords.is_empty())
            {
                let random = || random::bytes::<16>().map_err(|e| format!("cannot generate a password: {e}"));
                let password = random()?.to_hex();
                let hash = bcrypt::hash_with_salt(&password, BCRYPT_COST, random()?);
                let hash = hash.map_err(|e| format!("cannot hash a password: {e}"))?;
                sandbox.set(
                    &["sites", domain, "passwords", name],
                    hash.format_for_version(bcrypt::Version::TwoA),
                )?;
                lines.push(format!(
                    "Save the login for https://{domain}, which is shown only now: {name} {password}"
                ));
            }
        }
        Ok(GeneratedLogins(lines))
    }

    pub fn print(&self) {
        self.0.iter().for_each(|line| print_line(line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_of_a_copy_gets_the_routes_of_its_parent() {
        let routes = |pairs: &[(&str, &str)]| {
            BTreeMap::from_iter(pairs.iter().map(|(a, b)| (a.to_string(), b.to_string())))
        };
        let parent = ApplicationSettings {
            domains: routes(&[
                ("shop.test", "web"),
                ("shop.test/api", "api"),
                ("www.test", "blog"),
            ]),
            ..ApplicationSettings::default()
        };
        assert_eq!(
            with_parent_routes(&routes(&[("a.test", ""), ("b.test", "blog")]), &parent),
            routes(&[("a.test", "web"), ("a.test/api", "api"), ("b.test", "blog")])
        );
    }
}
