//! Translates a vagga container and its commands into lithos configuration files, and warns about unsupported
//! settings.
//!
//! This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::yaml::{document, Node};
use super::{filling, tmpfs};
use crate::sys::namespace::{IdMap, IdMapping};
use crate::vagga::config::command::{
    CommandInfo, Common, Pid1Mode, Restart, SuperviseInfo, SuperviseMode, WriteMode,
};
use crate::vagga::config::volume::Persistent;
use crate::vagga::config::{Container, Volume};
use crate::vagga::ids::IdMaps;

/// Directory inside the image that holds the process configuration files.
pub const CONFIG_DIR: &str = "/config";
/// Default size of a tmpfs volume, the same as in vagga.
const DEFAULT_SIZE: u64 = 100 << 20;
/// Smallest tmpfs size that acts as a limit. A size of 0 means unlimited.
const SMALLEST_SIZE: u64 = 1;

/// Default value of `kill-unresponsive-after`. This short timeout suits Ctrl-C in a terminal, so it is not
/// exported and lithos uses its own longer default.
const DEFAULT_STOP_TIMEOUT_SECS: u32 = 2;

/// The lithos `kind` of an exported process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A long-running service that lithos restarts whenever it exits.
    Daemon,
    /// A command that runs on demand.
    Command,
}

impl Kind {
    fn word(self) -> &'static str {
        match self {
            Kind::Daemon => "Daemon",
            Kind::Command => "Command",
        }
    }
}

/// A vagga command or service, prepared for translation into a lithos process.
pub struct Process<'a> {
    /// Process name in lithos.
    pub name: String,
    pub kind: Kind,
    pub info: &'a CommandInfo,
    /// The service group, if this process is a service.
    pub group: Option<&'a SuperviseInfo>,
    /// The command line. The first element is an absolute path.
    pub argv: Vec<String>,
}

/// The container and the processes to translate into lithos configuration.
pub struct Input<'a> {
    /// Name of the container.
    pub name: &'a str,
    pub container: &'a Container,
    /// Base environment of every process: automatic variables, variables of the OCI image and the
    /// `environ-file`. The container's `environ` overrides it.
    pub environ: BTreeMap<String, String>,
    /// Mapping from container UIDs and GIDs to host IDs.
    pub ids: &'a IdMaps,
    /// Whether the image has the shell and `mkdir` that are needed to create the initial contents of a tmpfs.
    pub can_populate_tmpfs: bool,
    pub processes: Vec<Process<'a>>,
}

/// The generated lithos configuration for one container.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Contents of the container configuration files, by process name. The files go into [`CONFIG_DIR`] of
    /// the image.
    pub configs: BTreeMap<String, String>,
    /// Contents of the sandbox configuration file.
    pub sandbox: String,
    /// Name and kind of each process, for the processes file.
    pub entries: Vec<(String, Kind)>,
    /// Directories that must exist in the image as mount points.
    pub mount_points: BTreeSet<PathBuf>,
    /// One-line warnings about behavior that differs in production.
    pub notes: Vec<String>,
}

/// The paths, IDs and ports that the sandbox must allow for the exported processes.
#[derive(Default)]
struct Wants {
    readable: BTreeMap<String, String>,
    writable: BTreeMap<String, String>,
    users: BTreeSet<u32>,
    groups: BTreeSet<u32>,
    ports: BTreeSet<u16>,
}

/// Generates the container configuration files and the sandbox file for `input`.
pub fn translate(input: &Input) -> Output {
    let mut out = Output::default();
    let mut wants = Wants::default();
    for process in &input.processes {
        let config = container_file(input, process, &mut wants, &mut out);
        out.configs.insert(process.name.clone(), config);
        out.entries.push((process.name.clone(), process.kind));
    }
    out.sandbox = sandbox_file(input, &wants);
    out
}

/// Returns the contents of the processes file.
///
/// This file is generated separately because it needs the image name, which is a hash that covers the other
/// configuration files.
pub fn processes_file(entries: &[(String, Kind)], image: &str) -> String {
    let entries = entries.iter().map(|(name, kind)| {
        let keys = [
            ("kind", Node::Word(kind.word())),
            ("image", Node::text(image)),
            ("config", Node::text(format!("{CONFIG_DIR}/{name}.yaml"))),
        ];
        (
            name.clone(),
            Node::Map(keys.map(|(k, v)| (k.to_owned(), v)).to_vec()),
        )
    });
    document(&entries.collect::<Vec<_>>())
}

