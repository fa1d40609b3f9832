//! `verwalter_ctl`, the command-line counterpart of verwalter's web UI.

mod deploy;
mod events;
mod fares;
mod files;
pub mod flags;
mod logs;
mod placing;
mod rotate;
mod setup;
mod show;

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{json, Map, Value};

use self::flags::{Opt, NOT_ALL_WELL, TOOL};
use self::show::Statuses;
use super::remote;
use super::schedule::difference::{changes, plain, text, Change};
use crate::cli::output::{complain, print};
use crate::cli::Parsed;
use crate::cluster::remote::{value, Remote};
use crate::cluster::{pass, Key as ClusterKey, KEY_FILE};

/// Error message for commands that cannot run without the cluster key.
const NO_KEY: &str = "this command needs the cluster key, but none was found in /etc/orchestration.key; pass --cluster-key FILE";

/// An HTTP client for the verwalter daemon that the command line selects.
struct Node {
    remote: Remote,
    address: SocketAddr,
}

/// Runs `verwalter_ctl` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| run(&parsed).map_err(remote::explained))
}

fn run(parsed: &Parsed<Opt>) -> Result<i32, String> {
    let words: Vec<&str> = parsed.positionals.iter().map(String::as_str).collect();
    match words[..] {
        ["deploy", path] => return deploy::deploy(parsed, path),
        ["init"] => return setup::init(parsed),
        ["join", other] => return setup::join(parsed, other),
        _ => {}
    }
    let mut node = Node::of(parsed)?;
    let is_json = parsed.has(Opt::Json);
    match words[..] {
        ["status"] => status(&mut node, is_json),
        ["roles", ref role @ ..] => {
            let mut roles = show::roles(&node.schedule()?, &node.statuses()?, role.first().copied());
            if let ([role], Some([])) = (role, roles.as_array().map(Vec::as_slice)) {
                complain(&format!(
                    "the schedule has no role {role:?}; `verwalter roles` lists the roles\n"
                ));
            }
            fares::add_logs(&mut node, &mut roles);
            let lately = match role {
                [role] if !is_json => events::lately(&mut node, role),
                _ => String::new(),
            };
            say(is_json, &roles, |roles| show::roles_text(roles) + &lately)
        }
        ["events", ref word @ ..] => events::print(&mut node, word.first().copied(), is_json),
        ["nodes"] => {
            let nodes = show::nodes(&node.schedule()?, &node.machines()?);
            say(is_json, &nodes, show::nodes_text)
        }
        ["images", ref application @ ..] => say(
            is_json,
            &deploy::images(&mut node, application.first().copied())?,
            deploy::images_text,
        ),
        ["logs", ref role @ ..] => logs::print(&mut node, role.first().copied(), parsed.has(Opt::Follow)),
        ["action", ref words @ ..] => action(&mut node, words, parsed.has(Opt::DryRun)),
        ["diff", "list"] => list(&mut node),
        ["diff", ref names @ ..] => diff(&mut node, names, is_json),
        ["rollback", name] => {
            let leader = node.leader()?;
            node.remote
                .post(leader, &format!("/v1/rollback/{name}"), &Value::Null)?;
            Ok(0)
        }
        ["drain", host] => {
            let drain = placing::Drain {
                host,
                is_undone: parsed.has(Opt::Undo),
                is_dry: parsed.has(Opt::DryRun),
                at_once: parsed.has(Opt::AtOnce),
            };
            drain.run(&mut node)
        }
        ["balance", ref role @ ..] => {
            placing::balance(&mut node, role.first().copied(), parsed.has(Opt::DryRun))
        }
        ["retry", role] => placing::retry(&mut node, role),
        ["files"] => files::compare(&mut node, is_json),
        ["login"] => login(&node, parsed),
        ["rotate-key", ref lost @ ..] => rotate::run(&mut node, parsed, lost),
        [what, role] => tell(&mut node, what, role, parsed.has(Opt::All)),
        _ => Err("no command given; see `verwalter --help`".into()),
    }
}

impl Node {
    /// Creates a client for the node that `--node` names, or for the local node. Fails if the node is
    /// unknown.
    fn of(parsed: &Parsed<Opt>) -> Result<Node, String> {
        let mut remote = Remote::new(key(parsed)?, remote::PATIENCE)?;
        let local = SocketAddr::from(([127, 0, 0, 1], remote::PORT));
        let address = match parsed.last(Opt::Node) {
            None => local,
            Some(text) => match remote::address(text) {
                Some(address) => address,
                None => by_name(&mut remote, local, text)?,
            },
        };
        Ok(Node { remote, address })
    }

    fn get(&mut self, path: &str) -> Result<Value, String> {
        self.remote.get(self.address, path)
    }

