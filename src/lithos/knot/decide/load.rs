//! Loads the configuration of one container from the host and from its image. Image paths are resolved
//! beneath the image's root.

use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use crate::lithos::config::sandbox::output_log_name;
use crate::lithos::config::{self, Container, Master, ProcessKind, Sandbox};
use crate::lithos::image::{trust::Look, Image};
use crate::lithos::instance::origin::Origin;
use crate::lithos::instance::{Instance, InstanceName};
use crate::lithos::knot::decide::account::Account;
use crate::lithos::knot::decide::compose::compose;
use crate::lithos::knot::decide::design::Design;
use crate::lithos::knot::decide::hosts;
use crate::lithos::knot::decide::sources::{Facts, Sources};
use crate::lithos::knot::decide::timezone::Zone;
use crate::lithos::{image, policy};
use crate::sys::fs::Kind;
use crate::sys::names;
use crate::sys::passing::Passage;
use crate::sys::path::Root;

/// Maximum size of the initial buffer for reading a file.
const LARGE: usize = 1 << 20;

/// The parsed configuration files and the open image of one container.
#[derive(Debug)]
pub struct Loaded {
    /// The container name.
    pub name: InstanceName,
    /// The host-wide settings.
    pub master: Master,
    /// The sandbox file.
    pub sandbox: Sandbox,
    /// The container file from the image.
    pub container: Container,
    /// The instance configuration from the processes file.
    pub instance: Instance,
    pub image: Image,
    /// Fingerprints of the loaded files and image.
    pub origin: Origin,
}

/// Loads the configuration of the container `name`, whose instance configuration is `json`. Each error line
/// names a file and a problem.
pub fn load(master_path: &Path, name: &str, json: &str) -> Result<Loaded, String> {
    let name = InstanceName::parse(name)
        .ok_or_else(|| format!("--name: invalid container name {name:?}; expected SANDBOX/PROCESS.NUMBER"))?;
    let instance = Instance::parse(json).map_err(|e| format!("--config: {e}"))?;
    let (master, of_master): (Master, _) = config::read_marked(master_path).map_err(|e| e.to_string())?;
    let file = master
        .sandboxes_dir(master_path)
        .join(format!("{}.yaml", name.sandbox));
    let (sandbox, of_sandbox): (Sandbox, _) = config::read_marked(&file).map_err(|e| e.to_string())?;
    // Validate the image name before opening it, so that it cannot point outside `image-dir`.
    policy::require(policy::check_image(&sandbox, &instance))?;
    let image = image::open(&master, &sandbox, &instance.image, Look::Everything)?;
    let (container, of_container) = image::read_container_marked(&image.root, &instance.config)?;
    Ok(Loaded {
        name,
        master,
        sandbox,
        container,
        instance,
        origin: Origin {
            container: of_container,
            sandbox: of_sandbox,
            master: of_master,
            image: image.identity,
        },
        image,
    })
}

impl Loaded {
    /// Validates the configuration and builds the container spec. `arguments` are appended to those in the
    /// container file.
    pub fn design(&self, arguments: &[String], term: Option<String>) -> Result<Design, String> {
        let name = self.name.to_string();
        let mut values = policy::check(&self.sandbox, &self.container, &self.instance, &self.name)
            .map_err(|broken| policy::joined(&broken))?;
        values.arguments.extend_from_slice(arguments);
        let facts = self.facts(term)?;
        let mut design = compose(&Sources {
            name: &name,
            master: &self.master,
            sandbox: &self.sandbox,
            container: &self.container,
            config: &self.instance.config,
            image: &self.instance.image,
            address: self.instance.ip_address,
            values: &values,
            facts: &facts,
        })?;
        if self.instance.kind == ProcessKind::Command {
            // Commands have no liveness check, because their caller monitors them. In a container file for
            // both kinds, `health` applies only to the daemon.
            design.supervision.health = None;
        }
        Ok(design)
    }

