//! The `vagga deploy` command, which exports a container for production, as `vagga to_lithos` does. It then
//! deploys the export to a cluster with `verwalter_ctl deploy`.
//!
//! `verwalter_ctl` runs with the container's UID and GID maps, so it can read every file and sees the same
//! file owners as the container.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;

use common::daemon::executable;
use sys::host_program;
use sys::process::ChildWaitStatus;
use vagga_deploy::lithos::{self as to_lithos, LithosExportResult};
use vagga_deploy::release::cross_build;
use vagga_deploy::verwalter::{VerwalterInvocation, run_with_image_ids};
use vagga_project::config::settings_files;
use vagga_project::images::clean::remove_trees;
use vagga_project::storage::lock::lock_path;

use super::to_lithos::PROCESSES;
use super::{
    BuiltinCommand, BuiltinCommandHandler, CONTAINER, ParsedVaggaArgs, ProjectStorage, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject, flag, names,
};

const TO: VaggaCliOptionSpec = flag(
    &["--to"],
    "Address of any cluster node; repeat to add fallback nodes (default: the deploy-to setting, which --on always uses)",
)
.takes("ADDRESS");
const KEY: VaggaCliOptionSpec = flag(
    &["--key"],
    "Private Ed25519 deploy key that the cluster authorizes (default: the deploy-key setting, which --on always uses)",
)
.takes("FILE")
.once();
const APPLICATION: VaggaCliOptionSpec = flag(
    &["--application"],
    "Name of the application's sandbox (default: the container name)",
)
.takes("NAME")
.once();
pub(super) const VERSION: VaggaCliOptionSpec = flag(
    &["--version"],
    "Version name, starting with v and a digit (default: v followed by a timestamp)",
)
.takes("NAME")
.once();
const SET: VaggaCliOptionSpec = flag(
    &["--set"],
    "Pass a variable to the scheduler, in addition to image, daemons and commit",
)
.takes("NAME=VALUE");
pub(super) const SIGN_KEY: VaggaCliOptionSpec = flag(
    &["--sign-key"],
    "Sign the image with this key, for sandboxes that set image-keys",
)
.takes("FILE")
.once();
pub(super) const WAIT: VaggaCliOptionSpec = flag(
    &["--wait"],
    "How long to wait for the rollout (default: 15m); 0 waits only until the image is replicated",
)
.takes("DURATION")
.once();
pub(super) const RATE: VaggaCliOptionSpec = flag(
    &["--rate"],
    "Limit the upload to this many bytes per second, such as 2M",
)
.takes("SIZE")
.once();
pub(super) const VARIABLE: VaggaCliOptionSpec = flag(
    crate::table::ENV.names,
    "Set a variable for this release only, as under `environ` in the deploy file; may be repeated",
)
.takes("NAME=VALUE");
const FLAGS: &[VaggaCliOptionSpec] = &[TO, KEY, APPLICATION, VERSION, SET, SIGN_KEY, WAIT, RATE];

/// Exit code of `verwalter_ctl` for a usage error.
const VERWALTER_USAGE_EXIT_CODE: u8 = 2;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "deploy",
    "Deploy a container to a cluster, or a whole application with --on, and wait for the rollout or rollback",
    BuiltinCommandHandler::Project(run),
)
.examples(&[
    "vagga deploy --on shop",
    "vagga _deploy app --to alpha --key ~/.ssh/deploy",
    "vagga _deploy app run-web --version v1.4.0",
])
.flags(FLAGS)
.positionals(&[CONTAINER, PROCESSES])
.uncommon();

fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let name = parsed.positional(0);
    names::check_container(&project.config, name)?;
    let program = executable::sibling("verwalter_ctl").map_err(VaggaError::new)?;
    let mut argv: Vec<OsString> = vec!["verwalter_ctl".into(), "deploy".into()];
    let cluster = select_cluster(project, parsed)?;
    argv.push(format!("--application={name}").into());
    argv.extend(cluster.options()?);
    // Pass the Git commit ID before the user's flags. Later values override earlier ones, so the user can
    // override the commit ID.
    argv.extend(head_commit(&project.root).map(|commit| format!("--set=commit={commit}").into()));
    for flag in FLAGS.iter().filter(|flag| flag.key != TO.key) {
        let values = parsed.values(flag.key).into_iter();
        argv.extend(values.map(|value| format!("{}={value}", flag.names.concat()).into()));
    }
    let application = parsed.last(APPLICATION.key).unwrap_or(name);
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
        parsed.positionals_from(1),
        &dir,
        globals.build_mode,
        to_lithos::ExportDestination::Cluster,
    );
    let status = exported
        .map_err(cross_build::explain_failure)
        .and_then(|exported| {
            exported.owner_check.clone()?;
            warn_about_jobs(&exported.jobs, application);
            run_verwalter_ctl(&program, argv, &exported)
        });
    let removed = remove_trees(&[lock_path(&dir), dir]);
    drop(lock);
    exit_code(status.and_then(|status| removed.map(|()| status))?)
}

/// Returns the values of `-E`, which may precede or follow the command's name.
pub(super) fn variables(
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<BTreeMap<String, String>, VaggaError> {
    let own = crate::globals::read(parsed).environ;
    let mut variables = BTreeMap::new();
    for (name, value) in globals.environ.iter().cloned().chain(own) {
        match value {
            Some(value) if !name.is_empty() => variables.insert(name, value),
            _ => {
                return Err(
                    super::application::DEPLOY.usage_failure(&format!("-E {name}: expected NAME=VALUE"))
                );
            }
        };
    }
    Ok(variables)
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
fn select_cluster(
    project: &VaggaProject,
    parsed: &ParsedVaggaArgs,
) -> Result<VerwalterInvocation, VaggaError> {
    let settings = settings_files::read_cluster(&project.root)?;
    let destinations = if parsed.has(TO.key) {
        parsed.values(TO.key)
    } else {
        settings.destinations.clone()
    };
    if destinations.is_empty() {
        return Err(
            COMMAND.usage_failure("no cluster address; pass --to ADDRESS or set deploy-to in ~/.vagga.yaml")
        );
    }
    let key = parsed.last(KEY.key).map(Path::new).or(settings.key.as_deref());
    let key = key.ok_or_else(|| {
        COMMAND.usage_failure("no deploy key; pass --key FILE or set deploy-key in ~/.vagga.yaml")
    })?;
    std::fs::File::open(key).map_err(|e| VaggaError::io("read", key, &e))?;
    VerwalterInvocation::with_destinations(&destinations, key, settings.known_hosts.as_deref())
        .map(VerwalterInvocation::for_upload)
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

fn run_verwalter_ctl(
    program: &Path,
    mut argv: Vec<OsString>,
    exported: &LithosExportResult,
) -> Result<ChildWaitStatus, VaggaError> {
    for note in &exported.notes {
        log::warn!("{note}");
    }
    let daemons = exported.daemons.iter();
    argv.extend(daemons.map(|(name, file)| format!("--set=daemons/{name}/config={file}").into()));
    argv.push(exported.image.clone().into());
    run_with_image_ids(program, &argv, &exported.ids)
}
