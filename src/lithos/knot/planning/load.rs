//! Loads the configuration of one container from the host and from its image. Image paths are resolved
//! beneath the image's root.

use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::dns::resolv_conf::RESOLVED_UPSTREAM_CONF;
use common::lithos_config::master::required_volumes_file;
use nix::fcntl::OFlag;
use sys::fd_passing::FdPassingSocket;
use sys::fs::FileKind;
use sys::hostnames;
use sys::path::ConfinedRootDir;

use crate::config::sandbox::output_log_name;
use crate::config::{self, ConfiguredProcessKind, LithosContainerConfig, LithosMasterConfig, SandboxConfig};
use crate::image::OpenedImage;
use crate::image::trust::ImageVerificationMode;
use crate::instance::origin::ContainerConfigFingerprints;
use crate::instance::{
    ContainerInstanceConfig, ContainerInstanceName, InstanceTemplateVariables, PlaintextSecrets,
    SecretVariables, SubstitutedContainerConfig,
};
use crate::knot::planning::account::ContainerUserAccount;
use crate::knot::planning::compose::{PRIVATE_IMAGE_DIR, compose};
use crate::knot::planning::inputs::{ContainerSpecInputs, ProbedHostImageFiles};
use crate::knot::planning::spec::ContainerSpec;
use crate::knot::planning::timezone::{ContainerTimeZone, is_unset_host_zone};
use crate::knot::planning::{hosts, mount_order};
use crate::{image, policy};

/// Maximum size of the initial buffer for reading a file.
const MAX_PREALLOCATED_BYTES: usize = 1 << 20;

/// The parsed configuration files and the open image of one container.
#[derive(Debug)]
pub struct LoadedContainerConfig {
    /// The container name.
    pub name: ContainerInstanceName,
    /// The host-wide settings.
    pub master: LithosMasterConfig,
    /// The sandbox file, which defines the host resources that the application's containers may use.
    pub sandbox: SandboxConfig,
    /// The container's configuration file from the image.
    pub container: LithosContainerConfig,
    /// The instance configuration from the processes file.
    pub instance: ContainerInstanceConfig,
    pub image: OpenedImage,
    pub required_volumes_file: std::path::PathBuf,
    /// Fingerprints of the loaded files and image.
    pub fingerprints: ContainerConfigFingerprints,
}

/// Loads the configuration of the container `name`, whose instance configuration is `json`. Each error line
/// names a file and a problem.
pub fn load(master_path: &Path, name: &str, json: &str) -> Result<LoadedContainerConfig, String> {
    let name = ContainerInstanceName::parse(name)
        .ok_or_else(|| format!("--name: invalid container name {name:?}; expected SANDBOX/PROCESS.NUMBER"))?;
    let instance = ContainerInstanceConfig::parse(json).map_err(|e| format!("--config: {e}"))?;
    let (master, master_fingerprint): (LithosMasterConfig, _) =
        config::read_with_fingerprint(master_path).map_err(|e| e.to_string())?;
    let file = master.sandbox_file(&name.sandbox, master_path);
    let (sandbox, sandbox_fingerprint): (SandboxConfig, _) =
        config::read_with_fingerprint(&file).map_err(|e| e.to_string())?;
    // Validate the image name before opening it, so that it cannot point outside `image-dir`.
    policy::ensure_no_violations(policy::check_image(&sandbox, &instance))?;
    let image = image::open(&master, &sandbox, &instance.image, ImageVerificationMode::Full)?;
    let (mut container, container_fingerprint) =
        image::read_container_with_fingerprint(&image.root, &instance.config)?;
    if let Some(limit) = instance.memory_limit {
        container.memory_limit = container
            .memory_limit
            .min(limit)
            .min(sandbox.max_memory.unwrap_or(limit));
    }
    Ok(LoadedContainerConfig {
        required_volumes_file: required_volumes_file(&master.processes_dir(master_path), &name.sandbox),
        name,
        master,
        sandbox,
        container,
        instance,
        fingerprints: ContainerConfigFingerprints {
            container: container_fingerprint,
            sandbox: sandbox_fingerprint,
            master: master_fingerprint,
            image: image.identity,
        },
        image,
    })
}

impl LoadedContainerConfig {
    /// Validates the configuration and builds the container spec. `arguments` are appended to those in the
    /// container file. References to secrets stay in the spec, which is therefore safe to print.
    pub fn build_spec(&self, arguments: &[String], term: Option<String>) -> Result<ContainerSpec, String> {
        self.build_spec_with_secrets(arguments, term, &PlaintextSecrets::new())
    }

