//! The `vagga deploy` command, which exports a container for production, as `vagga to_lithos` does. It then
//! deploys the export to a cluster with `verwalter_ctl deploy`.
//!
//! `verwalter_ctl` runs with the container's UID and GID maps, so it can read every file and sees the same
//! file owners as the container.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use common::application::command_line::{ClusterAccess, file_option};
use common::application::deploy_arguments::{APPLICATION, DeployArguments, SET, UploadOptions};
use common::cli::{option, options};
use common::daemon::executable;
use sys::host_program;
use sys::process::ChildWaitStatus;
use vagga_deploy::lithos as to_lithos;
use vagga_deploy::release::cross_build;
use vagga_deploy::verwalter::VerwalterInvocation;
use vagga_project::config::settings_files;
use vagga_project::images::clean::remove_trees;
use vagga_project::storage::lock::lock_path;

use super::to_lithos::PROCESSES;
use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
};

options! {
    struct Options {
        /// Address of any cluster node; repeat to add fallback nodes (default: the deploy-to setting, which --on
        /// always uses)
        destinations: Vec<String> = option(&["--to"], "ADDRESS"),
        /// Private Ed25519 deploy key that the cluster authorizes (default: the deploy-key setting, which --on always
        /// uses)
        key: Option<PathBuf> = file_option(&["--key"]).once(),
        /// Name of the application's sandbox (default: the container name)
        application: Option<String> = APPLICATION,
        /// Pass a variable to the scheduler, in addition to image, daemons and commit
        variables: Vec<String> = SET,
        upload: UploadOptions,
        container: String = CONTAINER,
        processes: Vec<String> = PROCESSES,
    }
}

/// Exit code of `verwalter_ctl` for a usage error.
const VERWALTER_USAGE_EXIT_CODE: u8 = 2;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "deploy",
    "Deploy a container to a cluster, or a whole application with --on, and wait for the rollout or rollback",
    &Handler::Project(run),
)
.examples(&[
    "vagga deploy --on shop",
    "vagga _deploy app --to alpha --key ~/.ssh/deploy",
    "vagga _deploy app run-web --version v1.4.0",
])
.uncommon();

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let name = &options.container;
    names::check_container(&project.config, name)?;
    let program = executable::sibling("verwalter_ctl").map_err(VaggaError::new)?;
    let cluster = select_cluster(project, &options)?;
    // Later values override earlier ones, so the user can override the commit ID.
    let mut variables = Vec::from_iter(head_commit(&project.root).map(|commit| format!("commit={commit}")));
    variables.extend(options.variables);
    let application = options.application.as_ref().unwrap_or(name);
    let architecture = cross_build::query_architecture(&cluster, application);
    let project = &*cross_build::select(project, architecture.as_deref())?;
    let storage = ProjectStorage::open(project)?;
    vagga_project::storage::check_container_name(name)?;
    storage.create_dir(&storage.roots())?;
    // The `.tmp.` prefix lets `clean --tmp` remove the directory if this process is killed.
    let dir = storage
        .roots()
        .join(format!(".tmp.{name}.deploy-{}", std::process::id()));
    let lock = storage.lock_build(&dir, true)?;
    let exported = to_lithos::export(
        project,
        &storage,
        name,
        &options.processes,
        &dir,
        globals.build_mode,
        to_lithos::ExportDestination::Cluster,
    );
    let status = exported
        .map_err(cross_build::explain_failure)
        .and_then(|exported| {
            exported.owner_check.clone()?;
            warn_about_jobs(&exported.jobs, application);
            for note in &exported.notes {
                log::warn!("{note}");
            }
            let daemons = exported.daemons.iter();
            variables.extend(daemons.map(|(name, file)| format!("daemons/{name}/config={file}")));
            let arguments = DeployArguments {
                application: Some(application.clone()),
                upload: options.upload,
                variables,
                path: Some(exported.image),
                ..DeployArguments::default()
            };
            cluster.deploy(&program, arguments, &exported.ids)
        });
    let removed = remove_trees(&[lock_path(&dir), dir]);
    drop(lock);
    exit_code(status.and_then(|status| removed.map(|()| status))?)
}

/// Converts the exit status of `verwalter deploy` to vagga's exit code.
pub(super) fn exit_code(status: ChildWaitStatus) -> Result<u8, VaggaError> {
    match status {
        ChildWaitStatus::Exited(VERWALTER_USAGE_EXIT_CODE) => Ok(COMMAND.usage_failure("").exit),
        ChildWaitStatus::Exited(code) => Ok(code),
        status => Err(VaggaError::new(format!(
            "deploy: the rollout may still be running, but `verwalter deploy` was killed ({status:?}); \
             before you deploy again, check `verwalter status --node ADDRESS`, where ADDRESS is the host \
             name or IP address of a cluster node"
        ))),
    }
}

/// Takes the nodes and the key from the command line, or else from the settings.
///
/// Fails if neither the command line nor the settings provide a cluster address and a readable deploy key.
/// This is checked before the build starts.
fn select_cluster(project: &VaggaProject, options: &Options) -> Result<VerwalterInvocation, VaggaError> {
    let settings = settings_files::read_cluster(&project.root)?;
    let destinations = if options.destinations.is_empty() {
        settings.destinations
    } else {
        options.destinations.clone()
    };
    if destinations.is_empty() {
        return Err(
            COMMAND.usage_failure("no cluster address; pass --to ADDRESS or set deploy-to in ~/.vagga.yaml")
        );
    }
    let key = options.key.clone().or(settings.key);
    let key = key.ok_or_else(|| {
        COMMAND.usage_failure("no deploy key; pass --key FILE or set deploy-key in ~/.vagga.yaml")
    })?;
    std::fs::File::open(&key).map_err(|e| VaggaError::io("read", &key, &e))?;
    let access = ClusterAccess {
        destinations,
        key: Some(key),
        known_hosts: settings.known_hosts,
    };
    VerwalterInvocation::with_access(access).map(VerwalterInvocation::for_upload)
}

/// Warns that the one-shot `jobs` are not started on the cluster and must be run manually from the image. The
/// cluster scheduler adds only long-running services to the list of processes that each node runs.
fn warn_about_jobs(jobs: &[String], sandbox: &str) {
    for job in jobs {
        log::warn!(
            "{job}: this job is not run automatically. After the deployment, run the following command as \
             root on one node that runs {sandbox}. `current` means the image that runs on that node. To \
             use the new image after a rollback, replace `current` with the name at the start of the \
             `uploading` line below. Command: lithos cmd --image current {sandbox} {job}"
        );
    }
}

fn head_commit(project: &Path) -> Option<String> {
    let mut git = host_program::command("git");
    let result = git
        .args(["rev-parse", "--verify", "--quiet", "HEAD"])
        .current_dir(project)
        .stderr(Stdio::null())
        .output()
        .ok()?;
    result
        .status
        .success()
        .then(|| String::from_utf8_lossy(&result.stdout).trim().into())
}