    /// Returns `true` for a daemon started by `lithos_tree`, and `false` for commands and manually started
    /// containers, for which a user is waiting.
    pub fn is_of_tree(&self, channel: Option<&Passage>) -> bool {
        channel.is_some() && self.instance.kind == ProcessKind::Daemon
    }

    fn facts(&self, term: Option<String>) -> Result<Facts, String> {
        let image = &self.image.root;
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let etc = image.open_with("/etc", flags, 0);
        let etc = etc.ok().map(|fd| Root::from_fd(fd, "/etc".into()));
        let ordinary = |name: &str| {
            let found = etc.as_ref().map(|etc| etc.lstat(name));
            matches!(found, Some(Ok(about)) if about.kind() == Kind::File)
        };
        let zone = self.container.timezone.as_ref();
        let zone = zone.map(|name| Zone::find(name, image)).transpose()?;
        let ids = policy::effective_ids(&self.sandbox, &self.container);
        let account = ids.map(|ids| Account::of(image, etc.as_ref(), &self.container, ids));
        Ok(Facts {
            account: account.unwrap_or_default(),
            has_hosts: ordinary("hosts"),
            has_resolv_conf: ordinary("resolv.conf"),
            has_localtime: zone.is_some() && ordinary("localtime"),
            zone,
            texts: self.texts()?,
            has_shm: self.master.devfs_dir.join("shm").is_dir(),
            term,
        })
    }

    fn texts(&self) -> Result<hosts::Texts, String> {
        let read = |path: &PathBuf| read_text(path).map_err(|e| format!("{}: {e}", path.display()));
        let mut texts = hosts::Texts::default();
        if self.container.hosts_file.copy_from_host {
            texts.hosts = Some(read(&self.sandbox.hosts_file)?.0);
        }
        if self.container.resolv_conf.copy_from_host {
            let mut file = read(&self.sandbox.resolv_conf)?;
            if self.sandbox.bridged_network.is_some() && hosts::asks_systemd(&file.0) {
                // Use the upstream servers of systemd-resolved. If that file is unreadable, keep the
                // sandbox's `resolv-conf`.
                file.0 = read_text(Path::new(BEHIND_SYSTEMD)).map_or(file.0, |(text, _)| text);
            }
            texts.resolv_conf = Some(file);
        }
        if hosts::wants_public(&self.container) {
            texts.public = Some(public_name()?);
        }
        Ok(texts)
    }

    /// Returns the path of the container's output log in `stdio-log-dir`. The log is per sandbox or per
    /// process entry.
    pub fn output_log(&self) -> PathBuf {
        let name = output_log_name(self.sandbox.output_log, &self.name.sandbox, &self.name.process);
        self.master.stdio_log_dir.join(name)
    }
}

/// The file that lists the upstream DNS servers of systemd-resolved. See systemd-resolved.service(8).
const BEHIND_SYSTEMD: &str = "/run/systemd/resolve/resolv.conf";

/// Returns the contents and permission bits of a host file.
fn read_text(path: &Path) -> io::Result<(Vec<u8>, u32)> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    let size = usize::try_from(metadata.len()).unwrap_or(0).min(LARGE);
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
pub fn public_name() -> Result<String, String> {
    let name = nix::unistd::gethostname().map_err(|e| {
        format!(
            "cannot get the hostname: {e}; public-hostname needs it, so check that uname(2) is allowed or \
         turn that setting off"
        )
    })?;
    let name = name.to_string_lossy().into_owned();
    let found = names::addresses(&name, 0).map_err(|e| {
        format!(
            "public-hostname: cannot resolve the hostname {name}: {e}; add the name to /etc/hosts on \
             the host"
        )
    })?;
    match hosts::public_address(found.iter().map(SocketAddr::ip)) {
        Some(ip) => Ok(format!("{ip} {name}")),
        None => Err(format!(
            "public-hostname: the hostname {name} does not resolve to an address that can be used in \
             /etc/hosts; give it an address that is not IPv6 link-local, or turn public-hostname off"
        )),
    }
}
