//! Groups a `/proc` snapshot into supervisors, their containers and the processes of each container. This
//! module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::scan::{KNOT_PROCESS_NAME, ProcessTableSnapshot, ScannedProcess, TREE_PROCESS_NAME};

/// The path of `master.yaml` that applies if the command line names none.
const DEFAULT_MASTER_FILE: &str = crate::config::master::DEFAULT_PATH;
/// The process name of the tool that runs one-off commands.
const CMD_PROCESS_NAME: &str = "lithos_cmd";

/// A running `lithos_tree` process and its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningSupervisor {
    /// The supervisor's PID, or 0 if this entry groups containers whose supervisor is not running.
    pub pid: u32,
    /// The path of the supervisor's `master.yaml`, as given on its command line.
    pub master: String,
    /// The containers, sorted by sandbox, process name and index.
    pub knots: Vec<RunningContainer>,
}

/// A running container, identified by its `lithos_knot` process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningContainer {
    /// The PID of the container's `lithos_knot`.
    pub pid: u32,
    /// The sandbox, process name and index: `SANDBOX/PROCESS.N` split at the first `/` and the last `.`.
    pub name: (String, String, String),
    /// The instance's JSON configuration from the `--config` argument of `lithos_knot`, or an empty string if
    /// that argument is missing.
    pub instance: String,
    /// The direct children of `lithos_knot`. A healthy container has exactly one, because a health check
    /// command or a program of `lithos exec` counts as part of the service.
    pub main_processes: Vec<ProcessTreeCpuMemory>,
}

/// A direct child of `lithos_knot`, with resource usage summed over the child and all its descendants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessTreeCpuMemory {
    /// The PID of the subtree's root process.
    pub pid: u32,
    /// The start time of the subtree's root process, in clock ticks since boot.
    pub start: u64,
    /// The number of processes in the subtree.
    pub processes: u64,
    /// The number of threads in the subtree.
    pub threads: u64,
    /// Resident memory in bytes.
    pub rss: u64,
    /// Swapped-out memory in bytes.
    pub swap: u64,
    /// CPU times in clock ticks: user, system, user time of reaped children, and system time of reaped
    /// children.
    pub cpu_times: [u64; 4],
}

impl RunningContainer {
    /// Returns the instance name in the form `SANDBOX/PROCESS.N`.
    pub fn full_name(&self) -> String {
        let (sandbox, process, index) = &self.name;
        format!("{sandbox}/{process}.{index}")
    }
}

/// Returns all supervisors with their containers, sorted by PID.
///
/// A container's parent process may not be a running supervisor, for example after the supervisor was
/// restarted. Such a container is listed under the supervisor that uses the same `master.yaml`. If there is
/// none, it is listed under a placeholder with PID 0. Containers of `lithos_cmd` are omitted.
pub fn group_by_supervisor(snapshot: &ProcessTableSnapshot) -> Vec<RunningSupervisor> {
    let all = &snapshot.processes;
    let mut trees: Vec<RunningSupervisor> = all
        .iter()
        .filter_map(|(pid, p)| parse_supervisor(all, *pid, p))
        .collect();
    let children = children_by_parent(all);
    for (pid, process) in all.iter().filter(|(_, p)| p.name == KNOT_PROCESS_NAME) {
        let parent = all.get(&process.parent).map_or("", |p| p.name.as_str());
        // A `lithos_knot` process whose parent is also `lithos_knot` belongs to a container that is still
        // starting up. List only the parent, so that the container appears once.
        if parent == CMD_PROCESS_NAME || parent == KNOT_PROCESS_NAME {
            continue;
        }
        if let Some(knot) = parse_container(all, &children, *pid, process) {
            let master = option_value(&process.argv, &["--master"]).unwrap_or(DEFAULT_MASTER_FILE);
            find_or_add_supervisor(&mut trees, process.parent, master)
                .knots
                .push(knot);
        }
    }
    trees.iter_mut().for_each(|tree| sort_containers(&mut tree.knots));
    trees.sort_by_key(|t| t.pid);
    trees
}

/// Sorts containers by sandbox, process name and index.
pub fn sort_containers(knots: &mut [RunningContainer]) {
    knots.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
}

/// Returns a sort key that compares instance indexes as numbers.
fn sort_key(knot: &RunningContainer) -> (&str, &str, Option<u64>, u32) {
    let (sandbox, process, index) = &knot.name;
    (sandbox, process, index.parse().ok(), knot.pid)
}

/// Returns the PIDs of all `lithos_knot` processes.
pub fn knot_pids(snapshot: &ProcessTableSnapshot) -> impl Iterator<Item = u32> + '_ {
    let all = snapshot.processes.iter();
    all.filter(|(_, process)| process.name == KNOT_PROCESS_NAME)
        .map(|(pid, _)| *pid)
}

