//! The plan of `verwalter new`: the differences between the cluster and the configuration that will be deployed.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::Serialize;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::distribution::messages::DeployPreflightResponse;
use verwalter_model::distribution::revisions::{
    ConfigChange, ConfigListings, changes, is_replaced_by, part_digests,
};
use verwalter_model::distribution::sandbox_rules::ApplicationSettingsByName;

/// The local configuration, including the files that the command has yet to write.
pub struct DesiredConfiguration {
    pub listings: ConfigListings,
    pub applications: ApplicationSettingsByName,
    pub startup_fingerprints: BTreeMap<String, u64>,
    /// The paths of the files that the command changes, relative to the directory.
    pub edited_files: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub struct ConfigurationPlan {
    application: String,
    files: BTreeMap<String, ConfigChange>,
    domains: Vec<SettingChange>,
    data_nodes: Vec<SettingChange>,
    /// The applications whose containers need a restart. The command restarts only `application`.
    restarts: BTreeSet<String>,
}

#[derive(Debug, Serialize)]
struct SettingChange {
    name: String,
    from: Option<String>,
    to: Option<String>,
}

impl ConfigurationPlan {
    pub fn new(
        application: &str,
        desired: &DesiredConfiguration,
        cluster: &DeployPreflightResponse,
    ) -> ConfigurationPlan {
        let mut before = part_digests(&cluster.directories);
        before.retain(|part, _| is_replaced_by(part, &desired.listings));
        let mut after = part_digests(&desired.listings);
        after.extend(
            desired
                .edited_files
                .iter()
                .map(|path| (path.clone(), String::new())),
        );
        let mut plan = ConfigurationPlan {
            application: application.into(),
            files: changes(&before, &after),
            ..ConfigurationPlan::default()
        };
        if let Some(active) = &cluster.configuration {
            plan.domains = compare(&routes(&active.applications), &routes(&desired.applications));
            plan.data_nodes = compare(
                &data_nodes(&active.applications),
                &data_nodes(&desired.applications),
            );
            let mut sandboxes = changes(&active.startup_fingerprints, &desired.startup_fingerprints);
            sandboxes.retain(|_, change| *change == ConfigChange::Change);
            plan.restarts = sandboxes
                .into_keys()
                .chain(active.pending_restarts.clone())
                .collect();
        }
        plan
    }

    pub fn text(&self) -> String {
        let files = self.files.iter().map(|(path, change)| match change {
            ConfigChange::Add => format!("add {path}"),
            ConfigChange::Change => format!("change {path}"),
            ConfigChange::Remove => format!("remove {path}"),
        });
        let domains = self.domains.iter().map(|domain| domain.text("route"));
        let data_nodes = self.data_nodes.iter().map(|node| node.text("data node of"));
        let restarts = self.restarts.iter().map(|name| {
            if *name == self.application {
                format!("restart the services of {name} with the changed sandbox")
            } else {
                format!("{name} will need `vagga restart --on {name}`")
            }
        });
        let lines = Vec::from_iter(files.chain(domains).chain(data_nodes).chain(restarts));
        if lines.is_empty() {
            return "Plan: no changes".into();
        }
        format!("Plan:\n  {}", lines.join("\n  "))
    }
}

impl SettingChange {
    fn text(&self, subject: &str) -> String {
        let name = &self.name;
        match (&self.from, &self.to) {
            (_, None) => format!("remove {subject} {name}"),
            (None, Some(to)) => format!("{subject} {name}: {to}"),
            (Some(from), Some(to)) => format!("{subject} {name}: {to} instead of {from}"),
        }
    }
}

fn compare(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Vec<SettingChange> {
    let change = |name| SettingChange {
        from: before.get(&name).cloned(),
        to: after.get(&name).cloned(),
        name,
    };
    changes(before, after).into_keys().map(change).collect()
}

/// Returns the destination of each domain, as `APPLICATION` or `APPLICATION/SERVICE`.
fn routes(applications: &ApplicationSettingsByName) -> BTreeMap<String, String> {
    let mut routes = BTreeMap::new();
    for (name, settings) in applications {
        for (domain, service) in &settings.domains {
            routes.insert(
                domain.clone(),
                format!("{name}/{service}").trim_end_matches('/').into(),
            );
        }
    }
    routes
}

fn data_nodes(applications: &ApplicationSettingsByName) -> BTreeMap<String, String> {
    let entry =
        |(name, settings): (&String, &ApplicationSettings)| Some((name.clone(), settings.data.clone()?));
    applications.iter().filter_map(entry).collect()
}
