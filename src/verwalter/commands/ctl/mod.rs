//! `verwalter_ctl`, the command-line counterpart of verwalter's web UI.

mod deploy;
mod events;
mod files;
pub mod flags;
mod instance_health;
mod logs;
mod placement;
mod rotate;
pub mod setup;
mod show;

use std::net::SocketAddr;

use cluster::api_client::{DaemonApiClient, parse_json_response};
use cluster::monitoring::MonitoringGaps;
use cluster::{ClusterSecretKey, KEY_FILE, auth};
use common::cli::ParsedArgs;
use common::cli::output::{print, print_stderr, stdout_error};
use serde_json::{Map, Value, json};
use sys::time::UnixTime;
use verwalter_model::application::variables::is_application;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::remote::{self, explain_error};
use verwalter_model::schedule::diff::{
    ScheduledRoleChange, diff_schedules, format_changes, sanitize_for_terminal,
};
use verwalter_node::host::daemon_dirs::VerwalterDaemonDirs;

use self::flags::{EXIT_PROBLEMS_FOUND, VerwalterCtlOption};
use self::show::NodeStatusResponses;

/// Error message for commands that cannot run without the cluster key.
const MISSING_KEY_MESSAGE: &str = "this command needs the cluster key, but none was found in /etc/orchestration.key; pass --cluster-key FILE";

/// An HTTP client for the verwalter daemon that the command line selects.
struct VerwalterClient {
    remote: DaemonApiClient,
    address: SocketAddr,
}

/// Runs a command against the local daemon, or the one that `--node` names.
pub fn run(parsed: &ParsedArgs<VerwalterCtlOption>) -> CommandResult {
    let words: Vec<&str> = parsed.positionals.iter().map(String::as_str).collect();
    match words[..] {
        ["deploy", ref path @ ..] => return deploy::deploy(parsed, path.first().copied()),
        ["init"] => return setup::init(parsed),
        ["join", other] => return setup::join(parsed, other),
        ["check-ports"] => {
            return setup::ports::check_ports(
                load_cluster_key(parsed)?.as_ref(),
                parsed.has(VerwalterCtlOption::Json),
            );
        }
        _ => {}
    }
    run_with_client(
        parsed,
        DaemonApiClient::new(load_cluster_key(parsed)?, remote::REQUEST_TIMEOUT)?,
    )
}

/// Runs a command that needs only the HTTP API.
pub fn run_with_client(parsed: &ParsedArgs<VerwalterCtlOption>, remote: DaemonApiClient) -> CommandResult {
    let words: Vec<&str> = parsed.positionals.iter().map(String::as_str).collect();
    let mut client = VerwalterClient::from_args(parsed, remote)?;
    let is_json = parsed.has(VerwalterCtlOption::Json);
    match words[..] {
        ["status"] => status(&mut client, is_json),
        ["roles", ref role @ ..] => {
            let mut roles = show::roles(&client.schedule()?, &client.statuses()?, role.first().copied());
            if let ([role], Some([])) = (role, roles.as_array().map(Vec::as_slice)) {
                print_stderr(&format!(
                    "the schedule has no role {role:?}; `verwalter roles` lists the roles\n"
                ));
            }
            instance_health::add_logs(&mut client, &mut roles);
            let recent_events = match role {
                [role] if !is_json => events::recent_for_role(&mut client, role),
                _ => String::new(),
            };
            print_value(is_json, &roles, |roles| show::roles_text(roles) + &recent_events)
        }
        ["events", ref word @ ..] if parsed.has(VerwalterCtlOption::Audit) => {
            events::print_audit(&mut client, word.first().copied(), is_json)
        }
        ["events", ref word @ ..] => events::print(&mut client, word.first().copied(), is_json),
        ["nodes"] => {
            // A cluster has no schedule until its first application exists.
            let has_schedule = !client.get("/v1/status")?["schedule_id"].is_null();
            let schedule = if has_schedule {
                client.schedule()?
            } else {
                Map::new()
            };
            let nodes = show::nodes(&schedule, &client.nodes()?);
            print_value(is_json, &nodes, show::nodes_text)
        }
        ["images", ref application @ ..] => print_value(
            is_json,
            &deploy::images(&mut client, application.first().copied())?,
            deploy::images_text,
        ),
        ["logs", ref role @ ..] => logs::print(
            &mut client,
            role.first().copied(),
            parsed.has(VerwalterCtlOption::Follow),
        ),
        ["action", ref words @ ..] => action(&mut client, words, parsed.has(VerwalterCtlOption::DryRun)),
        ["diff", "list"] => list_backups(&mut client),
        ["diff", ref names @ ..] => diff(&mut client, names, is_json),
        ["rollback", name] if client.is_application(name) => Err(CommandFailure::new(format!(
            "{name} is an application, not a backup of the schedule"
        ))
        .with_next_step(format!("run `vagga rollback --on {name}`"))),
        ["rollback", name] => {
            let leader = client.leader()?;
            client.post(leader, &format!("/v1/rollback/{name}"), &Value::Null)?;
            Ok(())
        }
        ["drain", host] => {
            let drain = placement::NodeDrainArgs {
                host,
                undo: parsed.has(VerwalterCtlOption::Undo),
                dry_run: parsed.has(VerwalterCtlOption::DryRun),
                no_wait: parsed.has(VerwalterCtlOption::NoWait),
            };
            drain.run(&mut client)
        }
        ["balance", ref role @ ..] => placement::balance(
            &mut client,
            role.first().copied(),
            parsed.has(VerwalterCtlOption::DryRun),
        ),
        ["retry", role] => placement::retry(&mut client, role),
        ["files"] => files::compare(&mut client, is_json),
        ["login"] => login(&client, parsed),
        ["rotate-key", ref lost @ ..] => rotate::run(&mut client, parsed, lost),
        [what, role] => run_role_command(&mut client, what, role, parsed.has(VerwalterCtlOption::All)),
        _ => Err(
            CommandFailure::new("missing command or wrong number of arguments")
                .with_next_step("see `verwalter --help`"),
        ),
    }
}

