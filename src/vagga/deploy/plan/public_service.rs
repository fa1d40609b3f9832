//! Chooses the service that receives the requests for a domain that names no service.
//!
//! That is the service under `public`, or else the one that publishes a port. A Traefik rule without a path counts like
//! a published port, and a rule with the application's domain decides. Without a published port, a `vagga.yaml` project
//! prefers the service named `web`, then one with an HTTP check, and then one under `ports`. A data store is never
//! chosen.

use vagga_compose::model::ports::{ComposePortMapping, PortEntry};

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::question::{AnswerChoice, AnswerStep, QuestionStage};
use super::{own_proxy, ports, record};
use crate::known_programs::proxies;
use crate::known_programs::servers::COMMON_HTTP_PORTS;

const HTTPS_PORT: u16 = 443;
const SSH_PORT: u16 = 22;
const PUBLIC_QUESTION: &str = "Which service receives the requests for the application's domain?";

/// The name and the description of each service that could be public. The description names any further decision.
struct PublicServiceChoices(Vec<(String, String)>);

impl PublicServiceChoices {
    fn new(processes: &[PlannedReleaseProcess], context: &DeploymentContext, preferred: &[String]) -> Self {
        let describe = |service: &PlannedReleaseProcess| {
            let ports = record::numbers(&ports::for_requests(service, context));
            let mut text = match (port_problem(service, &ports, context), ports.first()) {
                _ if terminates_tls(service, context) => {
                    "serves TLS, so it must replace Caddy or get an entry under `ports`".into()
                }
                (None, Some(port)) => format!("port {port}"),
                (problem, _) => format!(
                    "{}, so it needs an entry under `ports`",
                    problem.unwrap_or_default()
                ),
            };
            if local_ports_location(service).is_some() {
                text += "; so far only on the loopback address";
            }
            (service.name.clone(), format!("{}, {text}", service.location()))
        };
        let services = processes
            .iter()
            .filter(|process| process.is_service() && !process.is_known_database());
        let mut all = Vec::from_iter(services.map(describe));
        all.sort_by_key(|(name, _)| !preferred.contains(name));
        PublicServiceChoices(all)
    }

    fn hint_lines(&self, is_listed: impl Fn(&str) -> bool) -> String {
        let listed = self.0.iter().filter(|(name, _)| is_listed(name));
        listed
            .map(|(name, description)| format!("\n  public: {name}   # {description}"))
            .collect()
    }

    fn step(&self, excluded: &str) -> AnswerStep {
        let others = self.0.iter().filter(|(name, _)| name != excluded);
        let choices = others.map(|(name, description)| {
            AnswerChoice::new(name, description, [AnswerStep::SetPublic(name.clone())])
        });
        AnswerStep::Choose(choices.chain([AnswerChoice::stop()]).collect())
    }
}

