//! Exports the images of a planned release, and passes them to `verwalter deploy --release`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::application::command_data::ReleaseFile;
use common::application::deploy_arguments::DeployArguments;
use common::application::process::{
    self, BUILD_CONTEXT_VARIABLE, MOUNT_KINDS_VARIABLE, PROCESSES_VARIABLE, ROLLBACK_ON_ERRORS_VARIABLE,
    ReleaseProcess, ReleaseProcesses,
};
use common::application::pulled_images::{CheckoutFindings, PULLED_IMAGES_VARIABLE, PulledImages};
use common::image::digest;
use rustc_serialize::hex::ToHex;
use serde_json::json;
use sys::namespace::UserNamespaceIdMap;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_base::sandbox::hold_termination_signals;
use vagga_project::images::clean::remove_trees;
use vagga_project::storage::lock::lock_path;
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::build_inputs::ReleaseBuildInputs;
use super::export_image::ReleaseImageExport;
use crate::deploy_file::{ApplicationDeployFile, RollbackOnErrors};
use crate::facts::git::release_origin;
use crate::lithos::export_cache::CachedImageExport;
use crate::lithos::merge_notes;
use crate::migrate::BUILD_CONTEXT;
use crate::plan::ReleasePlan;
use crate::plan::process::PlannedReleaseProcess;
use crate::verwalter::VerwalterInvocation;

/// The deploy file, the images and the checkout from which a release is built.
pub struct ReleaseSources<'a> {
    pub file: &'a ApplicationDeployFile,
    /// The copy that gets the release instead of the application of `file`.
    pub copy: Option<&'a str>,
    /// The images by container.
    pub images: &'a BTreeMap<String, ContainerImage>,
    pub pulled_images: PulledImages,
    pub findings: CheckoutFindings,
    /// Whether each export is announced.
    pub is_detailed: bool,
}

/// Runs after the plan has been printed, and fails to stop the deployment.
pub type Confirmation<'a> = &'a dyn Fn() -> Result<(), VaggaError>;

/// Exports and uploads `plan`. Returns the exit status of `verwalter deploy`, which also gets `arguments`.
pub fn upload(
    plan: &ReleasePlan,
    sources: &ReleaseSources,
    inputs: &ReleaseBuildInputs,
    verwalter: &VerwalterInvocation,
    mut arguments: DeployArguments,
    confirm: Option<Confirmation>,
) -> Result<ChildWaitStatus, VaggaError> {
    let application = sources.file.application.as_str();
    let images = sources.images;
    let containers = images
        .keys()
        .filter_map(|name| plan.project.config.containers.get(name));
    let ranges = containers.map(|c| ids::maps_for(&c.uids, &c.gids));
    let container_ids = ranges.collect::<Result<Vec<_>, _>>()?;
    let ids = common_id_maps(&container_ids)?;
    // The `.tmp.` prefix lets `clean --tmp` remove the directory if this process is killed.
    let name = format!(".tmp.{application}.deploy-{}", std::process::id());
    let temporary_dir = |storage: &ProjectStorage| storage.roots().join(&name);
    hold_termination_signals();
    let mut locks = Vec::new();
    for storage in inputs.storages() {
        storage.create_dir(&storage.roots())?;
        locks.push(storage.lock_build(&temporary_dir(storage), true)?);
    }
    let open_export = |((name, image), ids): ((&String, _), _)| {
        let storage = inputs.storage_of(name);
        let dir = temporary_dir(storage).join("images").join(name);
        CachedImageExport::open(storage, image, ids, application, dir)
    };
    let release = ApplicationReleaseExport {
        plan,
        sources,
        inputs,
        exports: images.iter().zip(&container_ids).map(open_export).collect(),
    };
    let status = release
        .write(&temporary_dir(inputs.public_storage()))
        .and_then(|release_file| {
            arguments.release = Some(release_file);
            if let Some(confirm) = confirm {
                let dry_run = DeployArguments {
                    dry_run: true,
                    ..arguments.clone()
                };
                match verwalter.deploy(&verwalter.program, dry_run, &ids)? {
                    ChildWaitStatus::Exited(0) => confirm()?,
                    failure => return Ok(failure),
                }
            }
            verwalter.deploy(&verwalter.program, arguments, &ids)
        });
    hold_termination_signals();
    let dirs = inputs.storages().map(temporary_dir);
    let removed = remove_trees(&Vec::from_iter(dirs.flat_map(|dir| [lock_path(&dir), dir])));
    drop(locks);
    status.and_then(|status| removed.map(|()| status))
}

/// Identifies the health checks of a service for the plan. Their text stays in the image, because a command or a URL
/// can contain a password.
fn check_digests(process: &PlannedReleaseProcess) -> BTreeMap<String, String> {
    let info = &process.info;
    let checks = [
        ("readiness", json!(info.checks.ready)),
        ("liveness", json!(info.checks.health)),
    ];
    checks
        .into_iter()
        .filter(|(_, check)| process.is_service() && !check.is_null())
        .map(|(kind, check)| {
            (
                kind.into(),
                digest::blake2b(check.to_string().as_bytes())[..4].to_hex(),
            )
        })
        .collect()
}

/// Returns the ID maps that include all the others, because one `verwalter` process reads every image.
fn common_id_maps(all: &[ContainerIdMaps]) -> Result<ContainerIdMaps, VaggaError> {
    let includes = |outer: &UserNamespaceIdMap, inner: &UserNamespaceIdMap| {
        let mut ends = inner
            .0
            .iter()
            .flat_map(|range| [range.inside, range.inside + (range.count - 1)]);
        ends.all(|id| outer.to_outside(id) == inner.to_outside(id))
    };
    let is_common = |maps: &&ContainerIdMaps| {
        all.iter()
            .all(|other| includes(&maps.uid, &other.uid) && includes(&maps.gid, &other.gid))
    };
    all.iter().find(is_common).cloned().ok_or_else(|| {
        VaggaError::new("cannot deploy containers whose `uids` or `gids` are mapped differently")
            .with_hint("give the containers the same `uids` and `gids` in vagga.yaml")
    })
}

