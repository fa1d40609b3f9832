//! `verwalter apps`, which lists and removes applications.

use common::cli::CliSubcommandSpec;
use serde_json::json;
use verwalter_model::application::health::ApplicationState;
use verwalter_model::application::sites::whole_domains;
use verwalter_model::failure::{CommandResult, run_command};

use super::apply::apply_change;
use super::flags::{
    APP, CLUSTER, DRY_RUN, FORCE, WorkstationArgs, WorkstationOption, WorkstationProgram, YES,
    configuring_program, list_command,
};
use super::{active_configuration, print_list, select_cluster};
use crate::cluster_directory::apply::{ConfigurationChange, OwnedCluster, PendingClusterFile};
use crate::cluster_directory::key_files;

pub const TOOL: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter apps remove shop"],
    commands: &[
        list_command("List the applications with their states (default)"),
        CliSubcommandSpec {
            name: "remove",
            about: "Stop an application and delete its releases. Its volumes stay on the nodes",
            flags: &[CLUSTER, YES, DRY_RUN, FORCE],
            positionals: &[APP],
        },
    ],
    ..configuring_program(
        "verwalter apps",
        "lists and removes applications. `verwalter new` creates one",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        let cluster = select_cluster(&parsed)?;
        match parsed.positional(0) {
            "remove" => remove(&parsed, &cluster, parsed.positional(1)),
            _ => list(&parsed, &cluster),
        }
    })
}

fn list(parsed: &WorkstationArgs, cluster: &OwnedCluster) -> CommandResult {
    let active = active_configuration(cluster)?;
    let rows = active.applications.iter().map(|(name, settings)| {
        let summary = active.summaries.get(name);
        let state = summary.map_or(ApplicationState::Unknown, |summary| summary.state);
        let domains = Vec::from_iter(whole_domains(&settings.domains));
        json!({
            "name": name,
            "state": if parsed.has(WorkstationOption::Json) { json!(state) } else { json!(state.to_string()) },
            "version": summary.and_then(|summary| summary.version.as_ref()),
            "data": settings.data,
            "maintenance": settings.maintenance.is_some(),
            "domains": domains,
        })
    });
    print_list(
        parsed,
        ["name", "state", "version", "data", "maintenance", "domains"],
        rows.collect(),
    )
}

fn remove(parsed: &WorkstationArgs, cluster: &OwnedCluster, application: &str) -> CommandResult {
    // After an interrupted removal, only the nodes have the application.
    if !cluster.fetch()?.application_data.contains_key(application) {
        cluster.sandbox(application)?;
    }
    let mut files = vec![PendingClusterFile::new(cluster.sandbox_path(application), None)];
    // A later application with this name must not inherit the keys.
    for (name, mut key) in key_files::read_all(&cluster.directory)? {
        if key.applications.iter().any(|granted| granted == application) {
            key.applications.retain(|granted| granted != application);
            let mut file = PendingClusterFile::read(key_files::path(&cluster.directory, &name))?;
            file.set(&["applications"], key.applications)?;
            files.push(file);
        }
    }
    let change = ConfigurationChange {
        files,
        removed_application: Some(application.into()),
        ..ConfigurationChange::default()
    };
    apply_change(parsed, cluster, change)
}