fn container_file(input: &Input, process: &Process, wants: &mut Wants, out: &mut Output) -> String {
    let info = process.info;
    let mut note = |what: &str| out.notes.push(format!("{}: {what}", process.name));
    for what in lost(process)
        .chain(lost_from_group(process))
        .chain(lost_from_container(input.container))
    {
        note(what);
    }
    let ready = ready(info, &mut note);
    let work_dir = work_dir(info, &mut note);
    let volumes = volumes(input, process, wants, &mut out.mount_points, &mut note);
    let argv = match input.can_populate_tmpfs {
        true => tmpfs::populate_first(input.container, info, &process.argv),
        false => process.argv.clone(),
    };
    let (program, arguments) = match argv.split_first() {
        Some((program, rest)) => (program.clone(), rest.to_vec()),
        None => (String::new(), Vec::new()),
    };
    wants.users.insert(info.user_id);
    wants.groups.insert(info.group_id);
    let mut keys = vec![
        ("kind", Node::Word(process.kind.word())),
        ("user-id", Node::Number(info.user_id.into())),
        ("group-id", Node::Number(info.group_id.into())),
        ("executable", Node::Text(program)),
        (
            "arguments",
            Node::texts(arguments.iter().map(|a| escape(a, &mut note))),
        ),
        ("workdir", Node::Text(work_dir)),
        ("environ", environ(input, info, &mut note)),
        ("volumes", Node::Map(volumes)),
    ];
    if process.kind == Kind::Command {
        keys.push(("interactive", Node::Bool(true)));
    }
    let stop_timeout = process.group.map(|group| group.kill_unresponsive_after);
    if let Some(seconds) = stop_timeout.filter(|seconds| *seconds != DEFAULT_STOP_TIMEOUT_SECS) {
        keys.push(("kill-timeout", Node::Number(seconds.into())));
    }
    keys.extend(ready.map(|ready| ("ready", ready)));
    if let Some((mut host, port)) = info.common.pass_tcp_socket.as_deref().and_then(address) {
        wants.ports.insert(port);
        if host.parse::<IpAddr>().is_err() {
            note(&format!(
                "pass-tcp-socket: lithos does not resolve the hostname {host:?}; the socket listens on \
                 127.0.0.1 unless you specify an IP address"
            ));
            host = "127.0.0.1".into();
        }
        let socket = vec![
            ("fd".to_owned(), Node::Number(3)),
            ("host".to_owned(), Node::Text(host)),
        ];
        let sockets = vec![(port.to_string(), Node::Map(socket))];
        keys.push(("tcp-ports", Node::Map(sockets)));
    }
    let keys: Vec<_> = keys.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    document(&keys)
}

/// Returns warnings about the keys of `process` that lithos does not support.
fn lost(process: &Process) -> impl Iterator<Item = &'static str> {
    let info = process.info;
    let any_level = |is_set: fn(&Common) -> bool| {
        is_set(&info.common) || process.group.is_some_and(|group| is_set(&group.common))
    };
    let keys = [
        (
            info.supplementary_gids.iter().any(|gid| *gid != info.group_id),
            "supplementary-gids is ignored: lithos processes have only one group",
        ),
        (
            info.write_mode != WriteMode::read_only,
            "write-mode is ignored: lithos images are read-only, so add volumes for the paths that must \
             be writable",
        ),
        (
            info.pid1mode == Pid1Mode::wait_all_children,
            "pid1mode wait-all-children is ignored: the container exits when its main process exits",
        ),
        (
            info.pid1mode == Pid1Mode::exec,
            "pid1mode exec is ignored: lithos runs as PID 1 of the container",
        ),
        (
            any_level(|common| !common.prerequisites.is_empty()),
            "prerequisites are not run: deploy their results, or run them with `lithos cmd` first",
        ),
        (
            any_level(|common| common.options.is_some()),
            "options is ignored: arguments are passed unchanged, and VAGGAOPT_… and VAGGACLI_… are not set",
        ),
        (
            any_level(|common| common.isolate_network),
            "isolate-network is ignored: the process uses the network of the host or of its sandbox",
        ),
        (
            info.network.is_some(),
            "network is ignored: the process has no IP address of its own, so make it listen on the port \
             that clients use",
        ),
        (
            !info.after.is_empty(),
            "after is ignored: lithos starts all processes at once, so the process must retry until its \
             dependencies are up",
        ),
        (
            process.kind == Kind::Daemon && info.restart == Restart::on_failure,
            "restart on-failure is ignored: lithos restarts a daemon regardless of its exit code",
        ),
        (
            process.kind == Kind::Command && info.restart != Restart::never,
            "restart is ignored: lithos does not retry a job that fails",
        ),
    ];
    keys.into_iter().filter_map(|(set, what)| set.then_some(what))
}

