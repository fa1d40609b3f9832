//! `verwalter domains`, which lists, adds and removes the domains of applications.

use common::cli::{CliOption, CliSubcommandSpec};
use serde_json::json;
use verwalter_model::application::own_certificate;
use verwalter_model::application::sites::split_route;
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};
use verwalter_node::host::files::read_optional;
use zeroize::Zeroizing;

use super::apply::apply_files;
use super::copies::GeneratedLogins;
use super::flags::{
    APP, CLUSTER, DRY_RUN, FORCE, WorkstationArgs, WorkstationOption, WorkstationProgram,
    configuring_program, list_command, required,
};
use super::{active_applications, print_list, select_cluster};
use crate::app::encrypt::fetch_secrets_key;
use crate::app::target::ApplicationTarget;
use crate::cluster_directory::apply::OwnedCluster;
use crate::workstation::new::{add_domains, parse_domains, warn_about_dns};

pub const TOOL: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter domains add shop www.example.com"],
    commands: &[
        list_command("List the domains of all applications (default)"),
        CliSubcommandSpec {
            name: "add",
            about: "Serve a domain over HTTPS, or change an existing one",
            flags: &[
                CliOption::new(
                    WorkstationOption::Certificate,
                    &["--certificate"],
                    "Use your own certificate chain, in PEM format",
                )
                .takes("FILE"),
                CliOption::new(
                    WorkstationOption::PrivateKey,
                    &["--private-key"],
                    "The certificate's private key, which is stored encrypted",
                )
                .takes("FILE"),
                CliOption::new(
                    WorkstationOption::AutomaticCertificate,
                    &["--automatic-certificate"],
                    "Stop using your own certificate",
                ),
                CLUSTER,
                DRY_RUN,
                FORCE,
            ],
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
    run_command(&TOOL, |parsed| match parsed.positional(0) {
        "add" => add(&parsed),
        "remove" => remove(&parsed),
        _ => list(&parsed),
    })
}

fn list(parsed: &WorkstationArgs) -> CommandResult {
    let mut rows = Vec::new();
    for (application, settings) in active_applications(&select_cluster(parsed)?)? {
        for (domain, service) in &settings.domains {
            let service = (!service.is_empty()).then_some(service);
            let site = settings.sites.get(split_route(domain).0);
            let certificate = if site.is_some_and(|site| site.certificate.is_some()) {
                "own"
            } else {
                "automatic"
            };
            rows.push(json!({"domain": domain, "application": application, "service": service, "certificate": certificate}));
        }
    }
    print_list(parsed, ["domain", "application", "service", "certificate"], rows)
}

fn add(parsed: &WorkstationArgs) -> CommandResult {
    let domains = parse_domains(parsed.positionals_from(2)).map_err(CommandFailure::usage)?;
    let is_automatic = parsed.has(WorkstationOption::AutomaticCertificate);
    let own_files = match (
        parsed.last(WorkstationOption::Certificate),
        parsed.last(WorkstationOption::PrivateKey),
    ) {
        (None, None) => None,
        (Some(chain), Some(key)) if !is_automatic => Some((chain, key)),
        _ => {
            return Err(CommandFailure::usage(
                "pass either both --certificate and --private-key, or --automatic-certificate",
            ));
        }
    };
    let (cluster, application) = (select_cluster(parsed)?, parsed.positional(1));
    let mut sandbox = cluster.sandbox(application)?;
    add_domains(&cluster.directory, application, &mut sandbox, &domains)?;
    for domain in domains.keys() {
        let (host, _) = split_route(domain);
        if let Some((chain_file, key_file)) = own_files {
            let chain = read_pem(chain_file)?;
            let key = encrypt_key(&cluster, application, host, &chain, key_file)?;
            sandbox.set(&["sites", host, "certificate"], chain.as_str())?;
            sandbox.set(&["sites", host, "private-key"], key)?;
            continue;
        }
        if is_automatic {
            sandbox.unset(&["sites", host, "certificate"])?;
            sandbox.unset(&["sites", host, "private-key"])?;
        }
        warn_about_dns(domain, &cluster.inventory);
    }
    let logins = GeneratedLogins::add_to(&mut sandbox, application)?;
    let (path, text) = (sandbox.path.clone(), sandbox.text.clone());
    let result = apply_files(parsed, &cluster, vec![sandbox]);
    // The file can have been written although applying it has failed.
    if read_optional(&path)? == text {
        logins.print();
    }
    result
}

fn read_pem(path: &str) -> Result<Zeroizing<String>, String> {
    std::fs::read_to_string(path)
        .map(Zeroizing::new)
        .map_err(|e| format!("cannot read {path}: {e}; pass a file in PEM format"))
}

fn encrypt_key(
    cluster: &OwnedCluster,
    application: &str,
    domain: &str,
    chain: &str,
    key_file: &str,
) -> Result<String, String> {
    let key = read_pem(key_file)?;
    let target = ApplicationTarget {
        application: application.into(),
        connection: cluster.connection()?.clone(),
        known_hosts: cluster.known_hosts(),
        key_file: cluster.inventory.owner_key_path()?,
    };
    own_certificate::encrypt_key(&fetch_secrets_key(&target)?, domain, chain, &key)
}

fn remove(parsed: &WorkstationArgs) -> CommandResult {
    let (host, path) = split_route(parsed.positional(1));
    let (cluster, domain) = (select_cluster(parsed)?, host.to_ascii_lowercase() + path);
    let mut applications = cluster.local_applications()?.into_iter();
    let Some((application, settings)) =
        applications.find(|(_, settings)| settings.domains.contains_key(&domain))
    else {
        return Err(CommandFailure::new(format!(
            "no application in \"{}\" has the domain {domain:?}",
            cluster.directory.display()
        ))
        .with_next_step("if `verwalter domains` lists it, run `git pull` or `verwalter apply`"));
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