    /// Returns the address of the leader's daemon. Fails if the cluster has no leader.
    fn leader(&mut self) -> Result<SocketAddr, String> {
        let status = self.get("/v1/status")?;
        match status.get("leader") {
            Some(Value::Object(leader)) => match leader.get("addr") {
                Some(Value::String(address)) => {
                    remote::address(address).ok_or(format!("invalid node address {address}"))
                }
                _ => Ok(self.address),
            },
            _ => {
                let reason = status["errors"]["leader"]
                    .as_str()
                    .or(status["warnings"]["election"].as_str());
                let reason = reason.map_or("try again in a few seconds".into(), plain);
                Err(format!("the cluster has no leader: {reason}"))
            }
        }
    }

    /// Fetches the `data` of the current schedule.
    fn schedule(&mut self) -> Result<Map<String, Value>, String> {
        data(&self.get("/v1/schedule")?)
    }

    /// Fetches the leader's list of all nodes, including the leader itself.
    fn machines(&mut self) -> Result<Vec<Value>, String> {
        let leader = self.leader()?;
        let status = self.remote.get(leader, "/v1/status")?;
        let peers = self.remote.get(leader, "/v1/peers")?;
        let itself = json!({
            "hostname": status["hostname"], "name": status["name"], "primary_addr": leader, "alive": true,
            "since": status["started"], "errors": status["num_errors"], "leads": true,
        });
        Ok([vec![itself], peers.as_array().cloned().unwrap_or_default()].concat())
    }

    /// Fetches `/v1/status` from every node. Returns each node's status or error by hostname.
    fn statuses(&mut self) -> Result<Statuses, String> {
        self.ask_all("/v1/status")
    }

    /// Fetches `path` from every node. Returns each node's response or error by hostname.
    fn ask_all(&mut self, path: &str) -> Result<Statuses, String> {
        let machines = self.machines()?;
        let known = |machine: &Value| {
            let address = remote::address(machine.get("primary_addr")?.as_str()?)?;
            Some((machine.get("hostname")?.as_str()?.to_string(), address))
        };
        let known: Vec<(String, SocketAddr)> = machines.iter().filter_map(known).collect();
        let calls = known
            .iter()
            .map(|(_, address)| self.remote.question(*address, path));
        let answers = self.remote.ask(calls.collect());
        let values = answers.into_iter().map(|answer| answer.and_then(value));
        Ok(known.into_iter().map(|(name, _)| name).zip(values).collect())
    }
}

/// Returns the path of the cluster key file, which may not exist.
fn key_file(parsed: &Parsed<Opt>) -> &str {
    parsed.last(Opt::Secret).unwrap_or(KEY_FILE)
}

fn key(parsed: &Parsed<Opt>) -> Result<Option<ClusterKey>, String> {
    ClusterKey::find(parsed.last(Opt::Secret))
}

fn by_name(remote: &mut Remote, local: SocketAddr, name: &str) -> Result<SocketAddr, String> {
    let peers = remote.get(local, "/v1/peers");
    let peers = peers.map_err(|e| {
        format!(
            "cannot look up node {name} through the local verwalter (pass the node's IP address to skip \
             the lookup): {e}"
        )
    })?;
    let is_it = |peer: &&Value| {
        [&peer["hostname"], &peer["name"]]
            .into_iter()
            .any(|known| known == name)
    };
    let peer = peers.as_array().into_iter().flatten().find(is_it);
    let address = peer.and_then(|peer| peer["primary_addr"].as_str());
    if let Some(address) = address.and_then(remote::address) {
        return Ok(address);
    }
    match remote.get(local, "/v1/status")?["hostname"] == name {
        true => Ok(local),
        false => Err(format!("unknown node {name}; `verwalter nodes` lists the nodes")),
    }
}

/// Prints `value` as JSON, or as the human-readable text that `text` produces.
fn say(is_json: bool, value: &Value, text: impl Fn(&Value) -> String) -> Result<i32, String> {
    let shown = match is_json {
        true => format!("{value:#}\n"),
        false => text(value),
    };
    print(&shown).map_err(|e| e.to_string())?;
    Ok(0)
}

fn status(node: &mut Node, is_json: bool) -> Result<i32, String> {
    let status = node.get("/v1/status")?;
    say(is_json, &status, show::status_text)?;
    let is_well = status["num_errors"] == 0 && status["leader"].is_object();
    Ok(if is_well { 0 } else { NOT_ALL_WELL })
}

fn data(schedule: &Value) -> Result<Map<String, Value>, String> {
    let data = schedule.get("data").and_then(Value::as_object);
    data.cloned().ok_or_else(|| {
        "the response is not a valid schedule; check that the address belongs to a verwalter daemon".into()
    })
}