/// Returns warnings about service group settings that lithos does not support.
fn lost_from_group(process: &Process) -> Vec<&'static str> {
    let Some(group) = process.group else {
        return Vec::new();
    };
    let may_finish =
        group.mode == SuperviseMode::wait_all_successful && process.info.restart == Restart::never;
    let keys = [
        (
            process.kind == Kind::Daemon && may_finish,
            "exported as a daemon, which is restarted whenever it exits; set `job: true` if it should run only once",
        ),
        (
            group.common.pass_tcp_socket.is_some(),
            "pass-tcp-socket of the group is ignored: set it on the service that accepts the connections",
        ),
    ];
    keys.into_iter()
        .filter_map(|(set, what)| set.then_some(what))
        .collect()
}

/// Returns warnings about container settings that lithos does not support.
fn lost_from_container(container: &Container) -> impl Iterator<Item = &'static str> {
    let keys = [
        (
            container.resolv_conf_path.as_deref() != Some(Path::new("/etc/resolv.conf")),
            "resolv-conf-path is ignored: lithos mounts the node's file at /etc/resolv.conf",
        ),
        (
            container.hosts_file_path.as_deref() != Some(Path::new("/etc/hosts")),
            "hosts-file-path is ignored: lithos mounts the node's file at /etc/hosts",
        ),
    ];
    keys.into_iter().filter_map(|(set, what)| set.then_some(what))
}

/// Translates the readiness check. lithos supports TCP and file checks, but not command checks.
fn ready(info: &CommandInfo, note: &mut impl FnMut(&str)) -> Option<Node> {
    let ready = info.ready.as_ref()?;
    let passed = info
        .common
        .pass_tcp_socket
        .as_deref()
        .and_then(address)
        .map(|(_, port)| port);
    let condition = match (ready.tcp.as_deref().and_then(address), &ready.file) {
        (Some((_, port)), _) if Some(port) == passed => {
            note(
                "ready is not exported, because lithos itself listens on the pass-tcp-socket port; \
                 report readiness with sd_notify instead",
            );
            return None;
        }
        (Some((_, port)), _) => ("tcp", Node::Text(port.to_string())),
        (None, Some(path)) => ("file", Node::Text(path.display().to_string())),
        (None, None) => {
            note(
                "the `ready` command is not exported; use a `tcp` check, or report readiness with sd_notify",
            );
            return None;
        }
    };
    let keys = [condition, ("timeout", Node::Number(ready.timeout.div_ceil(1000)))];
    Some(Node::Map(keys.map(|(k, v)| (k.to_owned(), v)).to_vec()))
}

/// Returns `text` unchanged and warns if it contains `@{`. In lithos this sequence starts a variable and
/// cannot be escaped.
fn escape(text: &str, note: &mut impl FnMut(&str)) -> String {
    if text.contains("@{") {
        note("lithos interprets `@{` as the start of a variable; remove it from the command");
    }
    text.to_owned()
}

fn environ(input: &Input, info: &CommandInfo, note: &mut impl FnMut(&str)) -> Node {
    let mut all = input.environ.clone();
    all.extend(input.container.environ.clone());
    all.extend(info.environ.clone());
    Node::Map(
        all.into_iter()
            .map(|(k, v)| (k, Node::Text(escape(&v, note))))
            .collect(),
    )
}