/// Returns the sandbox name and the JSON instance configuration of every running container, including
/// containers started by `lithos_cmd`.
pub fn instances(snapshot: &ProcessTableSnapshot) -> Vec<(String, String)> {
    let knots = snapshot
        .processes
        .values()
        .filter(|p| p.name == KNOT_PROCESS_NAME);
    let instance = |knot: &ScannedProcess| {
        let (sandbox, _) = option_value(&knot.argv, &["--name"])?.split_once('/')?;
        let instance = option_value(&knot.argv, &["--config"]).unwrap_or_default();
        Some((sandbox.to_string(), instance.to_string()))
    };
    knots.filter_map(instance).collect()
}

/// Returns a `RunningSupervisor` if `process` is the `lithos_tree` daemon.
///
/// A child that `lithos_tree` has forked has the same process name until it executes `lithos_knot`. Such a
/// child is skipped.
fn parse_supervisor(
    all: &BTreeMap<u32, ScannedProcess>,
    pid: u32,
    process: &ScannedProcess,
) -> Option<RunningSupervisor> {
    let forked = all
        .get(&process.parent)
        .is_some_and(|p| p.name == TREE_PROCESS_NAME);
    let is_one_shot = |word: &String| ["--check", "--dry-run", "--reload"].contains(&word.as_str());
    if process.name != TREE_PROCESS_NAME || forked || process.argv.iter().any(is_one_shot) {
        return None;
    }
    Some(RunningSupervisor {
        pid,
        master: option_value(&process.argv, &["-C", "--config"])
            .unwrap_or(DEFAULT_MASTER_FILE)
            .to_string(),
        knots: Vec::new(),
    })
}

fn find_or_add_supervisor<'a>(
    trees: &'a mut Vec<RunningSupervisor>,
    parent: u32,
    master: &str,
) -> &'a mut RunningSupervisor {
    let parent_index = trees.iter().position(|t| t.pid == parent && t.pid != 0);
    let index = parent_index.or_else(|| trees.iter().position(|t| t.master == master));
    let index = index.unwrap_or_else(|| {
        trees.push(RunningSupervisor {
            pid: 0,
            master: master.to_string(),
            knots: Vec::new(),
        });
        trees.len() - 1
    });
    &mut trees[index]
}

fn children_by_parent(all: &BTreeMap<u32, ScannedProcess>) -> BTreeMap<u32, Vec<u32>> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (pid, process) in all {
        children.entry(process.parent).or_default().push(*pid);
    }
    children
}

/// Builds a container from its `lithos_knot` process. Returns `None` if `--name` is missing or malformed.
fn parse_container(
    all: &BTreeMap<u32, ScannedProcess>,
    children: &BTreeMap<u32, Vec<u32>>,
    pid: u32,
    process: &ScannedProcess,
) -> Option<RunningContainer> {
    let name = option_value(&process.argv, &["--name"])?;
    let (sandbox, rest) = name.split_once('/')?;
    let (entry, index) = rest.rsplit_once('.')?;
    let heads = children.get(&pid).map(Vec::as_slice).unwrap_or_default();
    let heads = heads
        .iter()
        .filter(|head| all.get(head).is_some_and(|p| p.name != KNOT_PROCESS_NAME));
    // Health check commands, the programs of `lithos exec` and their orphans are outside the service's process group.
    let service = heads.clone().min_by_key(|head| all.get(head).map(|p| p.start));
    let group = |pid: &u32| all.get(pid).map(|p| p.process_group);
    let (checks, heads): (Vec<u32>, Vec<u32>) =
        heads.partition(|head| group(head) != service.and_then(group));
    let usage = |head: &u32| {
        let attached = if Some(head) == service { &checks[..] } else { &[] };
        subtree_usage(all, children, *head, attached)
    };
    Some(RunningContainer {
        pid,
        name: (sandbox.to_string(), entry.to_string(), index.to_string()),
        instance: option_value(&process.argv, &["--config"])
            .unwrap_or_default()
            .to_string(),
        main_processes: heads.iter().map(usage).collect(),
    })
}

fn subtree_usage(
    all: &BTreeMap<u32, ScannedProcess>,
    children: &BTreeMap<u32, Vec<u32>>,
    head: u32,
    attached: &[u32],
) -> ProcessTreeCpuMemory {
    let mut sum = ProcessTreeCpuMemory {
        pid: head,
        start: all.get(&head).map_or(0, |p| p.start),
        ..ProcessTreeCpuMemory::default()
    };
    let mut seen = BTreeSet::new();
    let mut pending = [&[head], attached].concat();
    while let Some(pid) = pending.pop() {
        let Some(process) = all.get(&pid).filter(|_| seen.insert(pid)) else {
            continue;
        };
        sum.processes += 1;
        sum.threads += process.threads;
        sum.rss += process.rss;
        sum.swap += process.swap;
        sum.cpu_times
            .iter_mut()
            .zip(process.cpu_times)
            .for_each(|(to, n)| *to += n);
        pending.extend(children.get(&pid).into_iter().flatten());
    }
    sum
}