/// Sets `is_web`. An ambiguous choice is a problem, because the wrong service could expose private data.
pub fn select(
    processes: &mut [PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    check_host_proxies(processes, context, problems);
    let mut names = candidates(processes, context);
    let has_default_domain = context.deployed.domains.values().any(String::is_empty);
    let choices = PublicServiceChoices::new(processes, context, &names);
    // The question about such a proxy comes first, because it may replace Caddy.
    let tls_proxy = processes
        .iter()
        .find(|service| names.contains(&service.name) && terminates_tls(service, context));
    if let (Some(proxy), true) = (tls_proxy, has_default_domain) {
        names = vec![proxy.name.clone()];
    }
    if has_default_domain && names.len() != 1 {
        problems.ask(QuestionStage::Services, PUBLIC_QUESTION, choices.step(""));
    }
    if names.len() > 1 {
        let lines = choices.hint_lines(|name| names.iter().any(|other| other == name));
        if has_default_domain {
            problems.add(
                "Several services could receive the requests for the application's domain.",
                format!(
                    "Add one of these lines to {}:{lines}\nEach other service then needs its own route, or an entry such as \"no-route:SERVICE\" under `ignore`.",
                    context.file.name
                ),
            );
        }
        names.clear();
    } else if names.is_empty() && has_default_domain {
        let problem = "The application has a domain, but no web service with a known port.";
        let hint = format!(
            "Add `public: SERVICE` and `ports: {{SERVICE: PORT}}` to {}.",
            context.file.name
        );
        problems.add(problem, hint);
    }
    for service in processes.iter_mut().filter(|process| process.is_service()) {
        service.release.is_web = names.contains(&service.name);
        let gets_requests =
            service.release.is_web && has_default_domain || context.is_named_as_public(&service.name);
        if gets_requests && context.images.contains_key(&service.info.container) {
            service.record.ports = ports::for_requests(service, context);
            check_local_ports(service, context, &choices, problems);
            if !check_tls_proxy(service, context, &choices, problems) {
                check_port(service, context, problems);
            }
        }
        service.release.is_web &= service.record.main_port().is_some();
    }
}

/// A proxy in the host's network publishes no ports, so it would run in production without getting any request.
fn check_host_proxies(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let services = Vec::from_iter(
        processes
            .iter()
            .filter(|process| process.is_service() && !process.is_known_database()),
    );
    if services.len() < 2 {
        return;
    }
    for service in services {
        let name = &service.name;
        let is_proxy = service.declared().is_some_and(|declared| {
            service.info.network.is_none()
                && proxies::is_proxy(name, declared.image.as_deref().unwrap_or_default())
        });
        let is_accepted = file.ignores(&format!("network_mode:{name}=host"));
        if !is_proxy || is_accepted || context.is_named_as_public(name) {
            continue;
        }
        let problem = format!(
            "{}: {name} is a proxy with `network_mode: host`, but the cluster's own proxy has ports 80 and 443 \
             and terminates TLS.",
            service.location()
        );
        let port = AnswerStep::EnterPort {
            service: name.clone(),
            default: None,
        };
        let answers = vec![
            AnswerChoice::new(
                "omit",
                "it only adds TLS, so send the requests directly to the service behind it",
                [AnswerStep::LeaveOut(name.clone())],
            ),
            AnswerChoice::new(
                "keep",
                "make it public; it serves plain HTTP, and reaches the services by name instead of localhost",
                [port, AnswerStep::SetPublic(name.clone())],
            ),
            AnswerChoice::stop(),
        ];
        problems.ask(QuestionStage::Services, &problem, AnswerStep::Choose(answers));
        problems.add(
            problem,
            format!(
                "If it only adds TLS, add `instances: {{{name}: 0}}` to {}. Otherwise add `public: {name}` and \
                 `ports: {{{name}: PORT}}`, and let it serve plain HTTP and reach the services by name.",
                file.name
            ),
        );
    }
}

/// Returns the names of the services that are equally suitable.
fn candidates(processes: &[PlannedReleaseProcess], context: &DeploymentContext) -> Vec<String> {
    let config = &context.file.config;
    if let Some(name) = &config.public {
        return vec![name.clone()];
    }
    let rank = |service: &PlannedReleaseProcess| {
        let labels = context.proxy_labels(service);
        let mut root_routes = labels
            .iter()
            .flat_map(|labels| &labels.routes)
            .filter(|route| route.path.is_empty());
        let is_routed = root_routes.clone().next().is_some()
            || labels.is_some_and(|labels| {
                labels.routes.is_empty() && labels.unread_rules.is_empty() && !labels.ports.is_empty()
            });
        let has_domain = root_routes.any(|route| {
            context
                .deployed
                .domains
                .get(&route.host)
                .is_some_and(String::is_empty)
        });
        let is_published = !ports::published_ports(service).is_empty();
        let is_configured = config.ports.contains_key(&service.name);
        if !service.is_service() || service.is_known_database() {
            None
        } else if is_published || is_routed {
            Some([true, has_domain, false, false])
        } else if service.is_from_compose() {
            Some([false, false, false, is_configured])
        } else {
            let has_http_check = ports::http_check(service).is_some();
            service.record.main_port().map(|_| {
                [
                    false,
                    service.name == "web",
                    has_http_check,
                    is_published || is_configured,
                ]
            })
        }
    };
    let best = processes.iter().filter_map(rank).max();
    let chosen = processes
        .iter()
        .filter(|service| best.is_some() && rank(service) == best);
    chosen.map(|service| service.name.clone()).collect()
}

/// Returns the location of the service's `ports`, if all of them are published only on the host's loopback address.
fn local_ports_location(service: &PlannedReleaseProcess) -> Option<&str> {
    let declared = service.declared()?;
    let is_local = |entry: &PortEntry| entry.mapping.as_ref().is_some_and(ComposePortMapping::is_local);
    if declared.ports.is_empty() || !declared.ports.iter().all(is_local) {
        return None;
    }
    declared.key_location("ports")
}

/// A service that only its host can reach may have no login, so the user must make it public by name.
fn check_local_ports(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    choices: &PublicServiceChoices,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    let is_public = context.is_named_as_public(name)
        || context
            .deployed
            .processes
            .get(name)
            .is_some_and(|running| running.is_web);
    if let (Some(location), false) = (local_ports_location(service), is_public) {
        let problem = format!(
            "{location}: {name} publishes its ports only on the loopback address, but the domain would open it to everybody."
        );
        problems.ask(
            QuestionStage::Services,
            format!("{problem}\n{PUBLIC_QUESTION}"),
            choices.step(""),
        );
        problems.add(problem,
format!(
                "If it has its own login, add `public: {name}` to {}. Otherwise first set `passwords` under `sites` in the \
                 application's sandbox.",
                context.file.name
            ),
        );
    }
}

/// Returns whether the deploy file, an HTTP check or a label names the port for requests.
fn has_explicit_port(service: &PlannedReleaseProcess, context: &DeploymentContext) -> bool {
    context.file.config.ports.contains_key(&service.name)
        || ports::http_check(service).is_some()
        || context
            .proxy_labels(service)
            .is_some_and(|labels| labels.ports.len() == 1)
            && !publishes_https(service)
}

fn publishes_https(service: &PlannedReleaseProcess) -> bool {
    ports::published_ports(service).contains(&HTTPS_PORT)
}

fn terminates_tls(service: &PlannedReleaseProcess, context: &DeploymentContext) -> bool {
    publishes_https(service) && !has_explicit_port(service, context)
}

/// Returns the reason why `verwalter new --own-proxy` would be refused.
fn own_proxy_obstacle(context: &DeploymentContext) -> Option<&'static str> {
    let deployed = context.deployed;
    let mut routes = deployed.domains.iter();
    if deployed.has_other_sites || deployed.copy_of.is_some() {
        Some("another application needs them")
    } else if routes.any(|(route, service)| route.contains('/') || !service.is_empty()) {
        Some("a domain with a path or a service needs Caddy")
    } else {
        None
    }
}

