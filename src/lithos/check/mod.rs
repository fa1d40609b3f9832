//! `lithos_check`: reports all problems in the configuration of a node, or in a single container file. It
//! modifies nothing except the image verification cache, and it never prints secrets.

mod explain;
pub(super) mod flags;
mod host;
mod places;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use self::flags::{Opt, TOOL};
use self::view::Fault;
use super::config::master::DEFAULT_PATH;
use super::config::{self, sandboxes, Container, Master, ProcessEntry, ProcessKind, Processes, Sandbox};
use super::image::trust::{self, Look};
use super::image::Image;
use super::instance::origin::Origin;
use super::instance::{Instance, InstanceName};
use super::knot::decide::load::Loaded;
use super::knot::make::decrypted;
use super::policy::{Addresses, BridgeAddress, OutputLogs};
use super::tree::{self, Behind};
use super::{image, policy};
use crate::cli::output::{complain, print};
use crate::cli::Parsed;
use crate::daemon::syslog;
use crate::sys::calendar::Date;
use crate::sys::netlink::Netlink;

/// Warning for a configuration key that is still accepted but has no effect.
const IDLE_KEY: &str =
    "no longer has any effect because a restart always creates a new container; remove this key";

/// Entry point of `lithos_check`. Returns the exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| Ok::<i32, String>(run(&parsed)))
}

fn run(parsed: &Parsed<Opt>) -> i32 {
    let mut report = Report::default();
    let files = parsed.values(Opt::Container);
    let explained = parsed.values(Opt::Explain);
    if files.is_empty() && explained.is_empty() {
        whole(parsed, &mut report);
    }
    if !explained.is_empty() {
        plans(parsed, &explained, &mut report);
    }
    for file in files {
        container_file(&file, &mut report);
    }
    report.finish()
}

/// Prints the resolved setup of each container in `names`, for `--explain`.
fn plans(parsed: &Parsed<Opt>, names: &[String], report: &mut Report) {
    let path = PathBuf::from(parsed.last(Opt::Config).unwrap_or(DEFAULT_PATH));
    let alternates = alternates(parsed, report);
    for name in names {
        let sandbox = name.split('/').next().unwrap_or_default();
        match explain::explain(&path, name, alternates.get(sandbox)) {
            Ok(plan) => {
                let _ = print(&plan);
            }
            Err(why) => report.error(why),
        }
    }
}

/// The errors and warnings of one `lithos_check` run. Each message is printed as soon as it is reported.
#[derive(Debug, Default)]
struct Report {
    seen: BTreeSet<String>,
    advice: BTreeSet<String>,
    errors: usize,
    /// Whether errors are downgraded to warnings, because the current sandbox is not the one that the user
    /// asked to check.
    is_lenient: bool,
}

impl Report {
    /// Reports an error. Identical messages are printed only once, however many instances they concern.
    fn error(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.seen.insert(text.clone()) {
            return;
        }
        if self.is_lenient {
            return self.warning(&text);
        }
        self.errors += 1;
        complain(&format!("ERROR {}: lithos_check: {text}\n", Date::now()));
    }

    /// Reports a warning only once, even if it applies to several instances.
    fn advise(&mut self, text: String) {
        if self.advice.insert(text.clone()) {
            self.warning(&text);
        }
    }

    /// Prints a warning. Warnings do not affect the exit code.
    fn warning(&self, text: &str) {
        complain(&format!(" WARN {}: lithos_check: {text}\n", Date::now()));
    }

    fn finish(self) -> i32 {
        if self.errors == 0 {
            return 0;
        }
        let (now, version) = (Date::now(), env!("CARGO_PKG_VERSION"));
        complain(&format!(
            " WARN {now}: lithos_check: {} error(s), checked by lithos {version}\n",
            self.errors
        ));
        1
    }
}

/// Checks a single container file without a host configuration, as on a developer's computer.
fn container_file(file: &str, report: &mut Report) {
    match config::read::<Container>(Path::new(file)) {
        Err(problems) => report.error(problems.to_string()),
        Ok(container) => {
            for violation in policy::check_declarations(&container) {
                report.error(format!("{file}: {violation}"));
            }
            if let Some(advice) = policy::advise_declared(&container) {
                report.warning(&format!("{file}: {advice}"));
            }
        }
    }
}

