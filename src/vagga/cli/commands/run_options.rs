//! The options of `vagga run` and the mounts, ports and host names that they request.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use common::cli::{GivenOptions, flag, option, options};
use common::container::overrides::{ENV, OverrideOptions, USER, WORK_DIR};
use common::service::PersistentVolumeOptions;
use sys::path::normalize;
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::options::{ContainerRebuildPolicy, LOCAL_RUN_ONLY};
use vagga_project::config::VaggaVolumeConfig;
use vagga_project::config::volume_usage::is_volume_used;
use vagga_project::storage::stack::Stack;
use vagga_run::ImagePullPolicy;
use vagga_run::one_off::OneOffNetworkOptions;
use vagga_run::planning::volumes::PROJECT_MOUNT_POINT;
use vagga_run::up_options::{BUILD, PULL, REMOVE_ORPHANS, pull_policy};

use super::VaggaProject;
use super::exec::{NO_STDIN, STREAMS};

/// The tag of the options that do not work with a plain container.
pub const NEEDS_SERVICE: &str = "needs a service";
const FOR_SERVICE: &[&str] = &[NEEDS_SERVICE];
const FOR_LOCAL_SERVICE: &[&str] = &[NEEDS_SERVICE, LOCAL_RUN_ONLY];

options! {
    pub struct RunFlags {
        /// Do not start the service's dependencies
        no_deps: bool = flag(&["--no-deps"]).suggest_first(0).tags(FOR_SERVICE),
        environ: Vec<String> = ENV.suggest_first(0).tags(FOR_SERVICE),
        /// Replace the entrypoint of the service's image
        entrypoint: Option<String> = option(&["--entrypoint"], "PROGRAM").suggest_first(0).tags(FOR_SERVICE),
        user: Option<String> = USER.suggest_first(0).tags(FOR_SERVICE),
        work_dir: Option<PathBuf> = WORK_DIR.suggest_first(0).tags(FOR_SERVICE),
        /// Mount a host path or a named volume, given as SOURCE:TARGET or SOURCE:TARGET:ro
        volumes: Vec<String> = option(&["-v", "--volume"], "MOUNT").suggest_first(0).tags(FOR_LOCAL_SERVICE),
        build: bool = BUILD.suggest_first(0).tags(FOR_LOCAL_SERVICE),
        /// Use a writable copy of the container, which is discarded on exit
        writable: bool = flag(&["-W", "--writable", "--writeable"]).suggest_first(2).tags(&[LOCAL_RUN_ONLY]),
        build_mode: Option<ContainerRebuildPolicy>,
        /// Do not keep the exit code for `ps -a`. The command's files are always removed
        remove: bool = flag(&["--rm"]).suggest_first(0),
        /// Accepted for Compose compatibility, without an effect
        _quiet: bool = flag(&["-q", "--quiet", "--quiet-pull", "--quiet-build"]).suggest_first(0),
        /// Prefer a service to a container of the same name, as `run` without the underscore does. The options for
        /// the user, variables, mounts and network need a service
        service: bool = flag(&["--service"]).suggest_first(0),
        _streams: bool = STREAMS.suggest_first(0).tags(FOR_SERVICE),
        no_stdin: bool = NO_STDIN,
        remove_orphans: bool = REMOVE_ORPHANS.suggest_first(0),
        /// Publish the service's ports
        service_ports: bool = flag(&["-P", "--service-ports"]).suggest_first(0).tags(FOR_LOCAL_SERVICE),
        /// Publish a TCP port on 127.0.0.1; 0.0.0.0:LOCAL:PORT uses all addresses
        publish: Vec<String> = option(&["-p", "--publish"], "LOCAL:PORT").suggest_first(0)
            .tags(FOR_LOCAL_SERVICE),
        /// Let the services reach the command under this host name
        name: Option<String> = option(&["--name"], "NAME").suggest_first(0).tags(FOR_LOCAL_SERVICE),
        /// Take the service's host names, unless the service is running
        use_aliases: bool = flag(&["--use-aliases"]).suggest_first(0).tags(FOR_LOCAL_SERVICE),
        /// Run in the background, and print the name for `logs`, `exec` and `stop`
        detach: bool = flag(&["-d", "--detach"]).suggest_first(0).tags(FOR_LOCAL_SERVICE),
        pull: Option<ImagePullPolicy> = PULL.suggest_first(0).tags(FOR_LOCAL_SERVICE) => pull_policy,
        given: GivenOptions,
    }
}

impl RunFlags {
    pub fn overrides(&self) -> OverrideOptions {
        OverrideOptions {
            user: self.user.clone(),
            environ: self.environ.clone(),
            work_dir: self.work_dir.clone(),
        }
    }
}

