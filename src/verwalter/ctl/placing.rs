//! The `drain`, `balance` and `retry` commands, which send actions that the scheduler toolbox handles.

use std::thread::sleep;
use std::time::Duration;

use serde_json::{json, Map, Value};

use super::flags::NOT_ALL_WELL;
use super::{press, Node};
use crate::cli::output::print;
use crate::verwalter::apply::RenderState;
use crate::verwalter::schedule::difference::plain;
use crate::verwalter::schedule::rollout::RolloutState;

/// Interval between two checks of a drain's progress.
const PAUSE: Duration = Duration::from_secs(1);
/// Number of consecutive failed polls that are tolerated. A leader election takes less time than this.
const PATIENCE: u32 = 30;
/// A node with errors may never apply its whole schedule. The drain stops waiting for it after this many polls.
const MAX_POLLS_WITH_ERRORS: u32 = 30;

/// The arguments of the `drain` command.
pub struct Drain<'a> {
    pub host: &'a str,
    /// Whether to make the node available for scheduling again (`--undo`).
    pub is_undone: bool,
    /// Whether to only print what would change (`--dry-run`).
    pub is_dry: bool,
    /// Whether to return without waiting until the node is empty (`--no-wait`).
    pub at_once: bool,
}

impl Drain<'_> {
    /// Sends the drain action and waits until all movable instances have left the node. Returns the exit
    /// code.
    pub fn run(&self, node: &mut Node) -> Result<i32, String> {
        let host = self.host;
        if !node.machines()?.iter().any(|machine| machine["hostname"] == host) {
            return Err(format!("unknown node {host}; `verwalter nodes` lists the nodes"));
        }
        let mut button = json!({ "action": "drain", "host": host });
        if self.is_undone {
            button["undo"] = true.into();
        }
        let code = press(node, &json!({ "button": button }), self.is_dry)?;
        if self.is_dry {
            return Ok(code);
        }
        let is_drained = Left::of(node, host)?.is_some();
        match (self.is_undone, is_drained) {
            (true, true) | (false, false) => Err(
                "the scheduler does not support this command; it must use plan:spread of \
                 toolbox/cluster in scheduler/v1/main.lua"
                    .into(),
            ),
            (true, false) => {
                say(&format!(
                    "{host} is available for scheduling again; to move instances to it, run `verwalter balance`"
                ))?;
                Ok(0)
            }
            (false, true) if self.at_once => Ok(0),
            (false, true) => self.follow(node),
        }
    }

    /// Prints the drain's progress until the node is empty or the remaining instances cannot be moved.
    fn follow(&self, node: &mut Node) -> Result<i32, String> {
        let (mut said, mut failures) = (String::new(), 0);
        let mut polls_with_errors = 0;
        loop {
            match Left::of(node, self.host) {
                Ok(None) => {
                    return Err(format!(
                        "the drain of {} was cancelled; the node is no longer marked as drained, so run \
                     `verwalter drain` again if you still need it",
                        self.host
                    ))
                }
                Ok(Some(left)) => {
                    let text = left.text(self.host);
                    if text != said {
                        say(&text)?;
                        said = text;
                    }
                    if let Some(code) = left.end() {
                        return Ok(code);
                    }
                    failures = 0;
                    polls_with_errors = if left.has_errors && left.going.is_empty() {
                        polls_with_errors + 1
                    } else {
                        0
                    };
                    if polls_with_errors == MAX_POLLS_WITH_ERRORS {
                        say(&format!(
                            "cannot verify that {0} is empty, because a role fails there; see verwalter status --node {0}",
                            self.host
                        ))?;
                        return Ok(NOT_ALL_WELL);
                    }
                }
                Err(e) if failures == PATIENCE => return Err(e),
                Err(_) => failures += 1,
            }
            sleep(PAUSE);
        }
    }
}

/// The daemons and roles that remain on a node during a drain.
#[derive(Debug, PartialEq)]
struct Left {
    /// The daemons that still have to move, as `ROLE/DAEMON`, each with the reason why it is waiting.
    going: Map<String, Value>,
    /// Whether daemons remain and none of them can be placed on another node.
    is_stuck: bool,
    /// The roles that the scheduler assigns to the node despite the drain.
    roles: Vec<String>,
    /// Whether the node has applied the schedule, so that the removed instances have exited.
    is_settled: bool,
    has_errors: bool,
}

impl Left {
    /// Fetches the progress of draining `host`. Returns `None` if the node is not marked as drained.
    fn of(node: &mut Node, host: &str) -> Result<Option<Left>, String> {
        let leader = node.leader()?;
        let schedule = node.remote.get(leader, "/v1/schedule")?;
        let machines = node.machines()?;
        let machine = machines.iter().find(|machine| machine["hostname"] == host);
        let machine = machine.cloned().unwrap_or_default();
        let mut has_errors = machine["errors"].as_u64() > Some(0);
        let is_settled = match machine["leads"] == true {
            true => {
                let status = node.remote.get(leader, "/v1/status")?;
                let roles = status["own_roles"].as_array().cloned().unwrap_or_default();
                has_errors = roles.iter().any(|role| !role["error"].is_null());
                roles.iter().all(|role| {
                    RenderState::of_status(role) == Some(RenderState::Applied) && role["is_leaving"] != true
                })
            }
            false => machine["applied"] == true && machine["schedule"]["hash"] == schedule["hash"],
        };
        // There are no instances to wait for on a node that is down.
        let left = Left::read(&schedule["data"], host, is_settled || machine["alive"] == false);
        Ok(left.map(|left| Left { has_errors, ..left }))
    }

