//! Reads the ports and routes that a service declares in Traefik's labels.

use std::collections::BTreeMap;

use vagga_compose::ComposeProject;
use vagga_compose::model::ComposeService;
use vagga_compose::model::differences::RefusedSetting;

/// The cluster's proxy redirects to HTTPS itself, and compression affects neither access nor paths.
const HARMLESS_MIDDLEWARES: [&str; 2] = ["redirectscheme", "compress"];
/// Labels with these words make a reverse proxy restrict access to the service.
const ACCESS_RULE_WORDS: [&str; 5] = [
    ".middlewares",
    "basicauth",
    "basic_auth",
    "forward_auth",
    "frontend.auth",
];
/// Limits the recursion and the number of alternatives of a rule.
const MAX_RULE_TERMS: usize = 24;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyLabels {
    /// The ports that receive HTTP requests.
    pub ports: Vec<u16>,
    pub routes: Vec<ProxyRoute>,
    /// The label and the location of each rule that `routes` cannot express.
    pub unread_rules: Vec<(String, String)>,
    /// The middlewares and other rules that the cluster's proxy does not apply.
    pub access_rules: Vec<RefusedSetting>,
    /// The name of the middleware for each path prefix that Traefik removes.
    pub stripped_prefixes: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyRoute {
    /// An empty host matches every request.
    pub host: String,
    /// The path prefix without a trailing slash.
    pub path: String,
    pub port: Option<u16>,
}

/// Returns the lowercase name, the value and the location of each label.
fn labels_of(service: &ComposeService) -> Vec<(String, &str, &str)> {
    let labels = service.labels.iter();
    labels
        .map(|label| (label.name.to_lowercase(), &*label.value, &*label.location))
        .collect()
}

/// Returns the names of the harmless middlewares. Any service can define a middleware for the others.
fn harmless_middlewares(project: &ComposeProject) -> Vec<String> {
    let labels = project.services.values().flat_map(|service| labels_of(service));
    labels
        .filter_map(|(key, ..)| defined_harmless_middleware(&key).map(String::from))
        .collect()
}

/// Returns the list of prefixes of each middleware that strips them, by its name.
fn stripping_middlewares(project: &ComposeProject) -> BTreeMap<String, &str> {
    let labels = project.services.values().flat_map(|service| labels_of(service));
    let definitions = labels.filter_map(|(key, value, _)| {
        let name = key
            .strip_prefix("traefik.http.middlewares.")?
            .strip_suffix(".stripprefix.prefixes")?;
        Some((name.to_owned(), value))
    });
    definitions.collect()
}

fn defined_harmless_middleware(key: &str) -> Option<&str> {
    let mut parts = key.strip_prefix("traefik.http.middlewares.")?.split('.');
    let name = parts.next()?;
    HARMLESS_MIDDLEWARES.contains(&parts.next()?).then_some(name)
}

/// Returns the middlewares that a label uses or defines, or the label's own name for the rule of another proxy.
fn access_rule_names(key: &str, value: &str) -> Vec<String> {
    if key.ends_with(".middlewares") {
        let names = value
            .split(',')
            .map(|name| name.trim().trim_end_matches("@docker").to_lowercase());
        return names.filter(|name| !name.is_empty()).collect();
    }
    let is_rule = ACCESS_RULE_WORDS
        .iter()
        .any(|word| key.contains(word) || value.contains(word));
    let definition = key.split_once(".middlewares.");
    let name = definition
        .and_then(|(_, rest)| rest.split('.').next())
        .unwrap_or(key);
    Vec::from_iter(is_rule.then(|| name.into()))
}

impl ProxyLabels {
    pub fn read(project: &ComposeProject, service: &ComposeService) -> ProxyLabels {
        let harmless = harmless_middlewares(project);
        let stripping = stripping_middlewares(project);
        let labels = labels_of(service);
        let get = |key: &str| {
            labels
                .iter()
                .find(|(name, ..)| name == key)
                .map(|(_, value, _)| value.to_lowercase())
        };
        let parse_port = |text: &str| text.trim().parse().ok().filter(|port| *port != 0);
        let is_enabled = get("traefik.enable").as_deref() != Some("false");
        let mut proxy = ProxyLabels::default();
        for (key, value, location) in &labels {
            for name in access_rule_names(key, value) {
                match stripping.get(&name) {
                    Some(prefixes) if key.ends_with(".middlewares") => {
                        let paths = prefixes.split(',').map(|prefix| prefix.trim().trim_end_matches('/'));
                        proxy.stripped_prefixes.extend(paths.map(|path| (path.into(), name.clone())));
                    }
                    None if !harmless.contains(&name) => proxy.access_rules.push(RefusedSetting {
                        key: "labels".into(),
                        value: Some(name),
                        location: location.to_string(),
                        consequence: "no proxy applies these rules, so everybody gets past their logins and IP restrictions",
                        fix: "To keep a login, first set `passwords` under `sites` in the application's sandbox.",
                        is_harmful: true,
                    }),
                    _ => {}
                }
            }
            if !is_enabled || !key.starts_with("traefik.") {
                continue;
            }
            if key == "traefik.port"
                || key.starts_with("traefik.http.") && key.ends_with(".loadbalancer.server.port")
            {
                let port = parse_port(value).filter(|port| !proxy.ports.contains(port));
                proxy.ports.extend(port);
            } else if let Some(router) = key.strip_suffix(".rule") {
                let backend = get(&format!("{router}.service")).unwrap_or_default();
                let port = get(&format!(
                    "traefik.http.services.{}.loadbalancer.server.port",
                    backend.trim_end_matches("@docker")
                ));
                match parse_rule(value).filter(|_| key.starts_with("traefik.http.")) {
                    // Traefik itself answers these requests.
                    _ if backend.ends_with("@internal") => {}
                    Some(routes) => proxy.routes.extend(routes.into_iter().map(|route| ProxyRoute {
                        port: port.as_deref().and_then(parse_port),
                        ..route
                    })),
                    None => proxy.unread_rules.push((key.clone(), location.to_string())),
                }
            }
        }
        proxy
    }
}

/// Returns the alternatives of a rule that consists of `Host`, `PathPrefix`, `&&`, `||` and parentheses.
fn parse_rule(rule: &str) -> Option<Vec<ProxyRoute>> {
    if rule.matches(['(', ',']).count() > MAX_RULE_TERMS {
        return None;
    }
    let compact = rule.replace(char::is_whitespace, "");
    let mut rest = compact.as_str();
    parse_alternatives(&mut rest).filter(|_| rest.is_empty())
}

fn consume(rest: &mut &str, token: &str) -> bool {
    rest.strip_prefix(token).map(|tail| *rest = tail).is_some()
}

fn parse_alternatives(rest: &mut &str) -> Option<Vec<ProxyRoute>> {
    let mut routes = parse_matcher(rest)?;
    while consume(rest, "&&") {
        let others = parse_matcher(rest)?;
        let either = |a: &str, b: &str| (a.is_empty() || b.is_empty()).then(|| format!("{a}{b}"));
        let pairs = routes
            .iter()
            .flat_map(|route| others.iter().map(move |other| (route, other)));
        let combined = pairs.map(|(a, b)| {
            Some(ProxyRoute {
                host: either(&a.host, &b.host)?,
                path: either(&a.path, &b.path)?,
                port: None,
            })
        });
        routes = combined.collect::<Option<_>>()?;
    }
    if consume(rest, "||") {
        routes.extend(parse_alternatives(rest)?);
    }
    Some(routes)
}

fn parse_matcher(rest: &mut &str) -> Option<Vec<ProxyRoute>> {
    if consume(rest, "(") {
        return parse_alternatives(rest).filter(|_| consume(rest, ")"));
    }
    let (call, tail) = rest.split_once(')')?;
    *rest = tail;
    let (matcher, arguments) = call.split_once('(')?;
    let route = |argument: &str| {
        let text = argument.trim_matches(['`', '"']);
        let (host, path) = match matcher {
            "Host" => (text, ""),
            // Braces enclose a pattern, and a marker stands for an unknown value.
            "PathPrefix" if text.starts_with('/') && !text.contains('{') && !text.contains("__vagga") => {
                ("", text.trim_end_matches('/'))
            }
            _ => return None,
        };
        Some(ProxyRoute {
            host: host.into(),
            path: path.into(),
            port: None,
        })
    };
    arguments.split(',').map(route).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_and_path_prefixes_become_routes() {
        let show = |rule: &str| {
            Some(
                Vec::from_iter(
                    parse_rule(rule)?
                        .into_iter()
                        .map(|route| route.host + &route.path),
                )
                .join(" "),
            )
        };
        assert_eq!(show("Host(`a`, `b`) || PathPrefix(`/c/`)").unwrap(), "a b /c");
        assert_eq!(
            show("Host(`a`) && (PathPrefix(`/x`) || PathPrefix(`/y`))").unwrap(),
            "a/x a/y"
        );
        for rule in [
            "",
            "(Host(`a`)",
            "Host(`a`) && Host(`b`)",
            "Host(`a`) && !PathPrefix(`/x`)",
            "Host(`a`) && ClientIP(`::1`)",
            &"(".repeat(100_000),
        ] {
            assert_eq!(show(rule), None, "{rule:.40}");
        }
    }
}
