//! Resolves `run: !Image` to an ordinary command, using the entrypoint metadata of an OCI image or
//! Dockerfile.

use std::path::Path;

use common::service::{ImageEntrypointOptions, Pid1Mode};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::ContainerIdMaps;
use vagga_project::config::{CommandScriptOrArgv, ServiceSpec, VaggaProject, VaggaVolumeConfig};
use vagga_project::container::account::ImageUserAccount;
use vagga_project::storage::{ContainerImage, ImageStartupConfig};

use super::volumes::PROJECT_MOUNT_POINT;

/// The UID that images give to the account that stands for the developer, such as `node`.
const FIRST_REGULAR_UID: u32 = 1000;

/// Fills in the program, working directory and user of a command from its image. Values that the command sets
/// itself take precedence. Returns the completed command, and the command-line arguments that still have to
/// be appended to it.
///
/// Fails with exit code 124 if the image defines no program or refers to a user that does not exist in it.
pub fn resolve(
    info: &ServiceSpec,
    image: &ContainerImage,
    maps: &ContainerIdMaps,
    arguments: &[String],
) -> Result<(ServiceSpec, Vec<String>), VaggaError> {
    if !matches!(info.run, CommandScriptOrArgv::Image(_)) {
        return Ok((info.clone(), arguments.to_vec()));
    }
    let startup =
        ImageStartupConfig::read(&image.dir).with_path("read the entrypoint metadata of", &image.dir)?;
    let mut resolved = resolve_startup(info, &startup, maps, arguments, |user| {
        find_user(&image.root(), user)
    })?;
    if info.pid1mode == Pid1Mode::wait && info.checks.health.is_none() && has_s6_overlay(image) {
        resolved.pid1mode = Pid1Mode::exec;
    }
    Ok((resolved, Vec::new()))
}

/// Looks up `user` in the image whose root directory is `root`.
fn find_user(root: &Path, user: &str) -> Result<ImageUserAccount, String> {
    let root = ConfinedRootDir::open(root).map_err(|e| format!("cannot open {root:?}: {e}"))?;
    ImageUserAccount::find(&root, user)
}

/// Like [`resolve`], for an image whose metadata has been read. The result includes the `arguments`.
pub fn resolve_startup(
    info: &ServiceSpec,
    startup: &ImageStartupConfig,
    maps: &ContainerIdMaps,
    arguments: &[String],
    find_user: impl Fn(&str) -> Result<ImageUserAccount, String>,
) -> Result<ServiceSpec, VaggaError> {
    let CommandScriptOrArgv::Image(overrides) = &info.run else {
        return Ok(info.clone());
    };
    let argv = build_argv(overrides, startup, arguments);
    if argv.is_empty() {
        let text = format!(
            "the image of container {:?} has no entrypoint or command",
            info.container
        );
        let hint = "set the program in `run`";
        return Err(VaggaError::new(text).with_exit(exit::SETUP).with_hint(hint));
    }
    let mut resolved = ServiceSpec {
        run: CommandScriptOrArgv::Command(argv),
        ..info.clone()
    };
    resolved
        .work_dir
        .get_or_insert_with(|| match startup.work_dir.as_str() {
            "" => "/".into(),
            dir => Path::new("/").join(dir),
        });
    let has_explicit_ids = (info.user_id, info.group_id, info.external_user_id) != (0, 0, None);
    let user = overrides.user.as_ref().unwrap_or(&startup.user);
    let find_account = |user: &str| {
        find_user(user).map_err(|reason| {
            VaggaError::new(format!("container {:?}: {reason}", info.container)).with_exit(exit::SETUP)
        })
    };
    if !has_explicit_ids && !user.is_empty() {
        set_user(&mut resolved, find_account(user)?, maps);
    }
    for group in &overrides.group_add {
        let gid = find_account(&format!("0:{group}"))?.gid;
        if !resolved.supplementary_gids.contains(&gid) {
            resolved.supplementary_gids.push(gid);
        }
    }
    Ok(resolved)
}