/// Returns whether a problem recommends `--own-proxy`, which excludes routes.
pub fn recommends_own_proxy(processes: &[PlannedReleaseProcess], context: &DeploymentContext) -> bool {
    let mut public = processes.iter().filter(|service| service.release.is_web);
    own_proxy_obstacle(context).is_none() && public.any(|service| terminates_tls(service, context))
}

fn port_hint(name: &str, context: &DeploymentContext) -> String {
    format!(
        "Add `ports: {{{name}: PORT}}` to {}, with the port on which the container serves plain HTTP.",
        context.file.name
    )
}

/// Refuses a service that expects to terminate TLS. Returns whether `service` was refused.
fn check_tls_proxy(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    choices: &PublicServiceChoices,
    problems: &mut DeploymentProblems,
) -> bool {
    if !terminates_tls(service, context) {
        return false;
    }
    let name = &service.name;
    let file = context.file;
    let problem = format!(
        "{}: {name} publishes port 443 of its container, but Caddy terminates TLS.",
        service.location()
    );
    let first_step = match own_proxy::published_ports(service).is_empty() {
        true => format!(
            "publish it as \"443:443\" in {}, then ",
            context.editable_compose_file
        ),
        false => String::new(),
    };
    let obstacle = own_proxy_obstacle(context);
    let own_proxy = match obstacle {
        Some(reason) => format!("It cannot have ports 80 and 443, because {reason}."),
        None => format!(
            "To give it ports 80 and 443, which excludes other sites, {first_step}run this and deploy again:\n  \
             verwalter new {} --own-proxy",
            file.application
        ),
    };
    let plain_port = format!(
        "If it also serves the site over plain HTTP without a redirect, Caddy can use `ports: {{{name}: PORT}}` in {}.",
        file.name
    );
    let routes = format!(
        "Without {name}, add each of its other routes with `verwalter domains add {} DOMAIN/PATH=SERVICE`.",
        file.application
    );
    let lines = choices.hint_lines(|other| other != name);
    // Without another service that could receive the requests, this one is the application itself.
    if lines.is_empty() {
        problems.add(problem, format!("{own_proxy}\n{plain_port}"));
        return true;
    }
    let omit = [
        AnswerStep::Print(format!("{routes}\n{PUBLIC_QUESTION}")),
        choices.step(name),
        AnswerStep::LeaveOut(name.clone()),
    ];
    let port = AnswerStep::EnterPort {
        service: name.clone(),
        default: None,
    };
    let answers = vec![
        match obstacle {
            Some(_) => AnswerChoice::stop(),
            None => AnswerChoice::new(
                "keep",
                "stop here, so that you can run that command",
                [AnswerStep::Stop],
            ),
        },
        AnswerChoice::new(
            "omit",
            "it only adds TLS, so Caddy sends the requests to a service behind it",
            omit,
        ),
        AnswerChoice::new(
            "http",
            "it also serves the site over plain HTTP without a redirect, so it can run behind Caddy",
            [port, AnswerStep::SetPublic(name.clone())],
        ),
    ];
    problems.ask(
        QuestionStage::Services,
        format!("{problem}\n{own_proxy}"),
        AnswerStep::Choose(answers),
    );
    // With Caddy, other services may need routes. A refusal that recommends an own proxy cannot list those.
    let with_caddy = match obstacle {
        Some(_) => format!(
            "If {name} only adds TLS, add `instances: {{{name}: 0}}` to {}, and name the service behind it:{lines}\n\
             {routes}\n{plain_port}",
            file.name
        ),
        None => "To keep Caddy instead, deploy on a terminal and answer its questions.".into(),
    };
    problems.add(problem, format!("{own_proxy}\n{with_caddy}"));
    true
}

