//! The template `builtin/application`, which hands an application's scheduled processes to lithos.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use common::application::process::is_process_name;
use common::config::write::{to_yaml, to_yaml_with_anchors};
use common::daemon::executable;
use common::dns::hosts::{HIDDEN_FROM, is_hostname};
use common::lithos_config::container::container_file_path;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::processes::StartCheckConfig;
use common::lithos_config::sandbox::HOST_PATH_KEYS;
use common::lithos_config::set_aside::{self, FileProtection};
use common::lithos_config::{ConfiguredProcess, ConfiguredProcessKind, ProcessesFileConfig, SandboxConfig};
use serde_json::{Value, json};
use verwalter_model::application::data::DataAssignment;
use verwalter_model::application::variable_sets::VariableField;
use verwalter_model::application::variables::{
    ApplicationRoleVariables, NETWORK_ROLE, ScheduledProcessEntry,
};

use crate::host::data_directory::DataDirectory;
use crate::host::files::create_dirs;
use crate::host::spare_space;
use crate::network::topology::SavedNetworkState;
use crate::render::RoleRenderError;
use crate::render::builtin_steps::{BuiltinRenderSteps, failed, refused};

/// The time in which the load balancers and Caddy stop using a stopping instance. Changing it restarts containers.
const DRAIN_TIMEOUT_SECS: u32 = 2;
/// After a boot, the services wait this many seconds for a leader's schedule. The data may have been recovered on
/// another node, or migrated by a newer release.
const BOOT_DELAY_OPTION: &str = "--boot-delay=15";

pub(super) fn apply(steps: &mut BuiltinRenderSteps<'_, '_>) -> Result<(), RoleRenderError> {
    let input = steps.session.input;
    let application = input.role.as_str();
    let lithos = executable::sibling("lithos").unwrap_or_else(|_| "lithos".into());
    if !steps.is_dry_run() {
        spare_space::release_if_disk_is_full(&input.storage_dir);
    }
    let no_processes = to_yaml(&ProcessesFileConfig::new()).map_err(refused)?;
    if input.is_removal {
        // The sandbox file may already be gone. The data directory stays.
        let empty = steps
            .write_input("processes.yaml", &no_processes)
            .map_err(refused)?;
        steps
            .run(&lithos, &["switch", "--wait", application, &empty])
            .map_err(failed)?;
        if !steps.is_dry_run() {
            // A leftover hosts file is harmless.
            let _ = fs::remove_file(input.storage_dir.join("hosts").join(application));
        }
        return Ok(());
    }
    let variables: ApplicationRoleVariables = steps.variables()?;
    let hosts = hosts_file(application, &variables).map_err(refused)?;
    let processes = processes_file(&variables).map_err(refused)?;
    let paths = read_host_paths(application).map_err(refused)?;
    let directory = DataDirectory::of(application)
        .ok()
        .filter(|_| !steps.is_dry_run());
    if !steps.is_dry_run() {
        // The daemon renders the network role first, so the network is missing only if that role failed.
        let saved = SavedNetworkState::load(&input.storage_dir).map_err(refused)?;
        if !variables.entries.is_empty()
            && !saved.is_some_and(|saved| saved.topology.has_application(application))
        {
            return Err(refused(format!(
                "the network of {application} is not set up on this node; see the errors of {application} \
                 and {NETWORK_ROLE} in `verwalter status`"
            )));
        }
        prepare_directories(application, &paths, directory.as_ref(), &variables)?;
    }
    steps.write(&paths.hosts_file, &hosts, 0o644).map_err(failed)?;
    write_file_protection(steps, application, &variables).map_err(failed)?;
    let node = input
        .variables
        .get("node")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let data_check = check_data(directory.as_ref(), &variables, node);
    let may_run = data_check.is_ok() && !directory.as_ref().is_some_and(DataDirectory::is_evicted);
    let processes = if may_run { &processes } else { &no_processes };
    let processes = steps.write_input("processes.yaml", processes).map_err(failed)?;
    let mut arguments = vec!["switch"];
    arguments.extend(variables.waits_at_boot.then_some(BOOT_DELAY_OPTION));
    arguments.extend([application, &processes]);
    steps.run(&lithos, &arguments).and(data_check).map_err(failed)?;
    // This comes last, because lithos would create empty volumes for the previous processes file.
    if let (Some(directory), Some(DataAssignment::Retired(reason))) = (directory, variables.data) {
        directory.retire(reason).map_err(failed)?;
    }
    Ok(())
}

