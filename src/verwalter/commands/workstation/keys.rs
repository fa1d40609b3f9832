//! `verwalter keys`, which lists, adds and revokes deploy keys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use common::cli::{CliProgramSpec, option, options, positional};
use common::secrets::openssh;
use serde_json::json;
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;
use verwalter_model::distribution::listing;
use verwalter_model::distribution::revisions::{ConfigChange, ConfigListings, part_digests};
use verwalter_model::distribution::revocation::key_name;
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};

use super::apply::apply_files;
use super::flags::{ChangeOptions, ClusterOption, ListOptions, configuring_program};
use super::print_list;
use crate::cluster_directory::apply::PendingClusterFile;
use crate::cluster_directory::key_files::{self, KEYS_DIR};
use crate::deploy::checkout::ConfigCheckout;

options! {
    enum Command {
        /// List the deploy keys (default)
        "list" => List(ListOptions),
        /// Allow a key to deploy additional applications
        "add" => Add(AddOptions),
        /// Revoke a key on all nodes
        "remove" => Remove(RemoveOptions),
    }
}

options! {
    struct AddOptions {
        /// Name of the key in releases and the history (default: the file's name)
        name: Option<String> = option(&["--name"], "NAME"),
        /// Date or time at which the key expires, such as 2031-04-05
        until: Option<String> = option(&["--until"], "DATE"),
        /// Access to the web UI and the status: none, read or operate
        console: Option<String> = option(&["--console"], "ACCESS"),
        cluster: ClusterOption,
        change: ChangeOptions,
        /// Public OpenSSH ed25519 key
        file: PathBuf = positional("FILE"),
        /// Applications that the key may deploy
        applications: Vec<String> = positional("APP"),
    }

    struct RemoveOptions {
        cluster: ClusterOption,
        change: ChangeOptions,
        /// Name of the key
        name: String = positional("NAME"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter keys add colleague.pub shop"],
    ..configuring_program::<Command>(
        "verwalter keys",
        "lists, adds and revokes the keys of colleagues and CI",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |command| match command {
        Command::List(options) => list(options),
        Command::Add(options) => add(options),
        Command::Remove(options) => remove(options),
    })
}

/// Returns `None` if `until` is not a date or a time.
fn has_passed(until: &str) -> Option<bool> {
    let time = UtcDateTime::parse(until).or_else(|| UtcDateTime::parse(&format!("{until}T00:00:00Z")))?;
    Some(time.to_seconds() <= UnixTime::now().as_secs() as i64)
}

fn list(options: ListOptions) -> CommandResult {
    let cluster = options.cluster.select()?;
    let keys = key_files::read_all(&cluster.directory)?;
    let listing = listing::from_directory(&cluster.directory.join(KEYS_DIR))?;
    let checkout = ConfigListings::from([(KEYS_DIR.into(), listing)]);
    let fetched = cluster.fetch()?;
    let (local, active) = (part_digests(&checkout), part_digests(&fetched.directories));
    let base = ConfigCheckout::open(&cluster.directory)?.base.unwrap_or_default();
    let revisions = fetched.configuration.unwrap_or_default().revisions;
    let conflicts = revisions.conflicts(&checkout, base);
    let row = |path: &String| {
        let name = key_name(path.strip_prefix("keys/")?.as_ref())?;
        let Some(key) = keys.get(name) else {
            return Some(json!({"name": name, "state": "only on the nodes"}));
        };
        let state = match active.get(path) {
            None if conflicts.get(path) == Some(&ConfigChange::Add) => "revoked",
            None => "not applied",
            digest if digest != local.get(path) => "differs on the nodes",
            _ if key.until.as_deref().and_then(has_passed) == Some(true) => "expired",
            _ => "active",
        };
        let fingerprint = openssh::parse_public_key(&key.key)
            .ok()
            .map(|key| openssh::fingerprint(&key));
        Some(json!({
            "name": name, "state": state, "applications": key.applications, "until": key.until,
            "console": key.console, "fingerprint": fingerprint,
        }))
    };
    let rows = BTreeSet::from_iter(local.keys().chain(active.keys()))
        .into_iter()
        .filter_map(row);
    print_list(
        options.json,
        ["name", "state", "applications", "console", "until"],
        rows.collect(),
    )
}

fn add(options: AddOptions) -> CommandResult {
    let (applications, until) = (&options.applications, options.until.as_deref());
    let console = options.console.as_deref();
    if !matches!(console, None | Some("none" | "read" | "operate")) {
        return Err(CommandFailure::usage("--console: expected none, read or operate"));
    }
    if applications.is_empty() && console.is_none() {
        return Err(CommandFailure::usage(
            "name the applications that the key may deploy, or pass --console",
        ));
    }
    if let Some(text) = until.filter(|text| has_passed(text) != Some(false)) {
        return Err(CommandFailure::usage(format!(
            "--until {text}: expected a future date such as 2031-04-05"
        )));
    }
    let cluster = options.cluster.select()?;
    // The sandboxes of a custom scheduler have deploy keys too.
    for name in applications
        .iter()
        .filter(|name| name.contains('/') || !cluster.sandbox_path(name).exists())
    {
        cluster.sandbox(name)?;
    }
    let mut file = key_files::grant(
        &cluster.directory,
        &options.file,
        options.name.as_deref(),
        applications,
    )?;
    match console {
        Some("none") => file.unset(&["console"])?,
        Some(access) => file.set(&["console"], access)?,
        None => {}
    }
    if let Some(until) = until {
        file.set(&["until"], until)?;
    }
    apply_files(&options.change, &cluster, vec![file])
}

fn remove(options: RemoveOptions) -> CommandResult {
    let name = options.name.as_str();
    let cluster = options.cluster.select()?;
    // An invalid file must not keep any key valid.
    let keys = key_files::read_each(&cluster.directory).into_iter();
    let keys = BTreeMap::from_iter(keys.filter_map(|(name, key)| Some((name, key.ok()?))));
    let mut names = BTreeSet::from([name]);
    if let Some(revoked) = keys.get(name) {
        // A second file with the same key would take effect as soon as the first is gone.
        let is_copy = |line: &str| {
            openssh::parse_public_key(line)
                .is_ok_and(|key| openssh::parse_public_key(&revoked.key) == Ok(key))
        };
        names.extend(
            keys.iter()
                .filter(|(_, other)| is_copy(&other.key))
                .map(|(name, _)| name.as_str()),
        );
    } else if !part_digests(&cluster.fetch()?.directories).contains_key(&format!("{KEYS_DIR}/{name}.yaml")) {
        return Err(
            CommandFailure::new(format!("unknown key {name:?}")).with_next_step(
                "`verwalter keys` lists the keys, and `verwalter apply` confirms an earlier revocation",
            ),
        );
    }
    // Without the directory, the deployment would leave the nodes' keys unchanged.
    let dir = cluster.directory.join(KEYS_DIR);
    if !dir.is_dir() {
        return Err(
            CommandFailure::new(format!("the directory \"{}\" is missing", dir.display()))
                .with_next_step("restore it with git, or create it"),
        );
    }
    let files = names
        .iter()
        .map(|name| PendingClusterFile::new(key_files::path(&cluster.directory, name), None));
    apply_files(&options.change, &cluster, files.collect())
}