/// Checks the master file and all sandboxes and processes that it refers to.
fn whole(parsed: &Parsed<Opt>, report: &mut Report) {
    let path = PathBuf::from(parsed.last(Opt::Config).unwrap_or(DEFAULT_PATH));
    let alternates = alternates(parsed, report);
    host::siblings(report);
    let master: Master = match config::read(&path) {
        Ok(master) => master,
        Err(problems) => return report.error(problems.to_string()),
    };
    if let Some(name) = master.syslog_facility.as_ref() {
        if syslog::facility(name).is_none() {
            report.warning(&format!(
                "unknown syslog-facility {name:?}; logging to files instead"
            ));
        }
    }
    if master.max_automatic_standbys.is_some() {
        report.warning(&format!("{}: max-automatic-standbys {IDLE_KEY}", path.display()));
    }
    host::look(&master, report);
    if parsed.has(Opt::Verbose) {
        let _ = print(&host::name());
    }
    let dir = master.sandboxes_dir(&path);
    let mut files = match sandboxes::list(&dir) {
        Ok(files) => files,
        Err(e) => {
            return report.error(format!(
                "cannot list the sandboxes directory {}: {e}",
                dir.display()
            ))
        }
    };
    for file in sandboxes::misnamed(&dir) {
        let file = file.display();
        report.warning(&format!(
            "{file} is ignored: the name of a sandbox file must end with .yaml"
        ));
    }
    let only = parsed.last(Opt::Only);
    let asked = |name: &str| only.is_none_or(|only| only == name);
    // Check the selected sandbox last, because a conflict is reported for the sandbox that comes second.
    files.sort_by_key(|file| only.is_some() && asked(&file.name));
    let named = alternates.keys().map(String::as_str).chain(only);
    for name in named.filter(|name| !files.iter().any(|f| f.name == *name)) {
        report.error(format!("sandbox {name:?} not found in {}", dir.display()));
    }
    let mut taken = Taken::default();
    for file in &files {
        report.is_lenient = !asked(&file.name);
        match config::read::<Sandbox>(&file.path) {
            Err(problems) => report.error(problems.to_string()),
            Ok(sandbox) => {
                let processes = alternates
                    .get(&file.name)
                    .cloned()
                    .unwrap_or_else(|| sandbox.processes_file(&file.name, &master, &path));
                check_disks(&file.name, &sandbox, report);
                check_sandbox(&file.name, &master, &sandbox, &processes, &mut taken, report);
            }
        }
    }
    if report.errors == 0 {
        say_who_waits(&path, &alternates, report);
    }
}

/// Warns about containers that could start only after a currently running container has exited.
fn say_who_waits(master: &Path, alternates: &BTreeMap<String, PathBuf>, report: &Report) {
    let master = std::path::absolute(master).unwrap_or_else(|_| master.to_path_buf());
    // If the caller lacks permission to see the running containers, report nothing about them.
    let preview = tree::preview_of(&master, alternates).unwrap_or_default();
    for (name, Behind { name: other, what }) in preview.waits {
        report.warning(&format!(
            "{name} will start after {other} exits, because both use {what}"
        ));
    }
}

/// Warns about `max-io` limits that cannot be applied. Containers would start without them.
fn check_disks(name: &str, sandbox: &Sandbox, report: &mut Report) {
    for path in sandbox.max_io.keys() {
        if let Err(e) = crate::sys::block::disk(path) {
            report.warning(&format!(
                "sandbox {name}: max-io {}: {e}; containers will start without this I/O limit",
                path.display()
            ));
        }
    }
}