/// Returns the reason why `ports` does not have exactly one port that is likely to serve plain HTTP.
fn port_problem(
    service: &PlannedReleaseProcess,
    ports: &[u16],
    context: &DeploymentContext,
) -> Option<String> {
    let http_ports = ports.iter().filter(|port| COMMON_HTTP_PORTS.contains(port));
    let has_several_labels = context
        .proxy_labels(service)
        .is_some_and(|labels| labels.ports.len() > 1);
    let is_running = context.deployed.processes.contains_key(&service.name);
    let checked = if is_running {
        None
    } else {
        ports::health_url_port(service, context)
    };
    match (ports, checked) {
        _ if has_explicit_port(service, context) => None,
        ([], _) => Some("publishes and exposes no port".into()),
        ([SSH_PORT], _) => Some("has only the port of SSH".into()),
        ([only], Some(checked)) if *only != checked && !COMMON_HTTP_PORTS.contains(only) => Some(format!(
            "has the ports [{checked}, {only}], and only one can receive requests"
        )),
        ([_, _, ..], _) if service.is_from_compose() && (has_several_labels || http_ports.count() != 1) => {
            Some(format!(
                "has the ports {ports:?}, and only one can receive requests"
            ))
        }
        _ => None,
    }
}

fn check_port(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    if let Some(reason) = port_problem(service, &service.record.port_numbers(), context) {
        let problem = format!(
            "{}: the public service {} {reason}.",
            service.location(),
            service.name
        );
        let step = AnswerStep::EnterPort {
            service: service.name.clone(),
            default: ports::health_url_port(service, context),
        };
        problems.ask(QuestionStage::Details, &problem, step);
        problems.add(problem, port_hint(&service.name, context));
    }
}

pub fn report(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    for service in processes.iter().filter(|process| process.is_service()) {
        let is_public = service.release.is_web || context.is_named_as_public(&service.name);
        if !is_public {
            continue;
        }
        if let Some(port) = service.record.main_port() {
            context
                .notes
                .info(format!("public service: {}, port {port}", service.name));
        }
    }
}
