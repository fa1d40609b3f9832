//! `verwalter_ctl`, the command-line counterpart of verwalter's web UI.

mod client;
mod deploy;
mod events;
mod files;
pub mod flags;
mod logs;
mod placement;
mod roles;
mod rotate;
pub mod setup;
mod show;

use cluster::api_client::DaemonApiClient;
use cluster::auth;
use common::cli::output::{print, print_stderr, stdout_error};
use serde_json::{Map, Value, json};
use sys::time::UnixTime;
use verwalter_model::api::{ActionPreview, DaemonResource, NodeStatus};
use verwalter_model::failure::{CommandFailure, CommandResult, print_json, print_text};
use verwalter_model::remote;
use verwalter_model::schedule::ScheduleEnvelope;
use verwalter_model::schedule::diff::{diff_schedules, format_changes, sanitize_for_terminal};
use verwalter_model::schedule::roles::placements;

use self::client::{NodeResponse, VerwalterClient, load_cluster_key};
use self::flags::{
    ActionOptions, CtlCommand, DiffOptions, EXIT_PROBLEMS_FOUND, EventsOptions, ImagesOptions, LoginOptions,
    RenderOptions, RolesOptions, RollbackOptions,
};

/// Error message for commands that cannot run without the cluster key.
const MISSING_KEY_MESSAGE: &str = "this command needs the cluster key, but none was found in /etc/orchestration.key; pass --cluster-key FILE";

/// Runs a command against the local daemon, or the one that `--node` names.
pub fn run(command: CtlCommand) -> CommandResult {
    match command {
        CtlCommand::Status(report) => status(&mut report.connect()?, report.json),
        CtlCommand::Roles(RolesOptions { report, role }) => {
            roles::print(&mut report.connect()?, role.as_deref(), report.json)
        }
        CtlCommand::Nodes(report) => nodes(&mut report.connect()?, report.json),
        CtlCommand::Images(ImagesOptions { report, application }) => {
            deploy::print_images(&mut report.connect()?, application.as_deref(), report.json)
        }
        CtlCommand::Deploy(options) => deploy::deploy(options.arguments, &options.given),
        CtlCommand::Init(options) => setup::init(&options),
        CtlCommand::Join(options) => setup::join(&options),
        CtlCommand::CheckPorts(options) => {
            let key = load_cluster_key(options.credentials.cluster_key.as_deref())?;
            setup::ports::check_ports(key.as_ref(), options.json)
        }
        CtlCommand::Events(EventsOptions { audit, report, word }) => {
            let print = if audit { events::print_audit } else { events::print };
            print(&mut report.connect()?, word.as_deref(), report.json)
        }
        CtlCommand::Files(report) => files::compare(&mut report.connect()?, report.json),
        CtlCommand::Logs(options) => {
            let client = &mut options.credentials.connect(&options.node)?;
            logs::print(client, options.role.as_deref(), options.follow)
        }
        CtlCommand::Action(options) => action(options),
        CtlCommand::Drain(options) => options.run(&mut options.credentials.connect(&options.node)?),
        CtlCommand::Balance(options) => {
            let client = &mut options.credentials.connect(&options.node)?;
            placement::balance(client, options.role.as_deref(), options.dry_run)
        }
        CtlCommand::Retry(options) => {
            placement::retry(&mut options.credentials.connect(&options.node)?, &options.role)
        }
        CtlCommand::Diff(options) => diff(options),
        CtlCommand::Rollback(options) => roll_back(options),
        CtlCommand::Render(options) => run_role_command("render", options),
        CtlCommand::Restore(options) => run_role_command("restore", options),
        CtlCommand::Login(options) => login(options),
        CtlCommand::RotateKey(options) => rotate::run(&options),
    }
}

/// Prints either `value` as JSON, or its human-readable `text`.
pub fn print_value(is_json: bool, value: &impl serde::Serialize, text: &str) -> CommandResult {
    if is_json {
        print_json(value)
    } else {
        print_text(text)
    }
}

/// Fails with the exit code for problems or differences that the output already describes.
pub fn check_no_problems(is_clean: bool) -> CommandResult {
    if is_clean {
        Ok(())
    } else {
        Err(CommandFailure::reported(EXIT_PROBLEMS_FOUND))
    }
}

fn status(client: &mut VerwalterClient, is_json: bool) -> CommandResult {
    // The JSON output has exactly the fields of the node's version.
    let response: Value = client.get(NodeStatus::PATH)?;
    let status: NodeStatus = remote::decode(response.clone())?;
    print_value(is_json, &response, &show::status_text(&status))?;
    if !is_json && let Some(notice) = status.monitoring_gaps.notice(&status.hostname) {
        print_stderr(&notice);
    }
    check_no_problems(status.num_errors == 0 && status.leader.is_some())
}

fn nodes(client: &mut VerwalterClient, is_json: bool) -> CommandResult {
    // A cluster has no schedule until its first application exists.
    let schedule = match client.status()?.schedule_id {
        Some(_) => client.schedule()?,
        None => Map::new(),
    };
    let nodes = show::nodes(&schedule, client.nodes()?);
    print_value(is_json, &nodes, &show::nodes_text(&nodes))
}