#[derive(Default)]
pub struct RequestedMounts {
    pub volumes: BTreeMap<PathBuf, VaggaVolumeConfig>,
    /// The sources outside the project. The user has typed them, so they need no entry in `external-volumes`.
    pub external: BTreeMap<PathBuf, PathBuf>,
}

pub fn network(flags: &RunFlags) -> Result<OneOffNetworkOptions<'_>, String> {
    let mut options = OneOffNetworkOptions {
        name: flags.name.as_deref(),
        uses_aliases: flags.use_aliases,
        publishes_service_ports: flags.service_ports,
        ..OneOffNetworkOptions::default()
    };
    if let Some(name) = options.name.filter(|name| !is_name(name)) {
        return Err(format!(
            "Invalid name {name:?}: use letters, digits, `_`, `.` and `-`"
        ));
    }
    for text in &flags.publish {
        let public = text.strip_prefix("0.0.0.0:");
        let ports = public.or(text.strip_prefix("127.0.0.1:")).unwrap_or(text);
        let (local, port) = ports.trim_end_matches("/tcp").split_once(':').unwrap_or_default();
        let (Ok(local @ 1..), Ok(port @ 1..)) = (local.parse::<u16>(), port.parse::<u16>()) else {
            return Err(format!(
                "Cannot publish {text:?}: name two TCP ports, as in 8080:80 or 0.0.0.0:8080:80"
            ));
        };
        options.ports.insert(local, port);
        if public.is_some() {
            options.public_ports.push(local);
        }
    }
    Ok(options)
}

pub fn mounts(
    flags: &RunFlags,
    project: &VaggaProject,
    stack: &Stack,
    owner: AnonymousVolumeOwner<'_>,
) -> Result<RequestedMounts, String> {
    let mut mounts = RequestedMounts::default();
    let is_declared = |key: &str| is_volume_used(&project.config, key);
    for text in &flags.volumes {
        let invalid =
            || format!("Invalid mount {text:?}: write ./PATH:/TARGET or VOLUME:/TARGET, optionally with :ro");
        let (source, target, modes) = match Vec::from_iter(text.split(':'))[..] {
            [target] => (None, target, "rw"),
            [source, target] => (Some(source), target, "rw"),
            [source, target, modes] => (Some(source), target, modes),
            _ => return Err(invalid()),
        };
        let is_known = |mode| ["ro", "rw", "z", "Z", "cached", "delegated", "consistent"].contains(&mode);
        let target = normalize(target.as_ref());
        if !target.is_absolute() || target.parent().is_none() || !modes.split(',').all(is_known) {
            return Err(invalid());
        }
        let read_only = modes.split(',').any(|mode| mode == "ro");
        let persistent = |name| {
            VaggaVolumeConfig::Persistent(PersistentVolumeOptions {
                name,
                init_command: None,
                owner_uid: 0,
                owner_gid: 0,
                read_only,
            })
        };
        let volume = match source {
            None => persistent(owner.volume_name(&target)),
            Some(path) if path.starts_with(['.', '/']) => {
                let source = mounts
                    .bind_source(&project.root, path.as_ref())
                    .map_err(|e| format!("Cannot mount {path:?}: {e}"))?;
                if read_only {
                    VaggaVolumeConfig::BindRO(source)
                } else {
                    VaggaVolumeConfig::BindRW(source)
                }
            }
            Some(name) if is_name(name) => persistent(stack.key_of_docker_name(name, &is_declared).into()),
            Some(_) => return Err(invalid()),
        };
        mounts.volumes.insert(target, volume);
    }
    Ok(mounts)
}

impl RequestedMounts {
    /// Returns the value of `!BindRW` for a host path.
    fn bind_source(&mut self, project_root: &Path, path: &Path) -> io::Result<PathBuf> {
        let absolute = normalize(&std::path::absolute(path)?);
        // `$PWD` may name the project through a symlink.
        let is_root = |dir: &&Path| dir.canonicalize().is_ok_and(|dir| dir == project_root);
        if let Some(rest) = absolute
            .ancestors()
            .find(is_root)
            .and_then(|root| absolute.strip_prefix(root).ok())
        {
            return Ok(normalize(&Path::new(PROJECT_MOUNT_POINT).join(rest)));
        }
        if !absolute.try_exists()? {
            fs::create_dir_all(&absolute)?;
        }
        let name = PathBuf::from(format!("command-line-{}", self.external.len()));
        self.external.insert(name.clone(), absolute);
        Ok(Path::new("/volumes").join(name))
    }
}

fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}