/// Returns the working directory of a process. Warns if it is in `/work`, because the project is not mounted
/// in production.
fn work_dir(info: &CommandInfo, note: &mut impl FnMut(&str)) -> String {
    match &info.work_dir {
        Some(dir) if dir.is_absolute() && !dir.starts_with("/work") => dir.display().to_string(),
        _ => {
            note(
                "the working directory is in /work, which is empty in production; copy the required \
                 files into the image with `!Copy` and set work-dir",
            );
            "/work".into()
        }
    }
}

/// Parses `PORT`, `HOST:PORT` or `*:PORT` into a host and a port.
fn address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("127.0.0.1", text));
    let host = match host.trim_matches(['[', ']']) {
        "*" | "" => "0.0.0.0",
        "localhost" => "127.0.0.1",
        host => host,
    };
    Some((host.to_owned(), port.parse().ok()?))
}

fn volumes(
    input: &Input,
    process: &Process,
    wants: &mut Wants,
    mount_points: &mut BTreeSet<PathBuf>,
    note: &mut impl FnMut(&str),
) -> Vec<(String, Node)> {
    let tmpfs = |mode| {
        Node::tagged(
            "Tmpfs",
            vec![("size", Node::Number(DEFAULT_SIZE)), ("mode", Node::Octal(mode))],
        )
    };
    let mut all: BTreeMap<PathBuf, Option<Node>> = BTreeMap::from([
        (PathBuf::from("/tmp"), Some(tmpfs(0o1777))),
        (PathBuf::from("/run"), Some(tmpfs(0o755))),
    ]);
    for (path, volume) in input.container.volumes.iter().chain(&process.info.volumes) {
        let mut note = |why: &str| note(&format!("volume {}: {why}", path.display()));
        all.insert(
            path.clone(),
            one_volume(input, process.info, volume, wants, &mut note),
        );
    }
    let all = all.into_iter().filter_map(|(path, node)| Some((path, node?)));
    all.map(|(path, node)| {
        let text = path.display().to_string();
        mount_points.insert(path);
        (text, node)
    })
    .collect()
}

/// Returns the host directory that holds the persistent volumes of `container`.
fn data_dir(container: &str) -> String {
    format!("/var/lib/lithos-data/{container}")
}

/// Returns the UID that owns a new volume.
///
/// In vagga, `external-user-id` makes the files of a process belong to a different UID. lithos has no such
/// mapping, so the process's own UID is used.
fn owner(input: &Input, volume: &Persistent) -> u32 {
    let has_it = |process: &&Process| {
        let mut volumes = filling::persistent(input.container, process.info);
        process.info.external_user_id == Some(volume.owner_uid)
            && volumes.any(|(_, other)| other.name == volume.name)
    };
    let process = input.processes.iter().find(has_it);
    process.map_or(volume.owner_uid, |process| process.info.user_id)
}