impl VerwalterClient {
    /// Creates a client for the node that `--node` names, or for the local node. Fails if the node is
    /// unknown.
    fn from_args(
        parsed: &ParsedArgs<VerwalterCtlOption>,
        mut remote: DaemonApiClient,
    ) -> Result<VerwalterClient, String> {
        let local = SocketAddr::from(([127, 0, 0, 1], remote::DEFAULT_PORT));
        let address = match parsed.last(VerwalterCtlOption::Node) {
            None => local,
            Some(text) => match remote::parse_address(text) {
                Some(address) => address,
                None => resolve_node_name(&mut remote, local, text)?,
            },
        };
        Ok(VerwalterClient { remote, address })
    }

    fn get(&mut self, path: &str) -> Result<Value, String> {
        self.get_from(self.address, path)
    }

    fn get_from(&mut self, address: SocketAddr, path: &str) -> Result<Value, String> {
        self.remote.get(address, path).map_err(explain_error)
    }

    fn post(&mut self, address: SocketAddr, path: &str, body: &Value) -> Result<Value, String> {
        self.remote.post(address, path, body).map_err(explain_error)
    }

    /// Returns the address of the leader's daemon. Fails if the cluster has no leader.
    fn leader(&mut self) -> Result<SocketAddr, String> {
        let status = self.get("/v1/status")?;
        match status.get("leader") {
            Some(Value::Object(leader)) => match leader.get("addr") {
                Some(Value::String(address)) => {
                    remote::parse_address(address).ok_or(format!("invalid node address {address}"))
                }
                _ => Ok(self.address),
            },
            _ => {
                let reason = status["errors"]["leader"]
                    .as_str()
                    .or(status["warnings"]["election"].as_str());
                let reason = reason.map_or("try again in a few seconds".into(), sanitize_for_terminal);
                Err(format!("the cluster has no leader: {reason}"))
            }
        }
    }

    /// Fetches the current schedule and returns its `data` field.
    fn schedule(&mut self) -> Result<Map<String, Value>, String> {
        schedule_data(&self.get("/v1/schedule")?)
    }

    /// Returns false if the schedule is unavailable, because the commands that ask also repair schedules.
    fn is_application(&mut self, role: &str) -> bool {
        self.schedule()
            .is_ok_and(|schedule| is_application(&schedule, role))
    }

    /// Fetches the leader's list of all nodes, including the leader itself.
    fn nodes(&mut self) -> Result<Vec<Value>, String> {
        let leader = self.leader()?;
        let status = self.get_from(leader, "/v1/status")?;
        let peers = self.get_from(leader, "/v1/peers")?;
        let leader_entry = json!({
            "hostname": status["hostname"], "name": status["name"], "primary_addr": leader, "alive": true,
            "since": status["started"], "errors": status["num_errors"], "leads": true,
        });
        Ok([vec![leader_entry], peers.as_array().cloned().unwrap_or_default()].concat())
    }

    /// Fetches `/v1/status` from every node. Returns each node's status or error by hostname.
    fn statuses(&mut self) -> Result<NodeStatusResponses, String> {
        self.get_from_all("/v1/status")
    }