    fn read(schedule: &Value, host: &str, is_settled: bool) -> Option<Left> {
        let drained = schedule["drained"].get(host)?;
        let going = drained["left"].as_object().cloned().unwrap_or_default();
        let problems = &schedule["problems"];
        let roles = schedule["nodes"][host]["roles"].as_object();
        let mine = |role: &&String| {
            going
                .keys()
                .all(|name| name.split('/').next() != Some(role.as_str()))
        };
        Some(Left {
            is_stuck: !going.is_empty() && going.keys().all(|name| !problems[name].is_null()),
            roles: roles
                .into_iter()
                .flat_map(Map::keys)
                .filter(mine)
                .cloned()
                .collect(),
            going,
            is_settled,
            has_errors: false,
        })
    }

    /// Returns the exit code once the drain has finished or is stuck.
    fn end(&self) -> Option<i32> {
        match self.going.is_empty() {
            true => self.is_settled.then_some(0),
            false => self.is_stuck.then_some(NOT_ALL_WELL),
        }
    }

    fn text(&self, host: &str) -> String {
        if !self.going.is_empty() {
            let all = self.going.iter();
            let lines = all.map(|(name, why)| {
                format!(
                    "{host} still runs {}: {}",
                    plain(name),
                    plain(why.as_str().unwrap_or_default())
                )
            });
            return lines.collect::<Vec<_>>().join("\n");
        }
        match (self.is_settled, self.roles.is_empty()) {
            (false, _) => format!("{host}: waiting for its instances to exit"),
            (true, true) => format!("{host} is empty"),
            (true, false) => format!(
                "{host} is drained, except for roles that the scheduler assigns to it explicitly: {}",
                plain(&self.roles.join(", "))
            ),
        }
    }
}

/// Asks the scheduler to spread the instances of `role`, or of all roles, evenly across the nodes.
pub fn balance(node: &mut Node, role: Option<&str>, is_dry: bool) -> Result<i32, String> {
    let mut button = json!({ "action": "balance" });
    if let Some(role) = role {
        let leader = node.leader()?;
        let schedule = node.remote.get(leader, "/v1/schedule")?;
        let names = schedule["data"].as_object().map(crate::verwalter::roles::names);
        if !names.is_some_and(|names| names.iter().any(|name| name == role)) {
            return Err(format!("unknown role {role}; `verwalter roles` lists the roles"));
        }
        button["role"] = role.into();
    }
    press(node, &json!({ "button": button }), is_dry)
}

/// Asks the scheduler to retry the version of `role` that was rolled back.
pub fn retry(node: &mut Node, role: &str) -> Result<i32, String> {
    let leader = node.leader()?;
    let schedule = node.remote.get(leader, "/v1/schedule")?;
    let rollout = match schedule["data"].as_object() {
        Some(data) => RolloutState::of_role(data, role)?,
        None => None,
    };
    let Some(failed) = rollout.and_then(|rollout| rollout.failed) else {
        return Err(format!(
            "nothing to retry: {role} has no version that was rolled back"
        ));
    };
    let button = json!({ "role": role, "action": "retry", "version": failed });
    press(node, &json!({ "button": button }), false)
}

fn say(text: &str) -> Result<(), String> {
    print(&format!("{text}\n")).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drained_machine_is_empty_when_all_has_ended() {
        let schedule = |left: Value, problems: Value| {
            json!({
                "drained": {"beta": {"since": 5, "left": left}},
                "problems": problems,
                "nodes": {"beta": {"roles": {"shop": {}, "proxy": {}}}},
            })
        };
        let found = |schedule: &Value, is_settled| {
            let left = Left::read(schedule, "beta", is_settled).unwrap();
            (left.text("beta"), left.end())
        };
        let goes = schedule(json!({"shop/web": "moving to another node"}), Value::Null);
        assert_eq!(
            found(&goes, true),
            ("beta still runs shop/web: moving to another node".into(), None)
        );
        let stays = schedule(json!({"shop/web": "no place"}), json!({"shop/web": "no place"}));
        assert_eq!(found(&stays, true).1, Some(NOT_ALL_WELL));
        let mut gone = schedule(json!({}), json!({}));
        assert_eq!(found(&gone, false).1, None);
        let (text, end) = found(&gone, true);
        assert!(text.ends_with("explicitly: proxy, shop") && end == Some(0));
        gone["nodes"] = json!({});
        assert_eq!(found(&gone, true), ("beta is empty".into(), Some(0)));
        assert_eq!(Left::read(&gone, "gamma", true), None);
    }
}
