//! The inputs from which a container spec is built.

use std::net::IpAddr;
use std::path::PathBuf;

use crate::config::{LithosContainerConfig, LithosMasterConfig, SandboxConfig};
use crate::instance::SubstitutedContainerConfig;
use crate::knot::planning::account::ContainerUserAccount;
use crate::knot::planning::hosts;
use crate::knot::planning::timezone::ContainerTimeZone;

/// Information about the host and the image that is needed to build a container spec.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbedHostImageFiles {
    /// Whether the image's `/etc/hosts` is a regular file, with no symlink in its path.
    pub has_hosts: bool,
    /// Whether the image's `/etc/resolv.conf` is a regular file, with no symlink in its path.
    pub has_resolv_conf: bool,
    /// The host data for generating `/etc/hosts` and `/etc/resolv.conf`.
    pub resolver_files: hosts::HostResolverFiles,
    /// The time zone that the container file selects.
    pub zone: Option<ContainerTimeZone>,
    /// Whether the image's `/etc/localtime` is a regular file, or can be created. Checked only if `zone` is set.
    pub has_localtime: bool,
    /// The value of `TERM` in the process that starts the container.
    pub term: Option<String>,
    /// The container user's entry in the image's `/etc/passwd`.
    pub account: ContainerUserAccount,
    /// Whether the host directory that is mounted as the container's `/dev` has a `shm` subdirectory.
    /// `lithos_mkdev` creates that subdirectory.
    pub has_shm: bool,
    /// Whether the image has the directory `/.lithos`.
    pub has_private_dir: bool,
    /// The mount points of the volumes, each after those that contain it.
    pub mount_order: Vec<PathBuf>,
}

/// The configuration and host information from which a container spec is built.
#[derive(Debug, Clone, Copy)]
pub struct ContainerSpecInputs<'a> {
    /// The container name, such as `SANDBOX/PROCESS.NUMBER`.
    pub name: &'a str,
    /// The host-wide settings.
    pub master: &'a LithosMasterConfig,
    /// The sandbox file, which defines the host resources that the application's containers may use.
    pub sandbox: &'a SandboxConfig,
    /// The container's configuration file from the image.
    pub container: &'a LithosContainerConfig,
    /// Path of the container file in the image.
    pub config: &'a str,
    /// Image name, relative to `image-dir`.
    pub image: &'a str,
    /// The container's IP address if the sandbox uses `bridged-network`.
    pub address: Option<IpAddr>,
    /// The container file's settings after template variable substitution.
    pub values: &'a SubstitutedContainerConfig,
    /// Like `values`, but without plaintext secrets and without the arguments of a one-off command.
    pub loggable_values: &'a SubstitutedContainerConfig,
    /// Information gathered from the host and the image.
    pub facts: &'a ProbedHostImageFiles,
}
