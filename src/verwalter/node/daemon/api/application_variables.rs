//! Lists the variables of an application's current release for the web UI. The response has only their names, and
//! never a plain or encrypted value.

use std::collections::{BTreeMap, BTreeSet};

use cluster::http::HttpResponse;
use common::application::process::{RUN_COMMAND_PREFIX, ReleaseProcesses};
use common::application::secret_file_id;
use common::lithos_config::container::{LithosContainerConfig, container_file_path};
use serde_derive::Serialize;
use serde_json::{Value, json};
use sys::path::ConfinedRootDir;
use verwalter_model::application::variable_sets;
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use crate::daemon::VerwalterDaemon;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum VariableKind {
    Plain,
    Secret,
    /// The name is the path of an encrypted file in the project.
    SecretFile,
}

pub fn list(daemon: &VerwalterDaemon, application: &str) -> Result<HttpResponse, HttpResponse> {
    let schedule = daemon.network.exchange().last();
    let rollout =
        schedule.and_then(|schedule| RoleRolloutProgress::for_role(schedule.data(), application).ok()?);
    let rollout = rollout.unwrap_or_default();
    let releases = daemon.distribution.versions().get(application);
    let release = [rollout.from, rollout.to]
        .into_iter()
        .find_map(|version| Some((releases?.get(&version)?.to_value(), version)));
    let Some((Value::Object(variables), version)) = release else {
        return Ok(HttpResponse::json(
            &json!({"version": null, "variables": [], "is_complete": true}),
        ));
    };
    let mut processes = variable_sets::unpack(&variables)
        .map_err(|e| HttpResponse::error(500, &format!("cannot read release {version}: {e}")))?;
    // vagga generates these commands, with the variables of the services.
    processes.retain(|name, _| !name.starts_with(RUN_COMMAND_PREFIX));
    let is_complete = add_image_variables(application, &mut processes);
    Ok(HttpResponse::json(
        &json!({"version": version, "variables": describe(&processes), "is_complete": is_complete}),
    ))
}

/// Adds the names from each process's container file, which has the `environment` of the Compose file. Returns false
/// if a file is missing, for example because the image has not reached this node.
fn add_image_variables(application: &str, processes: &mut ReleaseProcesses) -> bool {
    let Ok(sandbox) = SandboxImageSettings::read(application) else {
        return false;
    };
    let mut is_complete = true;
    for (name, process) in processes {
        let image = ConfinedRootDir::open(sandbox.image_dir.join(&process.image));
        let file =
            image.and_then(|image| LithosContainerConfig::read(&image, container_file_path(name, true)));
        is_complete &= file.is_ok();
        let names = file.unwrap_or_default().environ.into_keys();
        let plain = names.filter(|name| !process.secrets.contains_key(name));
        process.environ.extend(plain.map(|name| (name, String::new())));
    }
    is_complete
}

fn describe(processes: &ReleaseProcesses) -> Vec<Value> {
    let mut users: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for (name, process) in processes {
        let plain = process.environ.keys();
        let plain = plain.map(|variable| (variable.clone(), VariableKind::Plain));
        let secrets = process.secrets.keys().chain(process.secret_variables.keys());
        let secrets = secrets.map(|id| match secret_file_id::path(id) {
            Some(path) => (path, VariableKind::SecretFile),
            None => (id.clone(), VariableKind::Secret),
        });
        for variable in plain.chain(secrets) {
            users.entry(variable).or_default().insert(name);
        }
    }
    let described = users
        .into_iter()
        .map(|((name, kind), processes)| json!({"name": name, "kind": kind, "processes": processes}));
    described.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_variable_is_listed_once_without_its_value() {
        let processes = json!({
            "web": {"environ": {"MODE": "live"}, "secrets": {"KEY": "v2:a"}},
            "worker": {"secret_variables": {"KEY": "v2:a", "file..env-part0": "v2:b", "file..env-part1": "v2:c"}},
        });
        assert_eq!(
            describe(&serde_json::from_value(processes).unwrap()),
            [
                json!({"name": ".env", "kind": "secret_file", "processes": ["worker"]}),
                json!({"name": "KEY", "kind": "secret", "processes": ["web", "worker"]}),
                json!({"name": "MODE", "kind": "plain", "processes": ["web"]}),
            ]
        );
    }
}
