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

use common::application::cluster_settings::ClusterSettings;
use common::application::command_line::{
    ApplicationCommand, ClusterAccess, ListOptions, LogsOptions, RollbackOptions,
};
use common::application::process::{process_name, process_names};
use common::cli::log_period::LogPeriod;
use verwalter_model::distribution::accept::DiskSpaceReserve;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::distribution::release::Release;
use verwalter_model::failure::{CommandFailure, CommandResult, print_json, print_text, run_command};
use verwalter_model::ssh::requests::ApplicationLogQuery;
use verwalter_node::backups::worker;
use verwalter_node::host::daemon_dirs::VerwalterDaemonDirs;
use verwalter_node::ssh_access::enter;

use self::flags::AppCommand;
pub use self::flags::TOOL;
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
    run_command(&TOOL, |command| match command {
        AppCommand::Ps(command) => run(command, print_processes),
        AppCommand::Top(command) => run(command, |target, mut options| {
            options.services = process_names(&options.services);
            top::run(target, options)
        }),
        AppCommand::Releases(command) => run(command, print_releases),
        AppCommand::Logs(command) => run(command, |target, mut options| {
            options.names = process_names(&options.names);
            print_logs(target, options)
        }),
        AppCommand::Run(command) => run(command, |target, options| {
            run::run(
                target,
                &options.command,
                &options.arguments,
                options.overrides.resolve(),
            )
        }),
        AppCommand::Exec(command) => run(command, |target, options| {
            let arguments = [vec![options.program], options.arguments].concat();
            run::exec(
                target,
                &process_name(&options.service),
                &arguments,
                options.overrides.resolve(),
            )
        }),
        AppCommand::PortForward(command) => run(command, |target, options| {
            let connect = || Ok(target.connection.clone());
            port_forward::run(
                &target.application,
                &process_name(&options.service),
                &options.ports,
                connect,
            )
        }),
        AppCommand::Rollback(command) => run(command, roll_back),
        AppCommand::Cancel(command) => run(command, |target, options| {
            redeploy::run(
                &deployment(target, options.wait)?,
                RedeployAction::Cancel(options.job.as_deref().map(process_name)),
            )
        }),
        AppCommand::Restart(command) => run(command, |target, options| {
            redeploy::run(
                &deployment(target, options.wait)?,
                RedeployAction::Restart(options.service.as_deref().map(process_name)),
            )
        }),
        AppCommand::Stop(command) => run(command, |target, options| {
            stop::set_stopped(
                target,
                deployment(target, options.wait)?,
                &process_names(&options.services),
                true,
            )
        }),
        AppCommand::Start(command) => run(command, |target, options| {
            stop::set_stopped(
                target,
                deployment(target, options.wait)?,
                &process_names(&options.services),
                false,
            )
        }),
        AppCommand::Backup(command) => run(command, data::back_up),
        AppCommand::Backups(command) => run(command, data::list_backups),
        AppCommand::Restore(command) => run(command, data::restore),
        AppCommand::SetAside(command) => run(command, set_aside::run),
        AppCommand::Dump(command) => run(command, data::dump),
        AppCommand::Architecture(command) => run(command, |target, ()| {
            print_text(&format!("{}\n", describe::fetch_architecture(target)?))
        }),
        AppCommand::Describe(command) => run(command, |target, options| {
            print_json(&describe::fetch(target, options.files)?)
        }),
        AppCommand::FingerprintKey(command) => run(command, |target, ()| {
            print_json_line(&describe::fetch_fingerprints(target)?)
        }),
        AppCommand::Encrypt(command) => run(command, |target, options| {
            print_text(&encrypt::encrypt_stdin(target, options.json)?)
        }),
        AppCommand::Decrypt(command) => run(command, |target, ()| encrypt::decrypt_stdin(target)),
        AppCommand::Conflicts(command) => run(command, |target, ()| {
            print_json_line(&checkouts::find_conflicts(target)?)
        }),
        AppCommand::Preload(command) => run(command, |target, options| {
            preload::run(target, &options.digest, &options.dir)
        }),
        AppCommand::Connect(options) => {
            let login = select_login(options.access)?;
            let credentials = SshCredentials::new(&login.key, login.known_hosts.as_deref())?;
            sharing::serve(&login.destinations, credentials, !options.no_compression)
        }
        AppCommand::AuthorizedKeys => enter::print_authorized_keys(),
        AppCommand::Enter(options) => enter::serve(&options.key),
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

/// Connects to the application of `command`, and calls `work` with the command's own options.
fn run<T>(
    command: ApplicationCommand<T>,
    work: impl FnOnce(&ApplicationTarget, T) -> CommandResult,
) -> CommandResult {
    let application = command.application;
    if !is_application_name(&application) {
        return Err(
            CommandFailure::usage(format!("invalid application name {application:?}"))
                .with_next_step("use lowercase letters, digits, `_`, `.` and `-`"),
        );
    }
    let login = select_login(command.access)?;
    let target = ApplicationTarget {
        application,
        connection: inventory::connect(&login.destinations, &login.key, login.known_hosts.as_deref())?,
        known_hosts: login.known_hosts,
        key_file: login.key,
    };
    work(&target, command.options)
}

fn select_login(access: ClusterAccess) -> Result<ClusterLogin, CommandFailure> {
    // vagga passes the destinations of its settings.
    let is_from_settings = |settings: &ClusterSettings| settings.destinations == access.destinations;
    if let Some(settings) = clusters::settings().ok().filter(is_from_settings) {
        clusters::warn_if_tools_differ(&settings);
    }
    match access.key {
        key if access.destinations.is_empty() && session::is_configured() => {
            let default = session::select_login(None)?;
            Ok(ClusterLogin {
                destinations: default.destinations,
                key: key.unwrap_or(default.key),
                known_hosts: access.known_hosts.or(default.known_hosts),
            })
        }
        Some(key) if !access.destinations.is_empty() => Ok(ClusterLogin {
            destinations: access.destinations,
            key,
            known_hosts: access.known_hosts,
        }),
        _ => Err(CommandFailure::usage(
            "--to ADDRESS and --key FILE are required, except for the default cluster",
        )),
    }
}

fn print_json_line(value: &impl serde::Serialize) -> CommandResult {
    print_text(&format!("{}\n", serde_json::json!(value)))
}

fn print_processes(target: &ApplicationTarget, options: ListOptions) -> CommandResult {
    let view = target.query()?;
    match options.json {
        true => print_json(&tables::processes_json(&target.application, &view)),
        false => print_text(&tables::processes_text(&target.application, &view)),
    }
}

fn print_releases(target: &ApplicationTarget, options: ListOptions) -> CommandResult {
    let report = target.query()?.overview;
    match options.json {
        true => print_json(&tables::releases_json(&report)),
        false => print_text(&tables::releases_text(&target.application, &report)),
    }
}

fn print_logs(target: &ApplicationTarget, LogsOptions { lines, names }: LogsOptions) -> CommandResult {
    let LogPeriod { since, until } =
        LogPeriod::parse(lines.since.as_deref(), lines.until.as_deref(), lines.follow)
            .map_err(CommandFailure::usage)?;
    let has_default_tail = since.is_none() && lines.tail.is_none();
    let tail = match lines.tail.as_deref() {
        None if has_default_tail => Ok(DEFAULT_TAIL_LINES),
        None | Some("all") => Ok(ApplicationLogQuery::ALL_LINES),
        Some(text) => text.parse(),
    };
    let tail =
        tail.map_err(|_| CommandFailure::usage("--tail: expected a number of lines, such as 500, or all"))?;
    let query = ApplicationLogQuery {
        process: None,
        tail: tail.min(ApplicationLogQuery::ALL_LINES),
        follow: lines.follow,
        after: None,
        since,
        until,
    };
    let format = match (lines.no_prefix, lines.timestamps) {
        (false, _) => LogLineFormat::Full,
        (true, true) => LogLineFormat::TimeAndText,
        (true, false) => LogLineFormat::Text,
    };
    logs::print(target, &names, &query, format, has_default_tail)
}

/// Returns the options of a release that repeats an earlier one. `wait` is the value of `--wait`.
fn deployment(target: &ApplicationTarget, wait: Option<String>) -> Result<DeployOptions, CommandFailure> {
    Ok(DeployOptions {
        application: target.application.clone(),
        connection: target.connection.clone(),
        key: target.key_file.clone(),
        wait: rollout_timeout(wait.as_deref()).map_err(CommandFailure::usage)?,
        ..DeployOptions::default()
    })
}

fn roll_back(target: &ApplicationTarget, options: RollbackOptions) -> CommandResult {
    let mut deployment = DeployOptions {
        is_verbose: options.verbose,
        is_dry_run: options.dry_run,
        is_json: options.json,
        restores_secrets: options.restores_secrets,
        detached_volumes: options
            .detached_volumes
            .into_iter()
            .chain(options.attached_volumes)
            .collect(),
        ..deployment(target, options.wait)?
    };
    if options.json && !options.dry_run {
        return Err(CommandFailure::usage("--json requires --dry-run"));
    }
    let release = Release {
        downgrades_data_stores: options.downgrades_data_stores,
        ..Release::default()
    };
    deployment.release.variables.extend(release.encode());
    redeploy::run(&deployment, RedeployAction::Rollback(options.version))?;
    // The rollback has succeeded, even if no node responds now.
    if let Ok(view) = target.query() {
        set_aside::print_warning(&target.application, &view);
        for line in checkouts::warnings(&view) {
            common::report!("{line}");
        }
    }
    Ok(())
}
