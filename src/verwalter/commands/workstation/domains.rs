//! `verwalter domains`, which lists, adds and removes the domains of applications.

use common::application::command_line::file_option;
use common::cli::{CliProgramSpec, flag, options, positional};
use serde_json::json;
use verwalter_model::application::own_certificate;
use verwalter_model::application::sites::split_route;
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};
use verwalter_node::host::files::read_optional;
use zeroize::Zeroizing;

use super::apply::apply_files;
use super::copies::GeneratedLogins;
use super::flags::{APP, ChangeOptions, ClusterOption, ListOptions, configuring_program};
use super::{active_applications, print_list};
use crate::app::encrypt::fetch_secrets_key;
use crate::app::target::ApplicationTarget;
use crate::cluster_directory::apply::OwnedCluster;
use crate::workstation::new::{add_domains, parse_domains, warn_about_dns};

options! {
    enum Command {
        /// List the domains of all applications (default)
        "list" => List(ListOptions),
        /// Serve a domain over HTTPS, or change an existing one
        "add" => Add(AddOptions),
        /// Stop serving a domain, and delete its path routes and settings
        "remove" => Remove(RemoveOptions),
    }
}

options! {
    struct AddOptions {
        /// Use your own certificate chain, in PEM format
        certificate: Option<String> = file_option(&["--certificate"]),
        /// The certificate's private key, which is stored encrypted
        private_key: Option<String> = file_option(&["--private-key"]),
        /// Stop using your own certificate
        is_automatic: bool = flag(&["--automatic-certificate"]),
        cluster: ClusterOption,
        change: ChangeOptions,
        application: String = APP,
        /// A domain or DOMAIN/PATH. Without =SERVICE, requests go to the only web service
        domain: String = positional("DOMAIN[=SERVICE]"),
    }

    struct RemoveOptions {
        cluster: ClusterOption,
        change: ChangeOptions,
        /// A domain or DOMAIN/PATH
        domain: String = positional("DOMAIN"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter domains add shop www.example.com"],
    ..configuring_program::<Command>(
        "verwalter domains",
        "lists, adds and removes the domains of applications",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |command| match command {
        Command::List(options) => list(options),
        Command::Add(options) => add(options),
        Command::Remove(options) => remove(options),
    })
}

fn list(options: ListOptions) -> CommandResult {
    let mut rows = Vec::new();
    for (application, settings) in active_applications(&options.cluster.select()?)? {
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
    print_list(
        options.json,
        ["domain", "application", "service", "certificate"],
        rows,
    )
}

fn add(options: AddOptions) -> CommandResult {
    let domains = parse_domains(&[options.domain]).map_err(CommandFailure::usage)?;
    let own_files = match (&options.certificate, &options.private_key) {
        (None, None) => None,
        (Some(chain), Some(key)) if !options.is_automatic => Some((chain, key)),
        _ => {
            return Err(CommandFailure::usage(
                "pass either both --certificate and --private-key, or --automatic-certificate",
            ));
        }
    };
    let (cluster, application) = (options.cluster.select()?, &options.application);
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
        if options.is_automatic {
            sandbox.unset(&["sites", host, "certificate"])?;
            sandbox.unset(&["sites", host, "private-key"])?;
        }
        warn_about_dns(domain, &cluster.inventory);
    }
    let logins = GeneratedLogins::add_to(&mut sandbox, application)?;
    let (path, text) = (sandbox.path.clone(), sandbox.text.clone());
    let result = apply_files(&options.change, &cluster, vec![sandbox]);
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
    let target = ApplicationTarget::as_owner(cluster, application)?;
    own_certificate::encrypt_key(&fetch_secrets_key(&target)?, domain, chain, &key)
}

fn remove(options: RemoveOptions) -> CommandResult {
    let (host, path) = split_route(&options.domain);
    let (cluster, domain) = (options.cluster.select()?, host.to_ascii_lowercase() + path);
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
    apply_files(&options.change, &cluster, vec![sandbox])
}