/// Writes the images and the release file of an application.
struct ApplicationReleaseExport<'a> {
    plan: &'a ReleasePlan,
    sources: &'a ReleaseSources<'a>,
    inputs: &'a ReleaseBuildInputs,
    /// The export of each image, in the order of `sources.images`.
    exports: Vec<CachedImageExport>,
}

impl ApplicationReleaseExport<'_> {
    /// Exports the images, writes the release file into the new directory `dir`, and returns its path.
    fn write(&self, dir: &Path) -> Result<PathBuf, VaggaError> {
        let ReleasePlan {
            project,
            processes,
            mount_kinds,
            ..
        } = self.plan;
        let mut released = ReleaseProcesses::new();
        let mut paths = BTreeMap::new();
        let mut notes = Vec::new();
        let mut base_images = BTreeMap::new();
        std::fs::create_dir_all(dir).with_path("create", dir)?;
        for ((container, image), target) in self.sources.images.iter().zip(&self.exports) {
            let members = processes
                .iter()
                .filter(|process| process.info.container == *container);
            let top_images = top_image_keys(container, members.clone());
            let export = ReleaseImageExport {
                project,
                container,
                image,
                processes: &Vec::from_iter(members.clone()),
                top_images: &top_images,
                files: &self.plan.files,
            };
            let contents = if members.clone().any(|member| !member.merged_dirs.is_empty()) {
                " with the project's files"
            } else {
                ""
            };
            if self.sources.is_detailed {
                common::report!("exporting {container}{contents}");
            }
            let exported = export.write(target, &mut notes);
            hold_termination_signals();
            let exported = exported?;
            for key in top_images.values() {
                paths.insert(key.clone(), target.top_image(key));
                base_images.insert(
                    key.clone(),
                    target.base_image_entry(project.settings.source_date_epoch),
                );
            }
            for member in members.filter(|member| exported.contains(&member.name)) {
                released
                    .entry(member.name.clone())
                    .or_insert_with(|| ReleaseProcess {
                        image: top_images[&*member.name].clone(),
                        has_private_config: true,
                        checks: check_digests(member),
                        built_secrets: match member.is_on_demand() {
                            true => BTreeMap::new(),
                            false => self.inputs.built_secrets(container),
                        },
                        ..member.release.clone()
                    });
            }
        }
        for (name, _) in released.iter().filter(|(_, p)| p.has_volume && p.instances > 1) {
            common::report!(
                "{name}: all instances run on the data node, because they have a persistent volume; to spread \
                 them over the nodes, keep the files in object storage"
            );
        }
        for note in merge_notes(notes) {
            log::warn!("{note}");
        }
        process::validate(&released).map_err(VaggaError::new)?;
        let mut variables = release_origin(project).encode();
        variables.insert(PROCESSES_VARIABLE.into(), json!(released));
        BUILD_CONTEXT_VARIABLE.set(&mut variables, &BUILD_CONTEXT.into());
        if !mount_kinds.is_empty() {
            MOUNT_KINDS_VARIABLE.set(&mut variables, mount_kinds);
        }
        // Nodes accept only a boolean, so the default is the absence of the variable.
        let policy = match self.sources.file.ignores(process::BROKEN_HOME_PAGE_ENTRY) {
            true => RollbackOnErrors::False,
            false => self.sources.file.config.rollback_on_errors,
        };
        if policy != RollbackOnErrors::True {
            ROLLBACK_ON_ERRORS_VARIABLE.set(&mut variables, &(policy == RollbackOnErrors::Always));
        }
        if !self.sources.pulled_images.is_empty() {
            PULLED_IMAGES_VARIABLE.set(&mut variables, &self.sources.pulled_images);
        }
        let file = self.sources.file;
        let release = ReleaseFile {
            images: paths,
            base_images,
            variables,
            findings: self.sources.findings.clone(),
            copy_of: self.sources.copy.map(|_| file.application.clone()),
            rehearsal_exceptions: file.rehearsal_exceptions.clone(),
            has_copy_values: file.has_copy_values,
        };
        let path = dir.join("release.json");
        let json = serde_json::to_vec(&release).map_err(std::io::Error::from);
        json.and_then(|json| sys::fs::replace(&path, &json, 0o600))
            .with_path("write", &path)?;
        Ok(path)
    }
}

/// Returns the key of the top image of each process of `container`. A new image restarts its services, so each service,
/// job and scheduled command has its own, which it shares with its copies. The other commands use the first one.
fn top_image_keys<'a>(
    container: &str,
    members: impl Iterator<Item = &'a PlannedReleaseProcess> + Clone,
) -> BTreeMap<&'a str, String> {
    let owners = members
        .clone()
        .filter(|member| !member.is_copy() && !member.is_on_demand());
    let mut owners = Vec::from_iter(owners);
    owners.sort_by_key(|owner| (owner.name != container, !owner.is_service()));
    let key = |member: &PlannedReleaseProcess| match owners
        .iter()
        .position(|owner| owner.name == member.original_name)
    {
        None | Some(0) => container.to_owned(),
        Some(_) => format!("{container}+{}", member.original_name),
    };
    members.map(|member| (&*member.name, key(member))).collect()
}
