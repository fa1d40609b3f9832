//! The template `builtin/application`, which hands an application's scheduled processes to lithos.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use common::application::process::is_process_name;
use common::daemon::executable;
use common::dns::hosts::{HIDDEN_FROM, is_hostname};
use common::lithos_config::host_resources::SandboxHostPaths;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::set_aside::{self, FileProtection};
use serde_json::{Value, json};
use verwalter_model::application::data::DataAssignment;
use verwalter_model::application::variable_sets::VariableField;
use verwalter_model::application::variables::{
    ApplicationRoleVariables, NETWORK_ROLE, ScheduledProcessEntry, ScheduledProcessKind,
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
    if input.is_removal {
        // The sandbox file may already be gone. The data directory stays.
        let empty = steps.write_input("processes.yaml", "{}\n").map_err(refused)?;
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
    let hosts = hosts_file(&variables).map_err(refused)?;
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
    let processes = if may_run { &processes } else { "{}\n" };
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
    paths: &SandboxHostPaths,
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
    let data_dir = paths.writable_paths.get(Path::new("/")).map(|dir| dir.as_path());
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
        |entry: &ScheduledProcessEntry| entry.kind != ScheduledProcessKind::Command && entry.instances > 0;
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

fn read_host_paths(application: &str) -> Result<SandboxHostPaths, String> {
    let path = LithosDirectories::of_this_host().sandbox_file(application);
    let paths = SandboxHostPaths::read(&path)?;
    // This check protects /etc/hosts, which is the default of `hosts-file`.
    if !paths.hosts_file.is_absolute() || !paths.hosts_file.ends_with(Path::new("hosts").join(application)) {
        return Err(format!(
            "{}: an application needs its own hosts file; set `hosts-file: /var/lib/verwalter/hosts/{application}`",
            path.display()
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

pub(super) fn hosts_file(variables: &ApplicationRoleVariables) -> Result<String, String> {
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
        if let Some(sources) = variables.hidden_from.get(service) {
            text += HIDDEN_FROM;
            text.extend(sources.iter().map(|byte| format!(" {byte}")));
        }
        text.push('\n');
    }
    Ok(text)
}

/// Generates the processes file. All values are written as JSON, which is valid YAML and keeps every string as
/// text. A variable set appears once, with an anchor, because the file's size is limited.
pub(super) fn processes_file(variables: &ApplicationRoleVariables) -> Result<String, String> {
    let (mut entries, mut anchors) = (Vec::new(), BTreeSet::new());
    let stopped = BTreeMap::from_iter(variables.stopped_images.iter().map(|(name, image)| {
        let entry = ScheduledProcessEntry {
            kind: ScheduledProcessKind::Daemon,
            image: image.clone(),
            process: name.clone(),
            ..ScheduledProcessEntry::default()
        };
        (name.clone(), entry)
    }));
    for (name, entry) in variables.entries.iter().chain(&stopped) {
        check_name(&entry.process)?;
        let settings = entry_settings(entry);
        let settings = settings
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(_, value)| !value.is_null());
        let mut lines = Vec::from_iter(settings.map(|(key, value)| format!("{key:?}: {value}")));
        lines.extend(variable_lines(variables, entry, &mut anchors)?);
        entries.push(format!(
            "\n  {}: {{\n    {}\n  }}",
            json!(name),
            lines.join(",\n    ")
        ));
    }
    let mut text = String::new();
    for character in format!("{{{}}}\n", entries.join(",")).chars() {
        // JSON leaves these characters unescaped, but YAML rejects them or reads them as line breaks.
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                text += &format!("\\u{:04x}", u32::from(character));
            }
            _ => text.push(character),
        }
    }
    Ok(text)
}

/// Returns the keys with the variables of `entry`. `anchors` has the positions of the sets that are already written.
fn variable_lines(
    variables: &ApplicationRoleVariables,
    entry: &ScheduledProcessEntry,
    anchors: &mut BTreeSet<usize>,
) -> Result<Vec<String>, String> {
    if let Some(digest) = entry
        .variable_sets
        .iter()
        .find(|digest| !variables.variable_sets.contains_key(*digest))
    {
        return Err(format!(
            "the schedule lacks the variable set {digest:?} of {}; deploy a new release",
            entry.process
        ));
    }
    let mut lines = Vec::new();
    for (key, field, own) in [
        ("environ", VariableField::Environ, &entry.environ),
        ("secret-environ", VariableField::Secrets, &entry.secrets),
        (
            "secret-variables",
            VariableField::SecretVariables,
            &entry.secret_variables,
        ),
    ] {
        let mut sets = Vec::new();
        for (position, (digest, set)) in variables.variable_sets.iter().enumerate() {
            if set.field == field && entry.variable_sets.contains(digest) {
                sets.push(if anchors.insert(position) {
                    format!("&set{position} {}", flow_mapping(&set.values))
                } else {
                    format!("*set{position}")
                });
            }
        }
        if !sets.is_empty() {
            lines.push(format!(
                "{key:?}: {{<<: [{}, {}]}}",
                sets.join(", "),
                flow_mapping(own)
            ));
        } else if !own.is_empty() {
            lines.push(format!("{key:?}: {}", flow_mapping(own)));
        }
    }
    Ok(lines)
}

/// Unlike compact JSON, YAML needs a space after each colon.
fn flow_mapping(values: &BTreeMap<String, String>) -> String {
    format!("{:#}", json!(values))
}

fn entry_settings(entry: &ScheduledProcessEntry) -> Value {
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
        memory,
        stops_first: _,
        awaits_exits: _,
        // `write_file_protection` passes this setting.
        file_protection: _,
        // `variable_lines` writes the variables.
        environ: _,
        secrets: _,
        secret_variables: _,
        variable_sets: _,
    } = entry;
    let config_dir = if *has_private_config {
        "/.lithos/config"
    } else {
        "/config"
    };
    let start_check = start_check.as_ref().map(|check| {
        let mut value =
            json!({"await-response": check.awaits_response, "port": check.port, "urls": check.urls});
        if !check.served_urls.is_empty() {
            value["served-urls"] = json!(check.served_urls);
        }
        if check.awaits_success {
            value["await-success"] = true.into();
        }
        if check.accepts_any_status {
            value["any-status"] = true.into();
        }
        value
    });
    json!({
        "kind": kind,
        "image": image,
        "config": format!("{config_dir}/{process}.yaml"),
        "instances": instances,
        "ip-addresses": addresses,
        "keep-files": (*kind == ScheduledProcessKind::Daemon).then_some(true),
        "max-surge": surge.then_some(1),
        "keep-surge": keeps_surge.then_some(true),
        "drain-timeout": (*surge || *drains).then_some(DRAIN_TIMEOUT_SECS),
        "restart-unhealthy": restarts_unhealthy.then_some(true),
        "start-check": start_check,
        "restart-on-success": stays_exited.then_some(false),
        "revision": revision,
        "recreation": recreation,
        "release": release,
        "memory-limit": memory,
    })
}
