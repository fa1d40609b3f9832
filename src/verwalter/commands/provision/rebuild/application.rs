//! Restores the volumes of one application, and then starts the release that fits them, without jobs.

use std::process::Command;
use std::time::Duration;

use common::cli::output::{print_line, print_stderr};
use common::daemon::executable;
use common::escape::shell_quote;
use common::secrets::openssh;
use verwalter_model::application::data::RestoreDetails;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::distribution::manifest::{ReleaseManifest, generate_version_name};
use verwalter_model::distribution::messages::ApplicationReleaseHistory;
use verwalter_model::distribution::release::{Release, repeatable_variables};
use verwalter_model::distribution::release_rules::decode_processes;
use verwalter_model::distribution::rollback_secrets::SecretDifferences;
use verwalter_node::cluster_backup::contents::SavedRelease;

use super::{ClusterRebuild, is_finished};
use crate::cluster_directory::{fetch_json, fetch_preflight};
use crate::deploy::payload::{sign_manifest, signing_time_secs};
use crate::deploy::{DeployOptions, redeploy};
use crate::provision::wait::wait_until;

const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The exit code of `verwalter recover` if no destination has a backup.
const EXIT_NO_BACKUP: i32 = 3;

/// Returns whether data from the release `written_by` predates the jobs that `saved` has run. `written_by` is
/// empty for the backup from before a first release.
fn lacks_migrations(written_by: &str, saved: &SavedRelease) -> bool {
    let release = saved.manifest.release();
    let has_run_jobs = release.kind.restored_version().is_none() && !release.skips_jobs;
    has_run_jobs && saved.follows(written_by)
}