fn action(options: ActionOptions) -> CommandResult {
    let client = &mut options.credentials.connect(&options.node)?;
    let action = match options.words.split_first() {
        None => serde_json::from_str(&options.role)
            .map_err(|_| "expected ROLE ACTION, or the action as JSON; see `verwalter --help`")?,
        Some((action, parameters)) => {
            let mut button = json!({ "role": options.role, "action": action });
            for word in parameters {
                let (name, text) = word
                    .split_once('=')
                    .ok_or(format!("{word}: expected KEY=VALUE"))?;
                button[name] = serde_json::from_str(text).unwrap_or_else(|_| text.into());
            }
            json!({ "button": button })
        }
    };
    if options.dry_run {
        return submit_action(client, &action, true);
    }
    let leader = client.leader()?;
    let schedule_hash =
        |client: &mut VerwalterClient| Some(client.fetch_from::<ScheduleEnvelope>(leader).ok()?.hash);
    let before = schedule_hash(client);
    let response = client.post(leader, "/v1/wait_action", &action)?;
    if !response.is_null() {
        return print_json(&response);
    }
    // An unchanged schedule can mean that a custom scheduler ignored the action, or that the action required
    // no change. The client cannot distinguish the two cases.
    if before.is_some() && schedule_hash(client) == before {
        print_stderr(
            "note: the scheduler received the action, but the schedule did not change; either nothing \
             needed to change or the scheduler ignores this action\n",
        );
    }
    Ok(())
}

/// Sends `action` to the leader's scheduler and prints the response. With `dry_run`, prints what would change
/// instead.
fn submit_action(client: &mut VerwalterClient, action: &Value, dry_run: bool) -> CommandResult {
    let leader = client.leader()?;
    if !dry_run {
        return match client.post(leader, "/v1/wait_action", action)? {
            Value::Null => Ok(()),
            response => print_json(&response),
        };
    }
    let ActionPreview { changes, notes, .. } =
        remote::decode(client.post(leader, "/v1/try_action", action)?)?;
    let notes = notes.iter().filter_map(Value::as_str);
    let notes = String::from_iter(notes.map(|note| sanitize_for_terminal(note) + "\n"));
    let nothing = if changes.is_empty() { "No changes.\n" } else { "" };
    print_text(&format!("{notes}{}{nothing}", format_changes(&changes)))?;
    check_no_problems(changes.is_empty())
}

fn backup_names(client: &mut VerwalterClient) -> Result<Vec<String>, String> {
    client.get("/v1/backups")
}

fn load_backup(client: &mut VerwalterClient, name: &str) -> Result<ScheduleEnvelope, String> {
    client.get(&format!("/v1/backup/{name}"))
}

fn diff(DiffOptions { report, backups }: DiffOptions) -> CommandResult {
    let client = &mut report.connect()?;
    let (before, after) = match &backups[..] {
        [word] if word == "list" => {
            return print_text(&String::from_iter(
                backup_names(client)?.into_iter().map(|name| name + "\n"),
            ));
        }
        [before, after] => (
            load_backup(client, before)?.data,
            load_backup(client, after)?.data,
        ),
        [before] => (load_backup(client, before)?.data, client.schedule()?),
        [] => (latest_different_backup(client)?, client.schedule()?),
        _ => return Err(CommandFailure::new("at most two schedules can be compared")),
    };
    let differences = diff_schedules(&before, &after);
    print_value(report.json, &differences, &format_changes(&differences))?;
    check_no_problems(differences.is_empty())
}

/// Returns the data of the newest schedule backup that differs from the current schedule. Returns an empty
/// schedule if there is no such backup.
fn latest_different_backup(client: &mut VerwalterClient) -> Result<Map<String, Value>, String> {
    let current: ScheduleEnvelope = client.fetch()?;
    let mut others = Vec::new();
    for name in backup_names(client)? {
        others.push(load_backup(client, &name)?);
    }
    others.retain(|backup| backup.hash != current.hash);
    let newest = others.into_iter().max_by_key(|backup| backup.timestamp);
    Ok(newest.map(|backup| backup.data).unwrap_or_default())
}

fn roll_back(options: RollbackOptions) -> CommandResult {
    let client = &mut options.credentials.connect(&options.node)?;
    let name = options.backup;
    if client.is_application(&name) {
        return Err(
            CommandFailure::new(format!("{name} is an application, not a backup of the schedule"))
                .with_next_step(format!("run `vagga rollback --on {name}`")),
        );
    }
    let leader = client.leader()?;
    client.post(leader, &format!("/v1/rollback/{name}"), &Value::Null)?;
    Ok(())
}

/// Runs the `render` or `restore` command, on one node or on all nodes that have the role.
fn run_role_command(command: &str, options: RenderOptions) -> CommandResult {
    let client = &mut options.credentials.connect(&options.node)?;
    let path = format!("/v1/{command}/{}", options.role);
    if !options.all {
        client.post(client.address, &path, &Value::Null)?;
        return Ok(());
    }
    let schedule = client.schedule()?;
    let mut failed = Vec::new();
    for node in client.nodes()? {
        if !placements(&schedule, &options.role)
            .any(|(name, role)| *name == node.hostname && role.is_object())
        {
            continue;
        }
        let address = node.primary_addr;
        let address = address
            .ok_or("the address of this node is unknown; check its status with `verwalter nodes`".into());
        if let Err(e) = address.and_then(|address| client.post(address, &path, &Value::Null)) {
            failed.push(format!("{}: {e}", node.hostname));
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(failed.join("; ").into())
    }
}

fn login(options: LoginOptions) -> CommandResult {
    let key = load_cluster_key(options.cluster_key.as_deref())?;
    let remote = DaemonApiClient::new(key.clone(), remote::REQUEST_TIMEOUT)?;
    let address = VerwalterClient::new(remote, options.node.as_deref())?.address;
    let page = auth::login_url(&key.ok_or(MISSING_KEY_MESSAGE)?, address, UnixTime::now());
    print_text(&format!("{page}\n"))
}

fn print_line(line: &str) -> Result<(), String> {
    print(&format!("{line}\n")).map_err(stdout_error)
}