fn action(node: &mut Node, words: &[&str], is_dry: bool) -> Result<i32, String> {
    let action = match words {
        [text] => serde_json::from_str(text)
            .map_err(|_| "expected ROLE ACTION, or the action as JSON".to_string())?,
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
        [] => return Err("expected ROLE ACTION".into()),
    };
    let leader = node.leader()?;
    if is_dry {
        return try_action(node, leader, &action);
    }
    let schedule_hash = |node: &mut Node| Some(node.remote.get(leader, "/v1/schedule").ok()?["hash"].take());
    let before = schedule_hash(node);
    let answer = node.remote.post(leader, "/v1/wait_action", &action)?;
    if !answer.is_null() {
        return say(true, &answer, |_| String::new());
    }
    // A custom scheduler may ignore an action or have nothing to do for it. The client cannot distinguish the
    // two cases.
    if before.is_some() && schedule_hash(node) == before {
        complain(
            "note: the scheduler received the action, but the schedule did not change; either nothing \
             needed to change or the scheduler ignores this action\n",
        );
    }
    Ok(0)
}

/// Sends `action` to the leader's scheduler and prints the response. With `dry_run`, prints what would change
/// instead.
fn press(node: &mut Node, action: &Value, is_dry: bool) -> Result<i32, String> {
    let leader = node.leader()?;
    if is_dry {
        return try_action(node, leader, action);
    }
    let answer = node.remote.post(leader, "/v1/wait_action", action)?;
    match answer {
        Value::Null => Ok(0),
        answer => say(true, &answer, |_| String::new()),
    }
}

fn try_action(node: &mut Node, leader: SocketAddr, action: &Value) -> Result<i32, String> {
    let preview = node.remote.post(leader, "/v1/try_action", action)?;
    let found: Vec<Change> =
        serde_json::from_value(preview["changes"].clone()).map_err(|e| format!("{leader}: {e}"))?;
    let notes = preview["notes"].as_array().into_iter().flatten();
    let notes: String = notes
        .filter_map(Value::as_str)
        .map(|note| plain(note) + "\n")
        .collect();
    let nothing = if found.is_empty() { "No changes.\n" } else { "" };
    print(&format!("{notes}{}{nothing}", text(&found))).map_err(|e| e.to_string())?;
    Ok(if found.is_empty() { 0 } else { NOT_ALL_WELL })
}

fn list(node: &mut Node) -> Result<i32, String> {
    let names = node.get("/v1/backups")?;
    let names = names.as_array().into_iter().flatten().filter_map(Value::as_str);
    let text: String = names.map(|name| format!("{name}\n")).collect();
    print(&text).map_err(|e| e.to_string())?;
    Ok(0)
}

fn diff(node: &mut Node, names: &[&str], is_json: bool) -> Result<i32, String> {
    let mut old = |name: &str| data(&node.get(&format!("/v1/backup/{name}"))?);
    let (before, after) = match names {
        [before, after] => (old(before)?, old(after)?),
        [before] => (old(before)?, node.schedule()?),
        [] => (last_other(node)?, node.schedule()?),
        _ => return Err("at most two schedules can be compared".into()),
    };
    let found = changes(&before, &after);
    say(is_json, &json!(found), |_| text(&found))?;
    Ok(if found.is_empty() { 0 } else { NOT_ALL_WELL })
}

/// Returns the data of the newest backup that differs from the current schedule, or an empty schedule if
/// there is no such backup.
fn last_other(node: &mut Node) -> Result<Map<String, Value>, String> {
    let present = node.get("/v1/schedule")?;
    let names = node.get("/v1/backups")?;
    let mut others = Vec::new();
    for name in names.as_array().into_iter().flatten().filter_map(Value::as_str) {
        let backup = node.get(&format!("/v1/backup/{name}"))?;
        if backup["hash"] != present["hash"] {
            others.push(backup);
        }
    }
    let newest = others.iter().max_by_key(|backup| backup["timestamp"].as_u64());
    newest.map_or(Ok(Map::new()), data)
}

/// Runs the `render` or `restore` command for `role`, on one node or on all nodes that have the role.
fn tell(node: &mut Node, what: &str, role: &str, on_all: bool) -> Result<i32, String> {
    let path = format!("/v1/{what}/{role}");
    if !on_all {
        node.remote.post(node.address, &path, &Value::Null)?;
        return Ok(0);
    }
    let schedule = node.schedule()?;
    let mut failed = Vec::new();
    for machine in node.machines()? {
        let name = machine["hostname"].as_str().unwrap_or_default();
        if !schedule["nodes"][name]["roles"][role].is_object() {
            continue;
        }
        let address = machine["primary_addr"].as_str().and_then(remote::address);
        let told = address.ok_or(
            "the address of this node is unknown; check its status with `verwalter nodes`".to_string(),
        );
        if let Err(e) = told.and_then(|address| node.remote.post(address, &path, &Value::Null)) {
            failed.push(format!("{name}: {e}"));
        }
    }
    match failed.is_empty() {
        true => Ok(0),
        false => Err(failed.join("; ")),
    }
}

fn login(node: &Node, parsed: &Parsed<Opt>) -> Result<i32, String> {
    let key = key(parsed)?.ok_or(NO_KEY)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let page = pass::login(&key, node.address, now.as_secs());
    print(&format!("{page}\n")).map_err(|e| e.to_string())?;
    Ok(0)
}