impl ClusterRebuild<'_> {
    pub(super) fn restore_application(
        &self,
        name: &str,
        settings: &ApplicationSettings,
    ) -> Result<(), String> {
        if settings.copy_of.is_some() {
            print_line(&format!("{name} is a copy, which its next deployment fills"));
            return Ok(());
        }
        let Some(release) = self.contents.releases.get(name) else {
            print_line(&format!(
                "{name}: the backup has no release; if it had volumes, run `verwalter recover {name}` before you deploy it"
            ));
            return Ok(());
        };
        let (saved, connection, key) = (
            &release.manifest,
            self.cluster.connection()?,
            self.cluster.inventory.load_owner_key()?,
        );
        if fetch_preflight(connection, &key, name)?.newest.is_none() {
            if is_finished(self.source) {
                return Ok(());
            }
            if !settings.replica_nodes.is_empty() {
                return Err(format!(
                    "it was not started, because replicated volumes need the database's own recovery; set `replica-nodes` \
                     and `data` in {} to the new nodes, run `verwalter apply`, deploy it, and import the data that \
                     `vagga restore --from {name}` downloads",
                    self.cluster.sandbox_path(name).display()
                ));
            }
            if decode_processes(saved)?
                .iter()
                .flatten()
                .any(|(_, process)| process.has_volume)
            {
                self.recover_volumes(name, settings)?;
            }
            self.source.verwalter(
                &format!("cluster-backup install-images {}", shell_quote(name)),
                "",
            )?;
            for service in saved.release().stopped_services {
                print_line(&format!(
                    "{name}: {service} was stopped; the rebuild starts it again"
                ));
            }
        }
        let preflight = fetch_preflight(connection, &key, name)?;
        let history: ApplicationReleaseHistory =
            fetch_json(connection, &key, &format!("/v1/history/{name}"))?;
        let restore = history.status.data.and_then(|mut data| data.restores.pop());
        let has_restored = restore.is_some();
        let mut data = restore.unwrap_or_default().details;
        if preflight.newest.is_none() {
            data.release.require_known_schema(&format!(
                "deploy the code that fits it with `vagga deploy --on {name}`"
            ))?;
        }
        let written_by = data.release.version.clone();
        let is_outdated = has_restored && lacks_migrations(&written_by, release);
        let of_backup = release
            .of_backup
            .as_ref()
            .filter(|earlier| is_outdated && earlier.version == written_by);
        let code = match &preflight.newest {
            Some(newest) => newest.clone(),
            None if written_by.is_empty() => saved.clone(),
            None => {
                data.choice.with_release = of_backup.is_some();
                data.choice.restores_secrets = self.restores_secrets;
                self.choose_secrets(name, &data)?
            }
        };
        // Sending a release that the nodes already have only follows its rollout.
        let mut manifest = ReleaseManifest {
            key: openssh::fingerprint(key.public()),
            signed_at_secs: signing_time_secs(&preflight),
            based_on: None,
            ..code
        };
        if preflight.has_newest_failed {
            if is_finished(self.source) {
                return Err(format!(
                    "its newest release has failed; see `vagga releases --on {name}`"
                ));
            }
            manifest.version = generate_version_name(manifest.signed_at_secs);
        }
        if preflight.newest.is_none() || preflight.has_newest_failed {
            manifest.variables = repeatable_variables(&manifest.variables);
            if of_backup.is_some() {
                print_line(&format!(
                    "{name}: the backup belongs to the earlier release {written_by}, which starts instead of {}; \
                     deploy the newer code again",
                    saved.version
                ));
            }
            // The storage may have only the running release, which cannot use the data without its migrations.
            if is_outdated && of_backup.is_none() {
                print_line(&format!(
                    "{name}: the storage lacks the backup's release, so the jobs of {} run again; if \
                     they fail, deploy with --skip-jobs",
                    saved.version
                ));
            } else {
                let release = Release {
                    skips_jobs: true,
                    // The data has just been restored, and a rebuild has no option for a failed snapshot.
                    skips_backup: true,
                    ..Release::default()
                };
                manifest.variables.extend(release.encode());
            }
        }
        let options = DeployOptions {
            application: name.into(),
            connection: connection.clone(),
            key: self.cluster.inventory.owner_key_path()?,
            wait: ROLLOUT_TIMEOUT,
            ..DeployOptions::default()
        };
        match redeploy::send(&options, &key, sign_manifest(manifest, &key, &options.key)?) {
            Ok(()) => Ok(()),
            Err(failure) if !failure.is_reported() => Err(failure.to_string()),
            // The deployment has consumed a signal, such as Ctrl-C, which must also stop the later applications.
            Err(failure) if failure.exit_code() >= 128 => std::process::exit(failure.exit_code()),
            _ => Err(format!("its release is not running; see `vagga ps --on {name}`")),
        }
    }

    /// Returns the release that starts on the restored `data`. The node has the keys and the images to compare its secrets.
    fn choose_secrets(&self, name: &str, data: &RestoreDetails) -> Result<ReleaseManifest, String> {
        let command = format!("cluster-backup choose-secrets {}", shell_quote(name));
        let output = self
            .source
            .verwalter(&command, &serde_json::json!(data).to_string())?;
        let (manifest, differences): (ReleaseManifest, SecretDifferences) =
            serde_json::from_str(&output).map_err(|e| format!("invalid output of `{command}`: {e}"))?;
        print_stderr(&differences.describe(self.restores_secrets));
        Ok(manifest)
    }

    fn recover_volumes(&self, name: &str, settings: &ApplicationSettings) -> Result<(), String> {
        // An interrupted run, or the owner, may already have recovered the volumes.
        let (connection, key) = (
            self.cluster.connection()?,
            self.cluster.inventory.load_owner_key()?,
        );
        let mut data = None;
        wait_until(
            "an earlier recovery has not finished; see `verwalter events`",
            || {
                let history: ApplicationReleaseHistory =
                    fetch_json(connection, &key, &format!("/v1/history/{name}"))?;
                data = history.status.data;
                Ok(data.as_ref().is_none_or(|data| data.operation.is_none()))
            },
        )?;
        if data.is_some_and(|data| data.generation > 0) {
            return Ok(());
        }
        let node = settings.data.as_ref().unwrap_or(&self.source.name);
        print_line(&format!("{name}: restoring the volumes on {node}"));
        let mut recover = Command::new(executable::current_path()?);
        recover
            .args(["recover", name, node, "--yes", "--cluster"])
            .arg(&self.cluster.directory);
        match recover
            .status()
            .map_err(|e| format!("cannot run `verwalter recover`: {e}"))?
            .code()
        {
            Some(0) => Ok(()),
            Some(EXIT_NO_BACKUP) => Err(format!(
                "it was not started, because its volumes have no backup; to start with empty volumes, run \
                 `vagga deploy --on {name}`"
            )),
            _ => Err(format!(
                "it was not started, because its volumes were not restored; if the backup is damaged or from a \
                 migration, choose an older one with `verwalter recover {name} --backup ID`"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use verwalter_model::testing::application_manifest;

    use super::*;

    fn saved(manifest: ReleaseManifest, predecessors: Option<&[&str]>) -> SavedRelease {
        serde_json::from_value(json!({"manifest": manifest, "image_dir": "/", "predecessors": predecessors}))
            .unwrap()
    }

    #[test]
    fn jobs_run_only_on_data_from_before_the_saved_deployment() {
        for (written_by, marker, expected) in [
            ("v4", None, true),
            ("v5", None, false),
            ("v6", None, false),
            ("", None, true),
            ("", Some("skip_jobs"), false),
            ("v4", Some("rollback_of"), false),
            ("v3", Some("restart_of"), false),
            ("v2", Some("restart_of"), true),
        ] {
            let mut manifest = application_manifest("v5", json!({}));
            let value = if marker == Some("skip_jobs") {
                json!(true)
            } else {
                json!("v3")
            };
            manifest.variables.extend(marker.map(|name| (name.into(), value)));
            assert_eq!(
                lacks_migrations(written_by, &saved(manifest, None)),
                expected,
                "{written_by} {marker:?}"
            );
        }
    }

    #[test]
    fn the_recorded_order_overrides_the_names() {
        let saved = saved(application_manifest("v10", json!({})), Some(&["v9"]));
        for (written_by, expected) in [("v9", true), ("", true), ("v10", false), ("hotfix", false)] {
            assert_eq!(lacks_migrations(written_by, &saved), expected, "{written_by}");
        }
    }
}
