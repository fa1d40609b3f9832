//! `verwalter app`, which operates a deployed application with only its deploy key.
//!
//! The state of an application comes from the distribution port of each node. Logs and commands always use
//! OpenSSH, even if the client reaches that port directly.

mod checkouts;
pub mod data;
pub mod data_release;
mod default_backup;
mod describe;
pub mod encrypt;
mod flags;
mod logs;
mod pages;
pub(crate) mod point_in_time;
pub mod port_forward;
mod preload;
pub mod rehearsal;
mod remote_phases;
mod run;
mod set_aside;
mod ssh;
mod stop;
mod tables;
pub mod target;
mod top;

use std::path::Path;

pub use self::flags::TOOL;
use self::flags::VerwalterAppOption;
use common::application::cluster_settings::ClusterSettings;
use common::cli::ParsedArgs;
use common::cli::log_period::{self, LogPeriod};
use common::container::overrides::ServiceSettingOverrides;
use verwalter_model::distribution::accept::DiskSpaceReserve;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::release::Release;
use verwalter_model::failure::{CommandFailure, CommandResult, print_text, run_command};
use verwalter_model::ssh::requests::ApplicationLogQuery;
use verwalter_node::backups::worker;
use verwalter_node::host::daemon_dirs::VerwalterDaemonDirs;
use verwalter_node::ssh_access::enter;

use self::logs::LogLineFormat;
use self::target::ApplicationTarget;
use crate::cluster_directory::clusters;
use crate::deploy::redeploy::RedeployAction;
use crate::deploy::{DeployOptions, redeploy, rollout_timeout};
use crate::inventory;
use crate::session::{self, ClusterLogin};
use crate::transport::openssh::SshCredentials;
use crate::transport::sharing;

const DEFAULT_TAIL_LINES: usize = 100;

/// Runs `verwalter app` and returns its exit code.
pub fn main() -> i32 {
    run_command(&TOOL, |parsed| match parsed.positional(0) {
        "authorized-keys" => enter::print_authorized_keys(),
        "enter" => enter::serve(parsed.positional(1)),
        _ => run_on_workstation(&parsed),
    })
}

/// Runs the daemon's backup worker.
pub fn backup_worker_main() -> i32 {
    worker::main(backup_reserve())
}

/// A node with invalid rules still takes backups, with the default reserve.
pub fn backup_reserve() -> DiskSpaceReserve {
    let rules = VerwalterDaemonDirs::of_this_node().and_then(|dirs| dirs.read_rules());
    rules.map_or(DiskSpaceReserve::Percent(10), |rules| rules.disk_reserve)
}

fn run_on_workstation(parsed: &ParsedArgs<VerwalterAppOption>) -> CommandResult {
    let application = parsed.positional(1);
    let is_sharing = parsed.positional(0) == "connect";
    if !is_sharing && !is_application_name(application) {
        return Err(
            CommandFailure::usage(format!("invalid application name {application:?}"))
                .with_next_step("use lowercase letters, digits, `_`, `.` and `-`"),
        );
    }
    let (destinations, key) = (
        parsed.values(VerwalterAppOption::To),
        parsed.last(VerwalterAppOption::Key),
    );
    // vagga passes the destinations of its settings.
    let is_from_settings = |settings: &ClusterSettings| settings.destinations == destinations;
    if let Some(settings) = clusters::settings().ok().filter(is_from_settings) {
        clusters::warn_if_tools_differ(&settings);
    }
    let login = match key {
        _ if destinations.is_empty() && session::is_configured() => session::select_login(None)?,
        Some(key) if !destinations.is_empty() => ClusterLogin {
            destinations,
            key: key.into(),
            known_hosts: None,
        },
        _ => {
            return Err(CommandFailure::usage(
                "--to ADDRESS and --key FILE are required, except for the default cluster",
            ));
        }
    };
    let (destinations, key) = (login.destinations, key.map_or(login.key.as_path(), Path::new));
    let known_hosts = parsed
        .last(VerwalterAppOption::KnownHosts)
        .map(Path::new)
        .or(login.known_hosts.as_deref());
    if is_sharing {
        let compresses = !parsed.has(VerwalterAppOption::NoCompression);
        return sharing::serve(&destinations, SshCredentials::new(key, known_hosts)?, compresses);
    }
    let target = ApplicationTarget {
        application: application.into(),
        connection: inventory::connect(&destinations, key, known_hosts)?,
        known_hosts: known_hosts.map(Into::into),
        key_file: key.into(),
    };
    let is_json = parsed.has(VerwalterAppOption::Json);
    let overrides = ServiceSettingOverrides::from_options(
        parsed.last(VerwalterAppOption::User),
        parsed.last(VerwalterAppOption::WorkDir),
        parsed.values(VerwalterAppOption::Env),
    );
    match parsed.positional(0) {
        "ps" if is_json => print_text(&format!(
            "{:#}\n",
            tables::processes_json(application, &target.query()?)
        )),
        "ps" => print_text(&tables::processes_text(application, &target.query()?)),
        "top" if let Some(since) = parsed.last(VerwalterAppOption::Since) => {
            if !parsed.positionals_from(2).is_empty() {
                return Err(CommandFailure::usage(
                    "--since lists the pages of all services; omit the service".to_string(),
                ));
            }
            let since = log_period::parse_option("--since", since).map_err(CommandFailure::usage)?;
            top::print_pages(&target, since, is_json)
        }
        "top" => top::run(
            &target,
            parsed.positionals_from(2),
            is_json,
            parsed.has(VerwalterAppOption::NoStream),
        ),
        "releases" if is_json => print_text(&format!(
            "{:#}\n",
            tables::releases_json(&target.query()?.overview)
        )),
        "releases" => print_text(&tables::releases_text(application, &target.query()?.overview)),
        "backup" | "backups" | "restore" | "dump" => data::main(parsed, target),
        "logs" => print_logs(parsed, &target),
        "run" => run::run(
            &target,
            parsed.positional(2),
            parsed.positionals_from(3),
            overrides,
        ),
        "exec" => run::exec(
            &target,
            parsed.positional(2),
            parsed.positionals_from(3),
            overrides,
        ),
        "port-forward" => port_forward::run(application, parsed.positional(2), parsed.positional(3), || {
            Ok(target.connection)
        }),
        "set-aside" => set_aside::run(
            &target,
            parsed.positional(2),
            parsed.has(VerwalterAppOption::Delete),
        ),
        "architecture" => print_text(&format!("{}\n", describe::fetch_architecture(&target)?)),
        "describe" => {
            let description = describe::fetch(&target, parsed.has(VerwalterAppOption::Files))?;
            print_text(&format!("{:#}\n", serde_json::json!(description)))
        }
        "conflicts" => print_text(&format!(
            "{}\n",
            serde_json::json!(checkouts::find_conflicts(&target)?)
        )),
        "fingerprint-key" => print_text(&format!(
            "{}\n",
            serde_json::json!(describe::fetch_fingerprints(&target)?)
        )),
        "preload" => preload::run(&target, parsed.positional(2), parsed.positional(3).as_ref()),
        "encrypt" => print_text(&encrypt::encrypt_stdin(&target, is_json)?),
        "decrypt" => encrypt::decrypt_stdin(&target),
        _ => repeat_release(parsed, &target),
    }
}

