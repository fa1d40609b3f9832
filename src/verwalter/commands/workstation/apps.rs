//! `verwalter apps`, which lists and removes applications.

use common::cli::{CliProgramSpec, options};
use serde_json::json;
use verwalter_model::application::health::ApplicationState;
use verwalter_model::application::sites::whole_domains;
use verwalter_model::failure::{CommandResult, run_command};

use super::apply::apply_change;
use super::flags::{APP, ChangeOptions, ClusterOption, ListOptions, YES, configuring_program};
use super::{active_configuration, print_list};
use crate::cluster_directory::apply::{ConfigurationChange, PendingClusterFile};
use crate::cluster_directory::key_files;

options! {
    enum Command {
        /// List the applications with their states (default)
        "list" => List(ListOptions),
        /// Stop an application and delete its releases. Its volumes stay on the nodes
        "remove" => Remove(RemoveOptions),
    }
}

options! {
    struct RemoveOptions {
        cluster: ClusterOption,
        yes: bool = YES,
        change: ChangeOptions,
        application: String = APP,
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter apps remove shop"],
    ..configuring_program::<Command>(
        "verwalter apps",
        "lists and removes applications. `verwalter new` creates one",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |command| match command {
        Command::List(options) => list(options),
        Command::Remove(options) => remove(options),
    })
}

fn list(options: ListOptions) -> CommandResult {
    let active = active_configuration(&options.cluster.select()?)?;
    let rows = active.applications.iter().map(|(name, settings)| {
        let summary = active.summaries.get(name);
        let state = summary.map_or(ApplicationState::Unknown, |summary| summary.state);
        let domains = Vec::from_iter(whole_domains(&settings.domains));
        json!({
            "name": name,
            "state": if options.json { json!(state) } else { json!(state.to_string()) },
            "version": summary.and_then(|summary| summary.version.as_ref()),
            "data": settings.data,
            "maintenance": settings.maintenance.is_some(),
            "domains": domains,
        })
    });
    print_list(
        options.json,
        ["name", "state", "version", "data", "maintenance", "domains"],
        rows.collect(),
    )
}

fn remove(options: RemoveOptions) -> CommandResult {
    let cluster = &options.cluster.select()?;
    let application = options.application.as_str();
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
    apply_change(&options.change, cluster, change, !options.yes)
}
