//! Finds the variables that give the address of the site in development, such as `PUBLIC_URL=http://localhost:8000`.
//!
//! Such a value ends up in links, redirects and mails. The planner cannot read an encrypted value.

use std::collections::{BTreeMap, BTreeSet};

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::question::{AnswerChoice, AnswerStep, QuestionStage};
use super::routes;
use crate::secret_reference;

pub fn check(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let public = processes.iter().find(|process| process.release.is_web);
    let (Some(public), Some(domain)) = (public, routes::main_domain(context)) else {
        return;
    };
    let entries = public.declared().into_iter().flat_map(|declared| &declared.ports);
    let mappings = entries.filter_map(|entry| entry.mapping.as_ref());
    let main_ports = mappings.filter(|mapping| routes::is_main_port(public, mapping));
    let ports = Vec::from_iter(main_ports.filter_map(|mapping| Some(mapping.published?.0)));
    let mut asked = BTreeSet::new();
    for process in processes.iter().filter(|process| process.declared().is_some()) {
        for (name, value) in BTreeMap::from_iter(process.info.environ.iter().chain(&process.release.environ))
        {
            let entry = format!("local-url:{name}");
            let is_decided =
                file.config.environ.contains_key(name) || file.ignores(&entry) || value.contains(domain);
            let Some(replacement) =
                with_domain(value, &ports, domain).filter(|_| !is_decided && asked.insert(name))
            else {
                continue;
            };
            let problem = format!(
                "{}: {name} has the address of {} on localhost, which visitors cannot reach.",
                process.location(),
                public.name
            );
            let enter = AnswerStep::EnterValue {
                name: name.clone(),
                default: Some(replacement).filter(|text| secret_reference::ids(text).next().is_none()),
                is_required: false,
            };
            let choices = vec![
                AnswerChoice::new("set", format!("use https://{domain} or another address"), [enter])
                    .by_default(),
                AnswerChoice::new(
                    "ignore",
                    "only the service itself uses it",
                    [AnswerStep::Ignore(vec![entry.clone()])],
                ),
                AnswerChoice::stop(),
            ];
            problems.ask(QuestionStage::Details, &problem, AnswerStep::Choose(choices));
            let fix = format!(
                "Set it under `environ` in {}, with https://{domain} as the address.",
                file.name
            );
            problems.add_difference(vec![entry], problem, fix);
        }
    }
}

/// Returns `value` with `domain` in place of its first loopback URL that has one of `ports`.
fn with_domain(value: &str, ports: &[u16], domain: &str) -> Option<String> {
    [("http://", "https"), ("ws://", "wss")]
        .into_iter()
        .find_map(|(scheme, secure_scheme)| {
            value.match_indices(scheme).find_map(|(start, _)| {
                let rest = &value[start + scheme.len()..];
                let length = rest.find(['/', '?', ',', ' ', '"']).unwrap_or(rest.len());
                let (address, tail) = rest.split_at(length);
                let (host, port) = address.split_once(':').unwrap_or((address, "80"));
                let is_loopback = ["localhost", "127.0.0.1"].contains(&host) || host.ends_with(".localhost");
                let is_site = is_loopback && ports.contains(&port.parse().ok()?);
                is_site.then(|| format!("{}{secure_scheme}://{domain}{tail}", &value[..start]))
            })
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_url_with_the_public_port_is_replaced() {
        for (value, expected) in [
            ("http://localhost:3000", Some("https://a.org")),
            ("http://localhost/login", Some("https://a.org/login")),
            (
                "http://api,http://127.0.0.1:3000/x",
                Some("http://api,https://a.org/x"),
            ),
            ("ws://app.localhost:3000/ws", Some("wss://a.org/ws")),
            ("http://localhost:30000", None),
            ("http://localhost.test:3000", None),
            ("localhost:3000", None),
        ] {
            assert_eq!(
                with_domain(value, &[80, 3000], "a.org").as_deref(),
                expected,
                "{value}"
            );
        }
    }
}
