//! Generates the Caddy directives of one domain: its settings and routes.
//!
//! The routes use matchers instead of `handle` blocks. Caddy would run such a block before the owner's own
//! directives, such as `respond`, which would then have no effect. Only a route that strips its prefix has a block,
//! because the other routes and the owner's access rules must see the original path.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use common::lithos_config::sites::SiteConfig;
use verwalter_model::application::sites::split_route;
use verwalter_model::application::variables::ApplicationNetwork;

use super::caddy_files::certificate_path;
use super::caddy_log;
use super::caddy_proxy::{RouteProxy, body_directives};
use super::copy_login;
use super::listener::{CaddyListener, LOCAL_PROXIES};

/// Captures the last address of `X-Forwarded-For`. The visitor can choose the earlier ones.
pub(super) const LAST_ADDRESS: &str = "(?:^|[ ,])([0-9a-fA-F.:]{2,45})$";

pub(super) fn indent(text: &str) -> String {
    Vec::from_iter(text.lines().map(|line| format!("\t{line}\n"))).concat()
}

pub(super) fn block(header: &str, body: &str) -> String {
    format!("{header} {{\n{}}}\n", indent(body))
}

pub(super) fn directives(network: &ApplicationNetwork, domain: &str, listener: CaddyListener) -> String {
    let mut site = network.sites.get(domain).cloned().unwrap_or_default();
    if listener.is_behind_proxy() {
        site.certificate = None;
        site.trusted_proxies.extend(LOCAL_PROXIES.map(String::from));
    }
    let mut text = match (&site.redirect, &network.maintenance) {
        (Some(target), _) => format!("redir https://{target}{{uri}} 308\n"),
        (None, Some(message)) => maintenance_page(message),
        (None, None) => real_ip_directives(&site) + &route_directives(network, domain, &site, listener),
    };
    if let Some(path) = certificate_path(&site) {
        text += &format!("tls {0} {0}\n", path.display());
    }
    // Caddy 2.6 supports only one log for each site.
    if !site.unlogged
        && site
            .caddy
            .as_ref()
            .is_none_or(|own| caddy_log::count_logs(own) == 0)
    {
        text += &caddy_log::site_directive();
        if listener.is_behind_proxy() {
            text += &caddy_log::visitor_directives(&site.trusted_proxies);
        }
    }
    let has_copy_login = network.is_copy && site.redirect.is_none();
    if !site.passwords.is_empty() && !has_copy_login {
        text += &basic_auth(&site.passwords);
    }
    if site.compress {
        text += "encode zstd gzip\n";
    }
    if let Some(own) = &site.caddy {
        text += &format!("{}\n", own.trim_end());
    }
    if has_copy_login {
        return copy_login::protect(&text, &site.passwords);
    }
    text
}

pub(super) fn basic_auth(passwords: &BTreeMap<String, String>) -> String {
    let users = passwords.iter().map(|(user, hash)| format!("{user} {hash}\n"));
    block("basicauth", &String::from_iter(users))
}

/// Sets `X-Real-IP` to the visitor's address, which is the peer or else the last address from a trusted proxy.
fn real_ip_directives(site: &SiteConfig) -> String {
    if site.trusted_proxies.is_empty() {
        return "request_header X-Real-IP {remote_host}\n".into();
    }
    let is_forwarded = format!(
        "remote_ip {}\nvars_regexp visitor {{http.request.header.X-Forwarded-For}} \"{LAST_ADDRESS}\"\n",
        site.trusted_proxies.join(" ")
    );
    block("@forwarded_visitor", &is_forwarded)
        + &block("@direct_visitor", &block("not", &is_forwarded))
        + "request_header @forwarded_visitor X-Real-IP {re.visitor.1}\n"
        + "request_header @direct_visitor X-Real-IP {remote_host}\n"
}