    /// Fetches `path` from every node. Returns each node's response or error by hostname.
    fn get_from_all(&mut self, path: &str) -> Result<NodeStatusResponses, String> {
        let nodes = self.nodes()?;
        let name_and_address = |member: &Value| {
            let address = remote::parse_address(member.get("primary_addr")?.as_str()?)?;
            Some((member.get("hostname")?.as_str()?.to_string(), address))
        };
        let targets: Vec<(String, SocketAddr)> = nodes.iter().filter_map(name_and_address).collect();
        let calls = targets
            .iter()
            .map(|(_, address)| self.remote.signed_get_request(*address, path));
        let responses = self.remote.send_all(calls.collect());
        let values = responses
            .into_iter()
            .map(|response| parse_json_response(response.map_err(|e| e.to_string())?));
        Ok(targets.into_iter().map(|(name, _)| name).zip(values).collect())
    }
}

/// Returns the path of the cluster key file, which may not exist.
fn key_file(parsed: &ParsedArgs<VerwalterCtlOption>) -> &str {
    parsed.last(VerwalterCtlOption::ClusterKey).unwrap_or(KEY_FILE)
}

fn load_cluster_key(parsed: &ParsedArgs<VerwalterCtlOption>) -> Result<Option<ClusterSecretKey>, String> {
    match parsed.last(VerwalterCtlOption::ClusterKey) {
        Some(file) => ClusterSecretKey::read(file.as_ref()).map(Some),
        None => VerwalterDaemonDirs::of_this_node()?.load_key(),
    }
}

fn resolve_node_name(
    remote: &mut DaemonApiClient,
    local: SocketAddr,
    name: &str,
) -> Result<SocketAddr, String> {
    let peers = remote.get(local, "/v1/peers").map_err(explain_error);
    let peers = peers.map_err(|e| {
        format!(
            "cannot look up node {name} through the local verwalter: {e}; to skip the lookup, pass the \
             node's IP address to --node"
        )
    })?;
    let has_name = |peer: &&Value| {
        [&peer["hostname"], &peer["name"]]
            .into_iter()
            .any(|peer_name| peer_name == name)
    };
    let peer = peers.as_array().into_iter().flatten().find(has_name);
    let address = peer.and_then(|peer| peer["primary_addr"].as_str());
    if let Some(address) = address.and_then(remote::parse_address) {
        return Ok(address);
    }
    if remote.get(local, "/v1/status").map_err(explain_error)?["hostname"] == name {
        Ok(local)
    } else {
        Err(format!("unknown node {name}; `verwalter nodes` lists the nodes"))
    }
}

/// Prints `value` as JSON, or as the human-readable text that `text` produces.
fn print_value(is_json: bool, value: &Value, text: impl Fn(&Value) -> String) -> CommandResult {
    let shown = if is_json {
        format!("{value:#}\n")
    } else {
        text(value)
    };
    print(&shown).map_err(stdout_error)?;
    Ok(())
}

fn status(client: &mut VerwalterClient, is_json: bool) -> CommandResult {
    let status = client.get("/v1/status")?;
    print_value(is_json, &status, show::status_text)?;
    if !is_json {
        let gaps: MonitoringGaps =
            serde_json::from_value(status["monitoring_gaps"].clone()).unwrap_or_default();
        if let Some(notice) = gaps.notice(status["hostname"].as_str().unwrap_or("this node")) {
            print_stderr(&notice);
        }
    }
    let is_healthy = status["num_errors"] == 0 && status["leader"].is_object();
    if is_healthy {
        Ok(())
    } else {
        Err(CommandFailure::reported(EXIT_PROBLEMS_FOUND))
    }
}

fn schedule_data(schedule: &Value) -> Result<Map<String, Value>, String> {
    let data = schedule.get("data").and_then(Value::as_object);
    data.cloned().ok_or_else(|| {
        "the response is not a valid schedule; check that the address belongs to a verwalter daemon".into()
    })
}