fn write_file_protection(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    application: &str,
    variables: &ApplicationRoleVariables,
) -> Result<(), String> {
    let scratch_dir = LithosDirectories::of_this_host().scratch;
    for (name, entry) in &variables.entries {
        let Some(protection) = entry.file_protection.as_ref().filter(|_| !steps.is_dry_run()) else {
            continue;
        };
        check_name(name)?;
        let dir = set_aside::sandbox_dir(&scratch_dir, application);
        create_dirs(&dir, 0o700)
            .map_err(|e| format!("cannot create {}: {e}; check free space", dir.display()))?;
        let file = FileProtection::file(&scratch_dir, application, name);
        steps.write(&file, &json!(protection).to_string(), 0o600)?;
    }
    Ok(())
}

fn prepare_directories(
    application: &str,
    paths: &SandboxConfig,
    directory: Option<&DataDirectory>,
    variables: &ApplicationRoleVariables,
) -> Result<(), RoleRenderError> {
    if let Some(directory) = directory {
        match &variables.data {
            Some(DataAssignment::Active(data)) => directory
                .require_volumes(&data.volumes)
                .and_then(|()| directory.activate(data)),
            _ => directory
                .require_volumes(&BTreeSet::new())
                .and_then(|()| directory.create()),
        }
        .map_err(failed)?;
        let recorded = match &variables.data {
            Some(DataAssignment::Active(data)) => directory
                .set_required_checkpoint(data.checkpoint)
                .and_then(|()| directory.outdate_other_copies(data)),
            _ => directory.set_required_checkpoint(None),
        };
        // A node with a full disk must still apply its role.
        if let Err(reason) = recorded {
            common::report!("warning: {reason}");
        }
    }
    let data_dir = paths.data_dir();
    for dir in data_dir.into_iter().chain(paths.hosts_file.parent()) {
        // lithos creates each volume in the data directory, and gives it to the container's user.
        create_dirs(dir, 0o755).map_err(|e| {
            failed(format!(
                "cannot create {}: {e}; check free space and permissions",
                dir.display()
            ))
        })?;
    }
    // A directory with another name may be shared with other programs of the host.
    if let Some(dir) = data_dir.filter(|dir| dir.ends_with(application)) {
        close_to_other_users(dir).map_err(failed)?;
    }
    Ok(())
}

/// Fails if services would run with outdated data, as after the server was reset to an old disk image.
fn check_data(
    directory: Option<&DataDirectory>,
    variables: &ApplicationRoleVariables,
    node: &str,
) -> Result<(), String> {
    let is_running =
        |entry: &ScheduledProcessEntry| entry.kind != ConfiguredProcessKind::Command && entry.instances > 0;
    match (directory, &variables.data) {
        (Some(directory), Some(DataAssignment::Active(data)))
            if variables.entries.values().any(is_running) =>
        {
            directory.require_checkpoint(data.checkpoint, node)?;
            directory.verify(&directory.path, data.generation, &BTreeSet::new())
        }
        _ => Ok(()),
    }
}

/// The group keeps its permissions, so that an operator can admit a backup program.
fn close_to_other_users(dir: &Path) -> Result<(), String> {
    fs::metadata(dir)
        .and_then(|metadata| {
            fs::set_permissions(
                dir,
                Permissions::from_mode(metadata.permissions().mode() & !0o007),
            )
        })
        .map_err(|e| {
            format!(
                "cannot close {} to other users: {e}; check that root owns it and can write to it",
                dir.display()
            )
        })
}

fn read_host_paths(application: &str) -> Result<SandboxConfig, String> {
    let lithos = LithosDirectories::of_this_host();
    let paths = lithos.read_sandbox(application, HOST_PATH_KEYS)?;
    // This check protects /etc/hosts, which is the default of `hosts-file`.
    if !paths.hosts_file.is_absolute() || !paths.hosts_file.ends_with(Path::new("hosts").join(application)) {
        return Err(format!(
            "{}: an application needs its own hosts file; set `hosts-file: /var/lib/verwalter/hosts/{application}`",
            lithos.sandbox_file(application).display()
        ));
    }
    Ok(paths)
}