/// Returns whether the image has s6-overlay, an init system that exits unless it is PID 1. The command line does
/// not show whether s6-overlay will run, because a wrapper script may start it.
fn has_s6_overlay(image: &ContainerImage) -> bool {
    ConfinedRootDir::open(image.root()).is_ok_and(|root| root.exists("/package/admin/s6-overlay"))
}

/// Returns whether the image's user `uid` should be mapped to the caller, because the command `info` mounts a
/// project directory writable. An external volume counts too if `uid` is the caller's own ID.
///
/// The service account of an image with a `VOLUME` keeps its own ID. Such an image is usually a database, which
/// refuses a data directory that appears to belong to another user.
pub fn user_needs_project_access(
    project: &VaggaProject,
    info: &ServiceSpec,
    image: &ContainerImage,
    uid: u32,
) -> bool {
    let is_caller = uid == nix::unistd::geteuid().as_raw();
    let is_project_dir = |volume: &VaggaVolumeConfig| match volume {
        VaggaVolumeConfig::BindRW(source) if source.starts_with("/volumes") => is_caller,
        VaggaVolumeConfig::BindRW(source) => source
            .strip_prefix(PROJECT_MOUNT_POINT)
            .is_ok_and(|path| !project.resolve_path(path).is_ok_and(|path| path.is_file())),
        _ => false,
    };
    let container = project.config.containers.get(&info.container);
    let mut volumes = container
        .iter()
        .flat_map(|c| c.volumes.values())
        .chain(info.volumes.values());
    let is_developer = uid == FIRST_REGULAR_UID || is_caller;
    volumes.any(is_project_dir)
        && (is_developer
            || ImageStartupConfig::read(&image.dir).is_ok_and(|startup| startup.volumes.is_empty()))
}

/// Combines the entrypoint and the command in the same way as Docker.
fn build_argv(
    overrides: &ImageEntrypointOptions,
    startup: &ImageStartupConfig,
    arguments: &[String],
) -> Vec<String> {
    let command = match (arguments, &overrides.command, &overrides.entrypoint) {
        ([_, ..], _, _) => arguments,
        ([], Some(command), _) => command,
        ([], None, Some(_)) => &[],
        ([], None, None) => &startup.command,
    };
    let entrypoint = overrides.entrypoint.as_ref().unwrap_or(&startup.entrypoint);
    entrypoint.iter().chain(command).cloned().collect()
}

fn set_user(info: &mut ServiceSpec, account: ImageUserAccount, maps: &ContainerIdMaps) {
    info.user_id = account.uid;
    if maps.is_single_id() {
        // Only UID 0 is mapped in the container, but the image expects another user. A nested user namespace
        // lets the program see the expected UID, while its files belong to UID 0.
        info.external_user_id = (account.uid != 0).then_some(0);
        return;
    }
    info.group_id = account.gid;
    info.supplementary_gids = account.groups;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(words: &[&str]) -> Vec<String> {
        words.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn combines_entrypoint_and_command_like_docker() {
        let startup = ImageStartupConfig {
            entrypoint: list(&["entry"]),
            command: list(&["serve"]),
            ..ImageStartupConfig::default()
        };
        let no_overrides = ImageEntrypointOptions::default();
        let command = ImageEntrypointOptions {
            command: Some(list(&["migrate"])),
            ..ImageEntrypointOptions::default()
        };
        let entrypoint = ImageEntrypointOptions {
            entrypoint: Some(list(&["sh"])),
            ..ImageEntrypointOptions::default()
        };
        assert_eq!(build_argv(&no_overrides, &startup, &[]), ["entry", "serve"]);
        assert_eq!(build_argv(&no_overrides, &startup, &list(&["x"])), ["entry", "x"]);
        assert_eq!(build_argv(&command, &startup, &[]), ["entry", "migrate"]);
        assert_eq!(build_argv(&command, &startup, &list(&["x"])), ["entry", "x"]);
        assert_eq!(build_argv(&entrypoint, &startup, &[]), ["sh"]);
        assert_eq!(
            build_argv(&no_overrides, &ImageStartupConfig::default(), &[]),
            [""; 0]
        );
    }
}