fn route_directives(
    network: &ApplicationNetwork,
    domain: &str,
    site: &SiteConfig,
    listener: CaddyListener,
) -> String {
    let routes = network
        .domains
        .iter()
        .map(|(route, service)| (split_route(route), service));
    let mut routes = Vec::from_iter(routes.filter(|((host, _), _)| *host == domain));
    routes.sort_by_key(|((_, path), _)| Reverse(path.len()));
    let (mut text, mut repetitions, mut longer_paths) = (String::new(), String::new(), String::new());
    for (number, ((_, path), service)) in routes.into_iter().enumerate() {
        let paths = format!("path {path} {path}/*\n");
        // `route` and `respond` run before every `reverse_proxy`, so each route must exclude the longer ones.
        let condition = format!("{}{longer_paths}", if path.is_empty() { "" } else { &paths });
        let service = network.services.get(service);
        match service.and_then(|service| Some((service, service.port?))) {
            Some((service, port)) => {
                let is_stripped = site.strip_prefixes.iter().any(|prefix| prefix == path);
                let proxy = RouteProxy {
                    number,
                    condition: if is_stripped { "" } else { &condition },
                    address: SocketAddrV4::new(service.address, port),
                    stops_first: service.stops_first,
                    site,
                    is_behind_proxy: listener.is_behind_proxy(),
                };
                let wrap = |name: &str, proxies: String| match is_stripped && !proxies.is_empty() {
                    true => stripping_route(&format!("{name}{number}"), &condition, path, &proxies),
                    false => proxies,
                };
                text += &wrap("strip", proxy.first_attempt());
                // Caddy restores the original path for `handle_errors`.
                repetitions += &wrap("strip_again", proxy.repetition());
            }
            None => {
                let (definition, name) = matcher(&format!("route{number}"), &condition);
                text += &format!("{definition}respond {name}\"No release is deployed.\" 503\n");
            }
        }
        longer_paths += &format!("not {paths}");
    }
    text += &body_directives();
    if !repetitions.is_empty() {
        text += &block("handle_errors", &repetitions);
    }
    text
}

/// Removes `prefix` from the requests that match `condition`, and passes them to `proxies`. Traefik sets the same header.
fn stripping_route(name: &str, condition: &str, prefix: &str, proxies: &str) -> String {
    let (definition, name) = matcher(name, condition);
    let body = format!("uri strip_prefix {prefix}\nrequest_header X-Forwarded-Prefix {prefix}\n{proxies}");
    definition + &block(&format!("route {}", name.trim_end()), &body)
}

/// Returns the definition of a named matcher, and its name with a trailing space. Without conditions, both are empty.
pub(super) fn matcher(name: &str, conditions: &str) -> (String, String) {
    match conditions {
        "" => Default::default(),
        _ => (block(&format!("@{name}"), conditions), format!("@{name} ")),
    }
}

/// Returns a matcher that checks a file for each request, so that the file changes Caddy's behavior without a reload.
pub(super) fn file_exists(path: &str) -> String {
    block("file", &format!("root /\ntry_files {path}\n"))
}

fn maintenance_page(message: &str) -> String {
    let message = if message.is_empty() {
        "Please try again later."
    } else {
        message
    };
    // Character references are plain text in both the Caddyfile and HTML.
    let escaped = String::from_iter(message.chars().map(|character| match character {
        'a'..='z' | 'A'..='Z' | '0'..='9' | ' ' | '.' | ',' | ':' => character.to_string(),
        _ => format!("&#{};", u32::from(character)),
    }));
    block(
        "header",
        "Content-Type \"text/html; charset=utf-8\"\nCache-Control no-store\nRetry-After 60\n",
    ) + &format!(
        "respond \"<!doctype html><meta name=viewport content='width=device-width'><title>Down for maintenance</title>\
             <body style='font-family: system-ui; text-align: center; margin: 20vh 2em'>\
             <h1>Down for maintenance</h1><p>{escaped}</p>\" 503\n"
    )
}