fn check_name(name: &str) -> Result<(), String> {
    if is_process_name(name) {
        return Ok(());
    }
    Err(format!(
        "invalid process name {name:?}; use lowercase letters, digits, \"-\" and \"_\""
    ))
}

/// Each service also has the name that Compose gives to its first container.
pub(super) fn hosts_file(application: &str, variables: &ApplicationRoleVariables) -> Result<String, String> {
    let mut text = String::from("127.0.0.1 localhost\n");
    for (service, address) in &variables.hosts {
        check_name(service)?;
        if variables.aliases.contains_key(service) {
            continue;
        }
        text += &format!("{address} {service}");
        for (alias, _) in variables.aliases.iter().filter(|(_, target)| *target == service) {
            if !is_hostname(alias) {
                return Err(format!("invalid alias {alias:?}; use letters, digits and _.-"));
            }
            text += &format!(" {alias}");
        }
        let container_name = format!("{application}-{service}-1");
        if !variables.hosts.contains_key(&container_name) && !variables.aliases.contains_key(&container_name)
        {
            text += &format!(" {container_name}");
        }
        if let Some(sources) = variables.hidden_from.get(service) {
            text += HIDDEN_FROM;
            text.extend(sources.iter().map(|byte| format!(" {byte}")));
        }
        text.push('\n');
    }
    Ok(text)
}

/// Generates the processes file. A variable set appears only once, because the file's size is limited.
pub(super) fn processes_file(variables: &ApplicationRoleVariables) -> Result<String, String> {
    let mut processes = ProcessesFileConfig::new();
    for (name, entry) in &variables.entries {
        processes.insert(name.clone(), configured_process(variables, entry)?);
    }
    for (name, image) in &variables.stopped_images {
        let entry = ScheduledProcessEntry {
            kind: ConfiguredProcessKind::Daemon,
            image: image.clone(),
            process: name.clone(),
            ..ScheduledProcessEntry::default()
        };
        processes.insert(name.clone(), configured_process(variables, &entry)?);
    }
    let sets = Vec::from_iter(variables.variable_sets.values().map(|set| &set.values));
    to_yaml_with_anchors(&processes, &sets)
}

fn configured_process(
    variables: &ApplicationRoleVariables,
    entry: &ScheduledProcessEntry,
) -> Result<ConfiguredProcess, String> {
    // The struct is spelled out, so that a new setting does not compile until it is passed to lithos.
    let ScheduledProcessEntry {
        kind,
        image,
        process,
        has_private_config,
        instances,
        addresses,
        surge,
        keeps_surge,
        drains,
        restarts_unhealthy,
        start_check,
        stays_exited,
        revision,
        recreation,
        release,
        timer,
        after,
        memory,
        stops_first: _,
        awaits_exits: _,
        // `write_file_protection` passes this setting.
        file_protection: _,
        environ,
        secrets,
        secret_variables,
        variable_sets,
    } = entry.clone();
    check_name(&process)?;
    let mut configured = ConfiguredProcess {
        kind,
        image,
        config: container_file_path(&process, has_private_config),
        instances,
        ip_addresses: addresses.into_iter().map(IpAddr::V4).collect(),
        keep_files: kind == ConfiguredProcessKind::Daemon,
        max_surge: surge.into(),
        keep_surge: keeps_surge,
        drain_timeout: (surge || drains).then_some(DRAIN_TIMEOUT_SECS),
        restart_unhealthy: restarts_unhealthy,
        start_check: start_check.map(|check| StartCheckConfig {
            await_response: check.awaits_response,
            await_success: check.awaits_success,
            port: check.port,
            urls: check.urls,
            served_urls: check.served_urls,
            any_status: check.accepts_any_status,
        }),
        restart_on_success: !stays_exited,
        revision,
        recreation,
        release,
        timer,
        after,
        memory_limit: memory,
        environ,
        secret_environ: secrets,
        secret_variables,
        ..ConfiguredProcess::default()
    };
    for digest in variable_sets {
        let set = variables.variable_sets.get(&digest).ok_or_else(|| {
            format!("the schedule lacks the variable set {digest:?} of {process}; deploy a new release")
        })?;
        let values = match set.field {
            VariableField::Environ => &mut configured.environ,
            VariableField::Secrets => &mut configured.secret_environ,
            VariableField::SecretVariables => &mut configured.secret_variables,
        };
        values.extend(set.values.clone());
    }
    Ok(configured)
}