/// Returns the value of a command-line option, given either as the next argument or attached to the option
/// name.
fn option_value<'a>(words: &'a [String], names: &[&str]) -> Option<&'a str> {
    let mut rest = words.iter().skip(1);
    while let Some(word) = rest.next() {
        if word == "--" {
            return None;
        }
        for name in names {
            if word == name {
                return rest.next().map(String::as_str);
            }
            let attached = word.strip_prefix(name);
            let value = attached.and_then(|v| {
                if name.starts_with("--") {
                    v.strip_prefix('=')
                } else {
                    Some(v)
                }
            });
            if value.is_some() {
                return value;
            }
        }
    }
    None
}

#[cfg(test)]
pub(crate) mod samples {
    use super::*;

    /// Builds a test process. The command line `line` is split at spaces.
    pub fn process(parent: u32, name: &str, line: &str) -> ScannedProcess {
        ScannedProcess {
            parent,
            process_group: 0,
            name: name.to_string(),
            threads: 2,
            start: 1000,
            cpu_times: [10, 5, 1, 1],
            rss: 1024,
            swap: 1,
            argv: line.split(' ').map(String::from).collect(),
        }
    }

    /// Builds a snapshot of one supervisor with two sandboxes. It includes healthy containers, a container
    /// without a process, and a container with two top-level processes.
    pub fn snapshot() -> ProcessTableSnapshot {
        let knot = |name: &str| {
            process(
                10,
                KNOT_PROCESS_NAME,
                &format!("/usr/bin/lithos_knot --name {name} --master /m --config {{}}"),
            )
        };
        let mut processes = BTreeMap::from([
            (1, process(0, "init", "init")),
            (10, process(1, TREE_PROCESS_NAME, "/usr/bin/lithos_tree -C /m")),
            (11, process(10, TREE_PROCESS_NAME, "/usr/bin/lithos_tree -C /m")),
            (20, knot("shop/web.0")),
            (21, process(20, "web", "")),
            (22, process(21, "worker", "")),
            (30, knot("shop/web.10")),
            (31, process(30, "web", "")),
            (40, knot("shop/web.2")),
            (50, knot("blog/php.0")),
            (51, process(50, "php", "")),
            (52, process(50, "php", "")),
            (60, process(1, CMD_PROCESS_NAME, "lithos_cmd shop x")),
        ]);
        processes.insert(
            61,
            ScannedProcess {
                parent: 60,
                ..knot("shop/cmd.x.60")
            },
        );
        ProcessTableSnapshot {
            processes,
            boot_time: 1_000_000,
            uptime: 1000 + 65 * 100,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_and_sorts_containers_by_supervisor() {
        let trees = group_by_supervisor(&samples::snapshot());
        assert_eq!(trees.len(), 1);
        assert_eq!((trees[0].pid, trees[0].master.as_str()), (10, "/m"));
        let names: Vec<String> = trees[0].knots.iter().map(RunningContainer::full_name).collect();
        assert_eq!(names, ["blog/php.0", "shop/web.0", "shop/web.2", "shop/web.10"]);
        let heads: Vec<usize> = trees[0].knots.iter().map(|k| k.main_processes.len()).collect();
        assert_eq!(heads, [2, 1, 0, 1]);
        let head = trees[0].knots[1].main_processes[0];
        assert_eq!(
            (head.pid, head.processes, head.threads, head.rss, head.swap),
            (21, 2, 4, 2048, 2)
        );
        assert_eq!(head.cpu_times, [20, 10, 2, 2]);
        assert_eq!(trees[0].knots[1].instance, "{}");
        let running = instances(&samples::snapshot());
        assert_eq!(running.len(), 5, "the command too");
        assert_eq!(running[0], ("shop".to_string(), "{}".to_string()));
    }

    #[test]
    fn orphaned_containers_go_to_new_supervisor_or_pid_zero() {
        let mut snapshot = samples::snapshot();
        for pid in [20, 30] {
            snapshot.processes.get_mut(&pid).unwrap().parent = 1;
        }
        assert_eq!(group_by_supervisor(&snapshot)[0].knots.len(), 4);
        snapshot.processes.remove(&10);
        snapshot.processes.remove(&11);
        let trees = group_by_supervisor(&snapshot);
        assert_eq!((trees.len(), trees[0].pid, trees[0].knots.len()), (1, 0, 4));
    }

    #[test]
    fn parses_option_values_from_command_line() {
        let words: Vec<String> = ["x", "--log-stderr", "--name=a", "-C/m", "--", "--config", "no"]
            .map(String::from)
            .into();
        assert_eq!(option_value(&words, &["--name"]), Some("a"));
        assert_eq!(option_value(&words, &["-C", "--config"]), Some("/m"));
        assert_eq!(option_value(&words, &["--config"]), None);
    }
}