fn one_volume(
    input: &Input,
    info: &CommandInfo,
    volume: &Volume,
    wants: &mut Wants,
    note: &mut impl FnMut(&str),
) -> Option<Node> {
    match volume {
        Volume::Tmpfs(t) => {
            let mut keys = vec![
                ("size", Node::Number(t.size.unwrap_or(DEFAULT_SIZE))),
                ("mode", Node::Octal(t.mode)),
            ];
            let is_writable = info.user_id == 0 || t.mode & 0o003 == 0o003;
            if tmpfs::has_contents(t) && !input.can_populate_tmpfs {
                note("subdirs and files are not created, because the image has no /bin/sh or /bin/mkdir; the tmpfs starts empty");
            } else if tmpfs::has_contents(t) && !is_writable {
                // The process creates the initial contents itself, so it must own the tmpfs.
                keys.push(("user", Node::Number(info.user_id.into())));
            }
            Some(Node::tagged("Tmpfs", keys))
        }
        // A tmpfs size of 0 would mean unlimited.
        Volume::Empty => Some(Node::tagged(
            "Tmpfs",
            vec![("size", Node::Number(SMALLEST_SIZE)), ("mode", Node::Octal(0))],
        )),
        Volume::Snapshot(_) => {
            note(
                "not exported, because lithos does not support !Snapshot; the image's files at this path \
                 are read-only",
            );
            None
        }
        Volume::CacheDir(_) => Some(Node::tagged("Statedir", vec![("mode", Node::Octal(0o777))])),
        Volume::Persistent(p) => {
            // All persistent volumes share one host directory, in which lithos creates missing
            // subdirectories.
            wants.writable.insert("/".into(), data_dir(input.name));
            let path = format!("/{}", p.name);
            Some(Node::tagged(
                "Persistent",
                vec![
                    ("path", Node::Text(path)),
                    ("mkdir", Node::Bool(true)),
                    ("mode", Node::Octal(0o755)),
                    ("user", Node::Number(owner(input, p).into())),
                    ("group", Node::Number(p.owner_gid.into())),
                ],
            ))
        }
        Volume::BindRO(path) => outside(path, &mut wants.readable, note)
            .map(|path| Node::Tagged("Readonly", Box::new(Node::Text(path)))),
        Volume::BindRW(path) => outside(path, &mut wants.writable, note)
            .map(|path| Node::tagged("Persistent", vec![("path", Node::Text(path))])),
        Volume::Container(_) => {
            note("not exported, because lithos cannot mount the image of another container");
            None
        }
        Volume::VaggaBin => {
            note("not exported, because vagga is not available in production");
            None
        }
    }
}

/// Translates the source of a bind mount and adds it to the `allowed` paths of the sandbox.
///
/// Only `/volumes/NAME/…` is supported, because the project directory does not exist in production.
fn outside(
    path: &Path,
    allowed: &mut BTreeMap<String, String>,
    note: &mut impl FnMut(&str),
) -> Option<String> {
    let Ok(rest) = path.strip_prefix("/volumes") else {
        note("not exported, because the project directory is not available in production");
        return None;
    };
    let name = rest
        .components()
        .next()?
        .as_os_str()
        .to_string_lossy()
        .into_owned();
    note(&format!("set the host path of {name:?} in the sandbox file"));
    allowed.insert(format!("/{name}"), format!("/srv/{name}"));
    Some(format!("/{}", rest.display()))
}

fn sandbox_file(input: &Input, wants: &Wants) -> String {
    let paths = |map: &BTreeMap<String, String>| {
        Node::Map(map.iter().map(|(k, v)| (k.clone(), Node::text(v))).collect())
    };
    let ids = |set: &BTreeSet<u32>| Node::texts(set.iter().map(u32::to_string));
    let image_dir = format!("/var/lib/lithos/images/{}", input.name);
    let mut dirs = vec![image_dir.clone()];
    dirs.extend(wants.writable.get("/").cloned());
    let once = format!("# Run once on each node: mkdir -p {}\n", dirs.join(" "));
    let mut keys = vec![
        ("image-dir", Node::text(image_dir)),
        ("allow-users", ids(&wants.users)),
        ("allow-groups", ids(&wants.groups)),
        (
            "allow-tcp-ports",
            Node::texts(wants.ports.iter().map(u16::to_string)),
        ),
        ("readonly-paths", paths(&wants.readable)),
        ("writable-paths", paths(&wants.writable)),
    ];
    if is_identity(&input.ids.uid) && wants.users.contains(&0) {
        // Without an ID map, UID 0 is the host's root user, which the sandbox must allow explicitly.
        keys.push(("allow-root", Node::Bool(true)));
    }
    for (name, map) in [("uid-map", &input.ids.uid), ("gid-map", &input.ids.gid)] {
        if !is_identity(map) {
            keys.push((name, id_map(map)));
        }
    }
    let keys: Vec<_> = keys.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    once + &document(&keys)
}

fn is_identity(map: &IdMap) -> bool {
    map.0.iter().all(|range| range.inside == range.outside)
}

fn id_map(map: &IdMap) -> Node {
    let range = |r: &IdMapping| {
        let keys = [("inside", r.inside), ("outside", r.outside), ("count", r.count)];
        Node::Map(keys.map(|(k, n)| (k.to_owned(), Node::Number(n.into()))).to_vec())
    };
    Node::List(map.0.iter().map(range).collect())
}
