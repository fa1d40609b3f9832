//! Implements `lithos_check --explain`, which prints how `lithos_knot` would set up a container without
//! starting it.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::{
    self, ConfiguredProcess, ConfiguredProcessKind, LithosMasterConfig, ProcessesFileConfig, SandboxConfig,
};
use crate::instance::{ContainerInstanceConfig, ContainerInstanceName};
use crate::knot::planning::load;
use crate::policy;

/// The container name of a one-off command includes the PID of its `lithos_cmd` process. `lithos_check
/// --explain` starts no process, so it shows this value as the PID.
const PLACEHOLDER_COMMAND_PID: u32 = 0;

/// Describes the setup of the container `name` (`SANDBOX/PROCESS` or `SANDBOX/PROCESS.NUMBER`), one setting
/// per line.
///
/// `alternate` is a processes file (the list of services to run) to read instead of the sandbox's current
/// one. An error is a single line that names the faulty file or container.
pub fn explain(master_path: &Path, name: &str, alternate: Option<&PathBuf>) -> Result<String, String> {
    let master: LithosMasterConfig = config::read(master_path).map_err(|e| e.to_string())?;
    let (sandbox_name, rest) = name
        .split_once('/')
        .ok_or_else(|| format!("--explain {name:?}: expected SANDBOX/PROCESS or SANDBOX/PROCESS.NUMBER"))?;
    let file = master.sandbox_file(sandbox_name, master_path);
    let sandbox: SandboxConfig = config::read(&file).map_err(|e| e.to_string())?;
    let path = match alternate {
        Some(path) => path.clone(),
        None => master.processes_file(sandbox_name, &sandbox, master_path),
    };
    let processes: ProcessesFileConfig = config::read(&path).map_err(|e| e.to_string())?;
    let (process, entry, index) = find_process(&processes, rest).ok_or_else(|| {
        let all: Vec<&str> = processes.keys().map(String::as_str).collect();
        let all = all.join(", ");
        format!(
            "--explain {name:?}: no such process in {}; available processes: {all}",
            path.display()
        )
    })?;
    let instance_name = self::container_name(sandbox_name, process, entry, index);
    let instance = ContainerInstanceConfig::from_entry(entry, index);
    let loaded = load::load(master_path, &instance_name.to_string(), &instance.to_json())
        .map_err(|e| format!("{instance_name}: {e}"))?;
    let spec = loaded
        .build_spec(&[], None)
        .map_err(|e| format!("{instance_name}: {e}"))?;
    Ok(format!(
        "{spec}{}",
        describe_host_settings(&loaded, &instance_name, entry)
    ))
}

/// Returns the container name of instance number `index` of the processes file entry `entry`.
pub fn container_name(
    sandbox: &str,
    process: &str,
    entry: &ConfiguredProcess,
    index: u32,
) -> ContainerInstanceName {
    match entry.kind {
        ConfiguredProcessKind::Daemon | ConfiguredProcessKind::Job => {
            ContainerInstanceName::daemon(sandbox, process, index)
        }
        ConfiguredProcessKind::Command => {
            ContainerInstanceName::command(sandbox, process, PLACEHOLDER_COMMAND_PID)
        }
    }
}

/// Looks up `name` in the processes file `processes`. Returns the process name, its entry in the file and the
/// instance number.
///
/// `web.1` means instance 1 of `web`, unless a process is literally named `web.1`.
fn find_process<'a>(
    processes: &'a ProcessesFileConfig,
    name: &str,
) -> Option<(&'a str, &'a ConfiguredProcess, u32)> {
    if let Some((key, entry)) = processes.get_key_value(name) {
        return Some((key, entry, 0));
    }
    let (process, number) = name.rsplit_once('.')?;
    let (key, entry) = processes.get_key_value(process)?;
    Some((key, entry, number.parse().ok()?))
}

/// Describes the settings that apply outside the container, such as its log file, state directory, cgroup and
/// secrets.
fn describe_host_settings(
    loaded: &load::LoadedContainerConfig,
    name: &ContainerInstanceName,
    entry: &ConfiguredProcess,
) -> String {
    let (master, container) = (&loaded.master, &loaded.container);
    let mut text = format!(
        "image {} config {}\nlog {}\nstate {}\n",
        loaded.instance.image,
        loaded.instance.config,
        loaded.output_log().display(),
        master.state_dir().join(name.to_string()).display(),
    );
    // Writing to a `String` cannot fail.
    let _ = match &master.cgroup_name {
        Some(slice) if loaded.sandbox.is_copy() => writeln!(
            text,
            "cgroup {slice}/{}/{}",
            sys::cgroup::COPIES_SLICE,
            name.scope()
        ),
        Some(slice) => writeln!(text, "cgroup {slice}/{}", name.scope()),
        None => writeln!(text, "cgroup none"),
    };
    let _ = match entry.kind {
        ConfiguredProcessKind::Daemon => writeln!(
            text,
            "instances {} restart-timeout {:?}",
            entry.instances,
            Duration::from_millis(container.restart_timeout)
        ),
        ConfiguredProcessKind::Job => writeln!(text, "run once when the entry appears or changes"),
        ConfiguredProcessKind::Command => {
            writeln!(text, "run by lithos cmd {} {}", name.sandbox, name.process)
        }
    };
    let names: Vec<&str> = container.secret_environ.keys().map(String::as_str).collect();
    if !names.is_empty() {
        let _ = writeln!(text, "secret environ {}", names.join(" "));
    }
    for name in container.secret_files.keys() {
        let _ = writeln!(text, "secret file {}/{name} ro mode=400", policy::SECRETS_DIR);
    }
    text
}