fn action(client: &mut VerwalterClient, words: &[&str], dry_run: bool) -> CommandResult {
    let action = match words {
        [text] => serde_json::from_str(text)
            .map_err(|_| "expected ROLE ACTION, or the action as JSON; see `verwalter --help`".to_string())?,
        [role, action, more @ ..] => {
            let mut button = json!({ "role": role, "action": action });
            for word in more {
                let (name, text) = word
                    .split_once('=')
                    .ok_or(format!("{word}: expected KEY=VALUE"))?;
                button[name] = serde_json::from_str(text).unwrap_or_else(|_| text.into());
            }
            json!({ "button": button })
        }
        [] => return Err(CommandFailure::new("expected ROLE ACTION")),
    };
    let leader = client.leader()?;
    if dry_run {
        return try_action(client, leader, &action);
    }
    let schedule_hash =
        |client: &mut VerwalterClient| Some(client.get_from(leader, "/v1/schedule").ok()?["hash"].take());
    let before = schedule_hash(client);
    let response = client.post(leader, "/v1/wait_action", &action)?;
    if !response.is_null() {
        return print_value(true, &response, |_| String::new());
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
    if dry_run {
        return try_action(client, leader, action);
    }
    let response = client.post(leader, "/v1/wait_action", action)?;
    match response {
        Value::Null => Ok(()),
        response => print_value(true, &response, |_| String::new()),
    }
}

fn try_action(client: &mut VerwalterClient, leader: SocketAddr, action: &Value) -> CommandResult {
    let preview = client.post(leader, "/v1/try_action", action)?;
    let differences: Vec<ScheduledRoleChange> =
        serde_json::from_value(preview["changes"].clone()).map_err(|e| {
            format!("invalid response from the leader {leader}: {e}; check its verwalter version")
        })?;
    let notes = preview["notes"].as_array().into_iter().flatten();
    let notes: String = notes
        .filter_map(Value::as_str)
        .map(|note| sanitize_for_terminal(note) + "\n")
        .collect();
    let nothing = if differences.is_empty() {
        "No changes.\n"
    } else {
        ""
    };
    print(&format!("{notes}{}{nothing}", format_changes(&differences))).map_err(stdout_error)?;
    if differences.is_empty() {
        Ok(())
    } else {
        Err(CommandFailure::reported(EXIT_PROBLEMS_FOUND))
    }
}

fn list_backups(client: &mut VerwalterClient) -> CommandResult {
    let names = client.get("/v1/backups")?;
    let names = names.as_array().into_iter().flatten().filter_map(Value::as_str);
    let text: String = names.map(|name| format!("{name}\n")).collect();
    print(&text).map_err(stdout_error)?;
    Ok(())
}

fn diff(client: &mut VerwalterClient, names: &[&str], is_json: bool) -> CommandResult {
    let mut load_backup = |name: &str| schedule_data(&client.get(&format!("/v1/backup/{name}"))?);
    let (before, after) = match names {
        [before, after] => (load_backup(before)?, load_backup(after)?),
        [before] => (load_backup(before)?, client.schedule()?),
        [] => (latest_different_backup(client)?, client.schedule()?),
        _ => return Err(CommandFailure::new("at most two schedules can be compared")),
    };
    let differences = diff_schedules(&before, &after);
    print_value(is_json, &json!(differences), |_| format_changes(&differences))?;
    if differences.is_empty() {
        Ok(())
    } else {
        Err(CommandFailure::reported(EXIT_PROBLEMS_FOUND))
    }
}

/// Returns the data of the newest schedule backup that differs from the current schedule. Returns an empty
/// schedule if there is no such backup.
fn latest_different_backup(client: &mut VerwalterClient) -> Result<Map<String, Value>, String> {
    let current = client.get("/v1/schedule")?;
    let names = client.get("/v1/backups")?;
    let mut others = Vec::new();
    for name in names.as_array().into_iter().flatten().filter_map(Value::as_str) {
        let backup = client.get(&format!("/v1/backup/{name}"))?;
        if backup["hash"] != current["hash"] {
            others.push(backup);
        }
    }
    let newest = others.iter().max_by_key(|backup| backup["timestamp"].as_u64());
    newest.map_or(Ok(Map::new()), schedule_data)
}

/// Runs the `render` or `restore` command for `role`, on one node or on all nodes that have the role.
fn run_role_command(client: &mut VerwalterClient, command: &str, role: &str, on_all: bool) -> CommandResult {
    let path = format!("/v1/{command}/{role}");
    if !on_all {
        client.post(client.address, &path, &Value::Null)?;
        return Ok(());
    }
    let schedule = client.schedule()?;
    let mut failed = Vec::new();
    for member in client.nodes()? {
        let name = member["hostname"].as_str().unwrap_or_default();
        if !schedule["nodes"][name]["roles"][role].is_object() {
            continue;
        }
        let address = member["primary_addr"].as_str().and_then(remote::parse_address);
        let target = address.ok_or(
            "the address of this node is unknown; check its status with `verwalter nodes`".to_string(),
        );
        if let Err(e) = target.and_then(|address| client.post(address, &path, &Value::Null)) {
            failed.push(format!("{name}: {e}"));
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(failed.join("; ").into())
    }
}

fn login(client: &VerwalterClient, parsed: &ParsedArgs<VerwalterCtlOption>) -> CommandResult {
    let key = load_cluster_key(parsed)?.ok_or(MISSING_KEY_MESSAGE)?;
    let page = auth::login_url(&key, client.address, UnixTime::now());
    print(&format!("{page}\n")).map_err(stdout_error)?;
    Ok(())
}

fn print_line(line: &str) -> Result<(), String> {
    print(&format!("{line}\n")).map_err(stdout_error)
}