    /// Builds the spec like `build_spec`, with the decrypted `secret-variables` substituted.
    pub fn build_spec_with_secrets(
        &self,
        arguments: &[String],
        term: Option<String>,
        secrets: &PlaintextSecrets,
    ) -> Result<ContainerSpec, String> {
        let name = self.name.to_string();
        let loggable_values = policy::check(&self.sandbox, &self.container, &self.instance, &self.name)
            .map_err(|violations| policy::join_violations(&violations))?;
        let mut values = loggable_values.clone();
        if !secrets.is_empty() {
            let variables = InstanceTemplateVariables::new(&self.container, &self.instance, &self.name)
                .with_secrets(SecretVariables::Decrypted(secrets));
            values = SubstitutedContainerConfig::resolve(&self.container, &variables)
                .map_err(|errors| errors.join("; "))?;
            values.environ.extend(self.instance.environ.clone());
        }
        values.arguments.extend_from_slice(arguments);
        for target in values.ready.http.iter_mut().chain(&mut values.health.http) {
            if let Some(domain) = self.public_domain() {
                target.set_domain(domain);
            }
        }
        let mut facts = self.gather_facts(term)?;
        if let (Some(text), Some(_)) = (&mut facts.resolver_files.hosts, &self.sandbox.application) {
            *text = hosts::HostsView::new(&self.instance)
                .apply(text, &self.name.process)
                .into_bytes();
        }
        let mut spec = compose(&ContainerSpecInputs {
            name: &name,
            master: &self.master,
            sandbox: &self.sandbox,
            container: &self.container,
            config: &self.instance.config,
            image: &self.instance.image,
            address: self.instance.ip_address,
            values: &values,
            loggable_values: &loggable_values,
            facts: &facts,
        })?;
        spec.supervision.post_start = super::hooks::resolve("post-start", &values.post_start, self, &spec)?;
        spec.supervision.pre_stop = super::hooks::resolve("pre-stop", &values.pre_stop, self, &spec)?;
        if self.instance.kind != ConfiguredProcessKind::Daemon {
            // Commands and jobs have no liveness check, because they are never restarted. If a container
            // file can run as either a command or a daemon, `health` applies only to the daemon.
            spec.supervision.health = None;
            // Nothing waits for their readiness either, and its probes would run next to the program.
            spec.supervision.ready = None;
        } else if let Some(seconds) = self.instance.drain_timeout_secs {
            spec.supervision.drain_timeout = Duration::from_secs(seconds.into());
            // A key in the entry would restart the containers of existing applications.
            spec.supervision.drains_requests =
                self.sandbox.application.is_some() && self.sandbox.bridged_network.is_some();
        }
        Ok(spec)
    }

    /// Returns `true` for a daemon or job that `lithos_tree` started. Returns `false` for one-off commands and
    /// manually started containers, where a user is waiting for the result.
    pub fn is_supervised_by_tree(&self, channel: Option<&FdPassingSocket>) -> bool {
        channel.is_some() && self.instance.kind != ConfiguredProcessKind::Command
    }

    /// Returns a domain whose requests this instance receives. A route that names the service comes first. A
    /// route without a service may reach any service to which verwalter gives a drain timeout.
    fn public_domain(&self) -> Option<&str> {
        let routes = self.sandbox.application.as_ref()?.domains.iter();
        let is_web_service = self.instance.drain_timeout_secs.is_some();
        let named = routes
            .clone()
            .filter(|(_, service)| **service == self.name.process);
        named
            .chain(routes.filter(|(_, service)| service.is_empty() && is_web_service))
            .filter_map(|(route, _)| route.split('/').next())
            .filter(|domain| !domain.starts_with('*'))
            .find(|domain| {
                self.sandbox
                    .sites
                    .get(*domain)
                    .is_none_or(|site| site.redirect.is_none())
            })
    }