fn print_logs(parsed: &ParsedArgs<VerwalterAppOption>, target: &ApplicationTarget) -> CommandResult {
    let LogPeriod { since, until } = LogPeriod::parse(
        parsed.last(VerwalterAppOption::Since),
        parsed.last(VerwalterAppOption::Until),
        parsed.has(VerwalterAppOption::Follow),
    )
    .map_err(CommandFailure::usage)?;
    let has_default_tail = since.is_none() && !parsed.has(VerwalterAppOption::Tail);
    let tail = match parsed.last(VerwalterAppOption::Tail) {
        None if has_default_tail => Ok(DEFAULT_TAIL_LINES),
        None | Some("all") => Ok(ApplicationLogQuery::ALL_LINES),
        Some(text) => text.parse(),
    };
    let Ok(tail) = tail else {
        return Err(CommandFailure::usage(
            "--tail: expected a number of lines, such as 500, or all",
        ));
    };
    let query = ApplicationLogQuery {
        process: None,
        tail: tail.min(ApplicationLogQuery::ALL_LINES),
        follow: parsed.has(VerwalterAppOption::Follow),
        after: None,
        since,
        until,
    };
    let format = match (
        parsed.has(VerwalterAppOption::NoLogPrefix),
        parsed.has(VerwalterAppOption::Timestamps),
    ) {
        (false, _) => LogLineFormat::Full,
        (true, true) => LogLineFormat::TimeAndText,
        (true, false) => LogLineFormat::Text,
    };
    logs::print(
        target,
        parsed.positionals_from(2),
        &query,
        format,
        has_default_tail,
    )
}

/// Runs `rollback`, `cancel`, `restart`, `stop` or `start`.
fn repeat_release(parsed: &ParsedArgs<VerwalterAppOption>, target: &ApplicationTarget) -> CommandResult {
    let wait = rollout_timeout(parsed.last(VerwalterAppOption::Wait)).map_err(CommandFailure::usage)?;
    let mut options = DeployOptions {
        is_verbose: parsed.has(VerwalterAppOption::Verbose),
        is_dry_run: parsed.has(VerwalterAppOption::DryRun),
        is_json: parsed.has(VerwalterAppOption::Json),
        restores_secrets: parsed.has(VerwalterAppOption::RestoreSecrets),
        application: target.application.clone(),
        addresses: target.connection.addresses(),
        connection: target.connection.clone(),
        key: target.key_file.clone(),
        wait,
        detached_volumes: [VerwalterAppOption::DetachVolume, VerwalterAppOption::AttachVolume]
            .into_iter()
            .flat_map(|option| parsed.values(option))
            .collect(),
        ..DeployOptions::default()
    };
    if options.is_json && !options.is_dry_run {
        return Err(CommandFailure::usage("--json requires --dry-run"));
    }
    let release = Release {
        downgrades_data_stores: parsed.has(VerwalterAppOption::DowngradeDataStores),
        ..Release::default()
    };
    options.variables.extend(release.encode());
    let version_or_service = parsed.positionals.get(2).cloned();
    match parsed.positional(0) {
        "rollback" => {
            redeploy::run(&options, RedeployAction::Rollback(version_or_service))?;
            // The rollback has succeeded, even if no node responds now.
            if let Ok(view) = target.query() {
                set_aside::print_warning(&target.application, &view);
                for line in checkouts::warnings(&view) {
                    common::report!("{line}");
                }
            }
            Ok(())
        }
        "cancel" => redeploy::run(&options, RedeployAction::Cancel(version_or_service)),
        "restart" => redeploy::run(&options, RedeployAction::Restart(version_or_service)),
        command => stop::set_stopped(target, options, parsed.positionals_from(2), command == "stop"),
    }
}
