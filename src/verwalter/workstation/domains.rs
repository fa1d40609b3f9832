//! `verwalter domains`, which lists, adds and removes the domains of applications.

use serde_json::json;

use super::apply::apply_files;
use super::flags::{
    configuring_program, list_command, required, WorkstationArgs, WorkstationProgram, APP, CLUSTER, DRY_RUN,
    FORCE,
};
use super::{active_applications, print_list, select_cluster};
use crate::cli::CliSubcommandSpec;
use crate::verwalter::applications::model::sites::split_route;
use crate::verwalter::provision::new::{add_domains, parse_domains, warn_about_dns};

pub const TOOL: WorkstationProgram = WorkstationProgram {
    commands: &[
        list_command("List the domains of all applications (default)"),
        CliSubcommandSpec {
            name: "add",
            about: "Serve a domain over HTTPS, or change an existing one",
            flags: &[CLUSTER, DRY_RUN, FORCE],
            positionals: &[
                APP,
                required(
                    "DOMAIN[=SERVICE]",
                    "A domain or DOMAIN/PATH. Without =SERVICE, requests go to the only web service",
                ),
            ],
        },
        CliSubcommandSpec {
            name: "remove",
            about: "Stop serving a domain, and delete its path routes and settings",
            flags: &[CLUSTER, DRY_RUN, FORCE],
            positionals: &[required("DOMAIN", "A domain or DOMAIN/PATH")],
        },
    ],
    ..configuring_program(
        "verwalter domains",
        "lists, adds and removes the domains of applications",
    )
};

pub fn main() -> i32 {
    TOOL.run(|parsed| match parsed.positional(0) {
        "add" => add(&parsed),
        "remove" => remove(&parsed),
        _ => list(&parsed),
    })
}

fn list(parsed: &WorkstationArgs) -> Result<i32, String> {
    let mut rows = Vec::new();
    for (application, settings) in active_applications(&select_cluster(parsed)?)? {
        for (domain, service) in &settings.domains {
            let service = (!service.is_empty()).then_some(service);
            rows.push(json!({"domain": domain, "application": application, "service": service}));
        }
    }
    print_list(parsed, ["domain", "application", "service"], rows)
}

fn add(parsed: &WorkstationArgs) -> Result<i32, String> {
    let domains = match parse_domains(parsed.positionals_from(2)) {
        Ok(domains) => domains,
        Err(reason) => return Ok(TOOL.usage_error(&reason)),
    };
    let (cluster, application) = (select_cluster(parsed)?, parsed.positional(1));
    let mut sandbox = cluster.sandbox(application)?;
    add_domains(&cluster.directory, application, &mut sandbox, &domains)?;
    for domain in domains.keys() {
        warn_about_dns(domain, &cluster.inventory);
    }
    apply_files(parsed, &cluster, vec![sandbox])
}

fn remove(parsed: &WorkstationArgs) -> Result<i32, String> {
    let (host, path) = split_route(parsed.positional(1));
    let (cluster, domain) = (select_cluster(parsed)?, host.to_ascii_lowercase() + path);
    let mut applications = cluster.local_applications()?.into_iter();
    let Some((application, settings)) =
        applications.find(|(_, settings)| settings.domains.contains_key(&domain))
    else {
        return Err(format!(
            "no application in \"{}\" has the domain {domain:?}; if `verwalter domains` lists it, run `git pull` or `verwalter apply`",
            cluster.directory.display()
        ));
    };
    let mut sandbox = cluster.sandbox(&application)?;
    for route in settings
        .domains
        .keys()
        .filter(|route| **route == domain || split_route(route).0 == domain)
    {
        sandbox.unset(&["application", "domains", route])?;
    }
    sandbox.unset(&["sites", &domain])?;
    apply_files(parsed, &cluster, vec![sandbox])
}
