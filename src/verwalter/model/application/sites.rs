//! Validates the domains, path routes and site settings of an application.
//!
//! Apart from the owner's own directives, every accepted string is a single word in a Caddyfile.

use std::collections::BTreeMap;
use std::net::IpAddr;

use common::lithos_config::sites::SiteConfig;

use super::network_settings::validate_domain;
use super::own_certificate;

const BCRYPT_HASH_BYTES: usize = 60;

/// Splits a key of `domains` into the domain and its path, which is empty unless the key is a path route.
pub fn split_route(route: &str) -> (&str, &str) {
    route.split_at(route.find('/').unwrap_or(route.len()))
}

/// Returns the keys of `routes` that have no path.
pub fn whole_domains(routes: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    routes.keys().filter(|route| !route.contains('/'))
}

/// Returns the entries of `routes` whose requests reach a service, unlike those of a redirecting domain.
pub fn checked_routes<'a>(
    routes: &'a BTreeMap<String, String>,
    sites: &'a BTreeMap<String, SiteConfig>,
) -> impl Iterator<Item = (&'a String, &'a String)> {
    routes.iter().filter(|(route, _)| {
        sites
            .get(split_route(route).0)
            .is_none_or(|site| site.redirect.is_none())
    })
}

/// Returns a host name that `domain` matches, even if it is a wildcard.
pub fn example_host(domain: &str) -> String {
    domain.replacen('*', "verwalter-check", 1)
}

pub fn validate_route(route: &str) -> Result<(), String> {
    let (domain, path) = split_route(route);
    validate_domain(domain.strip_prefix("*.").unwrap_or(domain))?;
    let is_segment = |segment: &str| is_word(segment, "-._~") && !matches!(segment, "." | "..");
    if path.split('/').skip(1).all(is_segment) {
        return Ok(());
    }
    Err(format!(
        "invalid path in {route:?}; write a prefix such as {domain}/api, without a final slash or a wildcard"
    ))
}

pub fn validate(
    routes: &BTreeMap<String, String>,
    sites: &BTreeMap<String, SiteConfig>,
) -> Result<(), String> {
    for route in routes.keys() {
        validate_route(route)?;
        let (domain, _) = split_route(route);
        if !routes.contains_key(domain) {
            return Err(format!(
                "the route {route} needs its domain; add {domain} to `application.domains`"
            ));
        }
        // The owner's directives can configure a DNS challenge or on-demand certificates.
        let has_certificate = |site: &SiteConfig| site.certificate.is_some() || site.caddy.is_some();
        if domain.starts_with('*') && !sites.get(domain).is_some_and(has_certificate) {
            return Err(format!(
                "the wildcard domain {domain} needs your own certificate; add it with `verwalter domains add --certificate`"
            ));
        }
    }
    for (domain, site) in sites {
        if !whole_domains(routes).any(|known| known == domain) {
            return Err(format!(
                "sites: {domain:?} is not a domain of this application; add it to `application.domains`, or correct the name"
            ));
        }
        let is_route =
            |path: &&String| path.starts_with('/') && routes.contains_key(&format!("{domain}{path}"));
        if let Some(path) = site.strip_prefixes.iter().find(|path| !is_route(path)) {
            return Err(format!(
                "sites: {domain}: strip-prefixes: {path:?} is not the path of a route; write a path such as /api, and add \
                 {domain}/api to `application.domains`"
            ));
        }
        validate_site(domain, site).map_err(|problem| format!("sites: {domain}: {problem}"))?;
    }
    Ok(())
}

fn validate_site(domain: &str, site: &SiteConfig) -> Result<(), String> {
    if let Some(target) = &site.redirect {
        validate_domain(target).map_err(|problem| format!("redirect: {problem}"))?;
        if target == domain {
            return Err("the domain redirects to itself; name another domain under `redirect`".into());
        }
    }
    match (&site.certificate, &site.private_key) {
        (None, None) => {}
        (Some(chain), Some(key)) if key.starts_with("v2:") => drop(own_certificate::parse_chain(domain, chain)?),
        _ => return Err("`certificate` needs an encrypted `private-key`; add both with `verwalter domains add --certificate`".into()),
    }
    for (user, hash) in &site.passwords {
        if !is_word(user, "-._@+") {
            return Err(format!(
                "invalid user name {user:?}; use letters, digits and the characters -._@+"
            ));
        }
        // The value is not quoted, because it may be the password itself.
        if !(hash.starts_with("$2") && hash.len() == BCRYPT_HASH_BYTES && is_word(hash, "$./")) {
            return Err(format!(
                "the password of {user} is not a bcrypt hash; use the output of `caddy hash-password`"
            ));
        }
    }
    match site.trusted_proxies.iter().find(|network| !is_network(network)) {
        Some(network) => Err(format!(
            "invalid trusted proxy {network:?}; use an IP address or a network such as 10.0.0.0/8"
        )),
        None => Ok(()),
    }
}

fn is_word(text: &str, symbols: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
}

fn is_network(text: &str) -> bool {
    let (address, length) = text.split_once('/').unwrap_or((text, "0"));
    let max_length = match address.parse() {
        Ok(IpAddr::V4(_)) => 32,
        Ok(IpAddr::V6(_)) => 128,
        Err(_) => return false,
    };
    (0..=max_length).any(|valid: u8| valid.to_string() == length)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn invalid_routes_and_sites_are_refused() {
        let check = |route: &str, sites| {
            let routes = from_value(json!({"a.org": "", route: "api"})).unwrap();
            validate(&routes, &from_value(sites).unwrap())
                .err()
                .unwrap_or_default()
        };
        let hash = format!("$2a$14${}", "x".repeat(53));
        let valid = json!({"redirect": "b.org", "passwords": {"ada@a.org": hash}, "trusted_proxies": ["::1", "10.0.0.0/8"], "strip_prefixes": ["/api/v1.2"]});
        assert_eq!(check("a.org/api/v1.2", json!({"a.org": valid})), "");
        for route in [
            "a.org/",
            "a.org/api/",
            "a.org/*",
            "a.org/a b",
            "a.org/{x}",
            "a.org/..",
            "a.org//a",
        ] {
            assert!(check(route, json!({})).contains("invalid path"), "{route}");
        }
        assert!(check("*.a.org", json!({})).contains("own certificate"));
        assert!(check("b.org/api", json!({})).contains("add b.org"));
        assert!(check("a.org/api", json!({"a.org/api": {}})).contains("not a domain"));
        for (site, expected) in [
            (json!({"redirect": "https://b.org"}), "invalid domain"),
            (json!({"certificate": "x", "private_key": "hunter2"}), "encrypted"),
            (json!({"certificate": "x", "private_key": "v2:x"}), "PEM format"),
            (json!({"redirect": "a.org"}), "to itself"),
            (json!({"strip_prefixes": ["/docs"]}), "not the path of a route"),
            (json!({"strip_prefixes": [""]}), "not the path of a route"),
            (json!({"passwords": {"a b": hash}}), "invalid user"),
            (json!({"passwords": {"ada": "hunter2"}}), "not a bcrypt hash"),
            (
                json!({"trusted_proxies": ["10.0.0.0/33"]}),
                "invalid trusted proxy",
            ),
            (
                json!({"trusted_proxies": ["10.0.0.1 {"]}),
                "invalid trusted proxy",
            ),
        ] {
            let error = check("a.org/api", json!({"a.org": site}));
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