/// Returns the `--alternate-config` processes files by sandbox name. Each applies to the preceding
/// `--sandbox` option.
fn alternates(parsed: &Parsed<Opt>, report: &mut Report) -> BTreeMap<String, PathBuf> {
    let mut found = BTreeMap::new();
    let mut sandbox = None;
    for (key, value) in &parsed.options {
        let value = value.clone().unwrap_or_default();
        match (key, &sandbox) {
            (Opt::Sandbox, _) => sandbox = Some(value),
            (Opt::Alternate, Some(name)) => {
                found.insert(name.clone(), value.into());
            }
            (Opt::Alternate, None) => report.error("--alternate-config needs --sandbox NAME before it"),
            _ => {}
        }
    }
    found
}

fn check_sandbox(
    name: &str,
    master: &Master,
    sandbox: &Sandbox,
    processes: &Path,
    taken: &mut Taken,
    report: &mut Report,
) {
    for (key, empty) in [
        ("allow-users", sandbox.allow_users.is_empty()),
        ("allow-groups", sandbox.allow_groups.is_empty()),
    ] {
        if empty {
            report.error(format!("sandbox {name}: {key} is empty, so no container can run; list the allowed IDs in the sandbox file"));
        }
    }
    if let Some(bridged) = &sandbox.bridged_network {
        if let Err(e) = Netlink::route().and_then(|mut n| n.link(&bridged.bridge)) {
            report.error(format!("sandbox {name}: bridged-network: {e}"));
        }
        let hook = bridged.after_setup_command.first().map(Path::new);
        if let Some(hook) = hook.filter(|hook| !hook.is_absolute() || !hook.exists()) {
            let text = format!(
                "after-setup-command: program {} not found; give the absolute path of an existing program",
                hook.display()
            );
            report.error(format!("sandbox {name}: {text}"));
        }
    }
    for key in &sandbox.image_keys {
        if let Err(e) = trust::key(key) {
            report.error(format!("sandbox {name}: image-keys {}: {e}", key.display()));
        }
    }
    let processes: Processes = match config::read(processes) {
        Ok(processes) => processes,
        Err(problems) => return report.error(format!("sandbox {name}: {problems}")),
    };
    for shared in taken.logs.take(name, sandbox, &processes) {
        report.warning(&shared);
    }
    let mut checker = Checker {
        sandbox_name: name,
        master,
        sandbox,
        images: BTreeSet::new(),
        containers: BTreeMap::new(),
        addresses: &mut taken.addresses,
    };
    for (process, entry) in &processes {
        checker.entry(process, entry, report);
    }
}

/// The resources that only one sandbox may use at a time: bridge addresses and output log files.
#[derive(Debug, Default)]
struct Taken {
    addresses: Addresses,
    logs: OutputLogs,
}

struct Checker<'a> {
    sandbox_name: &'a str,
    master: &'a Master,
    sandbox: &'a Sandbox,
    /// Names of the images that were already opened.
    images: BTreeSet<String>,
    /// Cache of parsed container files, by image and path.
    containers: BTreeMap<(String, String), Result<Container, String>>,
    /// The bridge addresses claimed by all sandboxes of the node.
    addresses: &'a mut Addresses,
}