    fn gather_facts(&self, term: Option<String>) -> Result<ProbedHostImageFiles, String> {
        let image = &self.image.root;
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let etc = image.open_with("/etc", flags, 0);
        let etc = etc.ok().map(|fd| ConfinedRootDir::from_fd(fd, "/etc".into()));
        let is_regular_file = |name: &str| {
            let found = etc.as_ref().map(|etc| etc.lstat(name));
            matches!(found, Some(Ok(metadata)) if metadata.kind() == FileKind::File)
        };
        let is_etc_writable =
            self.container.writable_root && !self.container.volumes.contains_key(Path::new("/etc"));
        let can_create =
            |name: &str| is_etc_writable && etc.as_ref().is_some_and(|etc| etc.lstat(name).is_err());
        let zone = self
            .container
            .timezone
            .as_ref()
            .filter(|name| !is_unset_host_zone(name));
        let zone = zone
            .map(|name| ContainerTimeZone::load(name, image))
            .transpose()?;
        let ids = policy::effective_ids(&self.sandbox, &self.container);
        let account = ids.map(|ids| ContainerUserAccount::look_up(image, etc.as_ref(), &self.container, ids));
        Ok(ProbedHostImageFiles {
            account: account.unwrap_or_default(),
            has_hosts: is_regular_file("hosts"),
            has_resolv_conf: is_regular_file("resolv.conf"),
            has_localtime: zone.is_some() && (is_regular_file("localtime") || can_create("localtime")),
            zone,
            resolver_files: self.read_resolver_files()?,
            has_shm: self.master.devfs_dir.join("shm").is_dir(),
            has_private_dir: image
                .lstat(PRIVATE_IMAGE_DIR)
                .is_ok_and(|stat| stat.kind() == FileKind::Dir),
            mount_order: mount_order::parents_first(image, self.container.volumes.keys().cloned().collect()),
            term,
        })
    }

    fn read_resolver_files(&self) -> Result<hosts::HostResolverFiles, String> {
        let mut texts = hosts::HostResolverFiles::default();
        if self.container.hosts_file.copy_from_host || !self.container.hosts_file.aliases.is_empty() {
            texts.hosts = Some(read_host_file(&self.sandbox.hosts_file)?.0);
        }
        if self.container.resolv_conf.copy_from_host {
            texts.resolv_conf = Some(read_resolv_conf(&self.sandbox)?);
        }
        if hosts::includes_public_hostname(&self.container) {
            texts.public_hostname_entry = Some(public_hostname_entry()?);
        }
        Ok(texts)
    }

    /// Returns the path of the log file, in `stdio-log-dir`, that receives the container's stdout and stderr.
    /// Depending on the configuration, there is one file per sandbox (application) or one per service.
    pub fn output_log(&self) -> PathBuf {
        let name = output_log_name(self.sandbox.output_log, &self.name.sandbox, &self.name.process);
        self.master.stdio_log_dir.join(name)
    }
}

/// Returns the contents and permission bits of `resolv.conf` for the containers of `sandbox`.
pub fn read_resolv_conf(sandbox: &SandboxConfig) -> Result<(Vec<u8>, u32), String> {
    let mut file = read_host_file(&sandbox.resolv_conf)?;
    if sandbox.bridged_network.is_some() && hosts::uses_only_systemd_stub(&file.0) {
        // The host's `resolv.conf` lists only the systemd-resolved stub resolver, which is unreachable from a
        // bridged network. Use the upstream servers of systemd-resolved instead. If their list is unreadable, keep
        // the original file.
        file.0 = read_with_mode(Path::new(RESOLVED_UPSTREAM_CONF)).map_or(file.0, |(text, _)| text);
    }
    Ok(file)
}

fn read_host_file(path: &Path) -> Result<(Vec<u8>, u32), String> {
    read_with_mode(path).map_err(|e| format!("cannot copy the host's file {}: {e}", path.display()))
}

/// Returns the contents and permission bits of a host file.
fn read_with_mode(path: &Path) -> io::Result<(Vec<u8>, u32)> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    let size = usize::try_from(metadata.len())
        .unwrap_or(0)
        .min(MAX_PREALLOCATED_BYTES);
    let mut content = vec![0; size + 1];
    let read = file.read(&mut content)?;
    content.truncate(read);
    // If the read returned exactly the size in the metadata, the file is at EOF and needs no second read.
    if read != size || size == 0 {
        file.take(u64::MAX).read_to_end(&mut content)?;
    }
    Ok((content, metadata.mode() & 0o777))
}

/// Resolves the host's name and returns an `IP HOSTNAME` line for `/etc/hosts`.
pub fn public_hostname_entry() -> Result<String, String> {
    let name = nix::unistd::gethostname().map_err(|e| {
        format!(
            "public-hostname: cannot get the hostname: {e}; set `public-hostname: false` under `hosts-file` \
             in the container file"
        )
    })?;
    let name = name.to_string_lossy().into_owned();
    let addresses = hostnames::resolve(&name, 0).map_err(|e| {
        format!(
            "public-hostname: cannot resolve the hostname {name}: {e}; add the name to /etc/hosts on \
             the host"
        )
    })?;
    match hosts::public_address(addresses.iter().map(SocketAddr::ip)) {
        Some(ip) => Ok(format!("{ip} {name}")),
        None => Err(format!(
            "public-hostname: the hostname {name} does not resolve to an address that containers can use \
             (IPv6 link-local addresses are ignored); add the name with the host's IP address to /etc/hosts \
             on the host"
        )),
    }
}