impl Checker<'_> {
    /// Checks one process entry with the same policy functions as `lithos_tree` and `lithos_knot`, so that
    /// all three reject the same configurations.
    fn entry(&mut self, process: &str, entry: &ProcessEntry, report: &mut Report) {
        let place = format!("{}/{process}", self.sandbox_name);
        if entry.standby.is_some() {
            report.warning(&format!("{place}: standby {IDLE_KEY}"));
        }
        if entry.kind == ProcessKind::Daemon && entry.instances == 0 {
            // With zero instances nothing runs, so the image does not have to exist.
            return;
        }
        let mut found = policy::check_image(self.sandbox, &Instance::of(entry, 0));
        found.extend(policy::check_count(entry));
        if !found.is_empty() {
            return found.iter().for_each(|v| report.error(format!("{place}: {v}")));
        }
        if entry.kind == ProcessKind::Command && !is_command_name(process) {
            report.error(format!(
                "{place}: a command name may contain only letters, digits, - and _"
            ));
        }
        let container = match self.container(entry) {
            Ok(container) => container.clone(),
            Err(why) => return report.error(format!("{place}: {why}")),
        };
        if let Some(text) = policy::two_on_one_directory(entry, &container) {
            report.warning(&format!("{place}: {text}"));
        }
        if let Some(advice) = policy::anybody_can_say(self.sandbox, &container) {
            report.warning(&format!("{place}: {advice}"));
        }
        let before = report.seen.len();
        let count = match entry.kind {
            // Surge instances of a rolling update are numbered after the regular ones, and need addresses
            // too.
            ProcessKind::Daemon => entry
                .instances
                .saturating_add(entry.max_surge)
                .min(policy::MOST_INSTANCES),
            ProcessKind::Command => 1,
        };
        for index in 0..count {
            let name = InstanceName::daemon(self.sandbox_name, process, index);
            let instance = Instance::of(entry, index);
            let found = match policy::check(self.sandbox, &container, &instance, &name) {
                Err(found) => found,
                Ok(effective) => {
                    let advice = policy::advise(self.sandbox, entry, &effective);
                    advice.iter().for_each(|v| report.advise(format!("{place}: {v}")));
                    Vec::new()
                }
            };
            found.iter().for_each(|v| report.error(format!("{place}: {v}")));
            let (address, name) = (BridgeAddress::of(self.sandbox, &instance), name.to_string());
            let wanted = address.iter().map(|address| (address, name.as_str()));
            if let Err(found) = self.addresses.take(entry.kind, wanted) {
                report.error(format!("{place}: {found}"));
            }
        }
        for found in policy::check_entry(self.sandbox, entry, &container) {
            report.error(format!("{place}: {found}"));
        }
        if report.seen.len() == before {
            let found = self.start(process, entry, container);
            found.into_iter().for_each(|fault| match fault {
                Fault::Wrong(why) => report.error(format!("{place}: {why}")),
                Fault::Hidden(why) => report.warning(&format!("{place}: cannot be checked: {why}")),
                Fault::Odd(why) => report.warning(&format!("{place}: {why}")),
            });
        }
    }

    fn container(&mut self, entry: &ProcessEntry) -> &Result<Container, String> {
        let key = (entry.image.clone(), entry.config.clone());
        if !self.containers.contains_key(&key) {
            let image = self.open(&entry.image);
            let container = image.and_then(|image| image::read_container(&image.root, &entry.config));
            self.containers.insert(key.clone(), container);
        }
        &self.containers[&key]
    }

    /// Opens an image. The contents of a signed image are fully verified only the first time, and afterwards
    /// only its signature is checked.
    fn open(&mut self, image: &str) -> Result<Image, String> {
        let look = if self.images.insert(image.to_string()) {
            Look::Everything
        } else {
            Look::Signature
        };
        image::open(self.master, self.sandbox, image, look)
    }

    /// Plans the container as `lithos_knot` would, and returns the problems that its start would run into.
    /// Only instance 0 is checked, because all instances have the same problems.
    fn start(&mut self, process: &str, entry: &ProcessEntry, container: Container) -> Vec<Fault> {
        let wrong = |why: String| vec![Fault::Wrong(why)];
        let image = match self.open(&entry.image) {
            Ok(image) => image,
            Err(why) => return wrong(why),
        };
        let loaded = Loaded {
            name: explain::name(self.sandbox_name, process, entry, 0),
            master: self.master.clone(),
            sandbox: self.sandbox.clone(),
            container,
            instance: Instance::of(entry, 0),
            image,
            origin: Origin::default(),
        };
        let design = match loaded.design(&[], None) {
            Ok(design) => design,
            Err(why) => return wrong(why),
        };
        let has_files = !loaded.container.secret_files.is_empty();
        // Only root has access to the key that decrypts secrets.
        let secrets = if nix::unistd::geteuid().is_root() {
            decrypted::open(&loaded).err()
        } else {
            None
        };
        let root = loaded.image.root;
        let mut found = places::look(&design, root, &entry.image, has_files);
        found.extend(secrets.map(Fault::Wrong));
        found
    }
}

/// Returns `true` if `lithos_cmd` accepts `name` as a command name.
fn is_command_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || matches!(c, '-' | '_'))
}
