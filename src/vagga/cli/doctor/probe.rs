//! Tests whether containers can be created. A child process (the probe) starts in new namespaces, gets UID
//! and GID maps, and attempts the mounts that containers need.
//!
//! All mounts are made in the child's mount namespace and disappear when it exits.

use std::path::Path;
use std::{fs, io};

use nix::mount::{MsFlags, mount};
use sys::netlink;
use sys::process::{self, HelperChannel, HelperProcess, NamespaceFlags};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::sandbox::ContainerSetupStage;

use super::networks;

/// The result of each step of a probe, which is a child process that tests namespaces and mounts for `vagga
/// doctor`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceProbeResult {
    /// Result of `clone(2)`, with the errno on failure.
    pub clone: Result<(), i32>,
    /// Result of writing the ID maps, with the error message on failure.
    pub maps: Result<(), String>,
    /// The setup stages that the child process tested, each with its errno (0 on success).
    pub stages: Vec<(ContainerSetupStage, i32)>,
}

/// Creates the namespaces of a container with the UID and GID maps `maps`, and tests the mounts that
/// containers need.
pub fn probe_container(maps: &ContainerIdMaps) -> NamespaceProbeResult {
    run_probe(
        container_namespaces(),
        maps,
        &std::env::temp_dir(),
        &ContainerSetupStage::IN_USER_NAMESPACE,
    )
}

/// Creates user and network namespaces with the ID maps `maps` and tests the features that service networks
/// need.
pub fn probe_networks(maps: &ContainerIdMaps) -> NamespaceProbeResult {
    let namespaces = NamespaceFlags::USER | NamespaceFlags::NET;
    run_probe(
        namespaces,
        maps,
        &std::env::temp_dir(),
        &ContainerSetupStage::IN_NETWORK_NAMESPACE,
    )
}

/// Tests whether the file system of `dir` can hold overlay layers, and removes the test files afterwards.
///
/// Returns the errno (0 on success), or `None` if the mount was not attempted.
pub fn probe_overlay(maps: &ContainerIdMaps, dir: &Path) -> Option<i32> {
    let dir = dir.join(format!(".tmp.doctor.{}", std::process::id()));
    // These characters have a special meaning in overlayfs mount options.
    if dir.to_string_lossy().contains([',', ':', '\\']) {
        return None;
    }
    fs::create_dir(&dir).ok()?;
    let outcome = run_probe(
        container_namespaces(),
        maps,
        &dir,
        &[ContainerSetupStage::Ids, ContainerSetupStage::Overlay],
    );
    if let Err(e) = vagga_project::images::clean::remove_trees(std::slice::from_ref(&dir)) {
        log::warn!("{}", e.message);
    }
    let found = outcome
        .stages
        .into_iter()
        .find(|(stage, _)| *stage == ContainerSetupStage::Overlay);
    found.map(|(_, errno)| errno)
}

fn container_namespaces() -> NamespaceFlags {
    NamespaceFlags::USER | NamespaceFlags::MOUNT | NamespaceFlags::PID | NamespaceFlags::IPC
}

/// Creates `namespaces` and runs `stages` in them, using `dir` for mounts.
fn run_probe(
    namespaces: NamespaceFlags,
    maps: &ContainerIdMaps,
    dir: &Path,
    stages: &[ContainerSetupStage],
) -> NamespaceProbeResult {
    let mut outcome = NamespaceProbeResult {
        clone: Ok(()),
        maps: Ok(()),
        stages: Vec::new(),
    };
    let mut helper = match HelperProcess::start(namespaces, |parent| run_child(dir, stages, parent)) {
        Ok(helper) => helper,
        Err(e) => {
            outcome.clone = Err(e.raw_os_error().unwrap_or(libc::EINVAL));
            return outcome;
        }
    };
    outcome.maps = maps.write(helper.pid()).map_err(|e| e.message);
    if outcome.maps.is_ok() {
        let errnos = std::iter::from_fn(|| helper.receive_value().ok()?.0.pop().map(i32::from));
        outcome.stages = stages.iter().copied().zip(errnos).collect();
    }
    outcome
}

/// Tests each of `stages` in the child process, inside the new namespaces, and sends its errno. Later stages
/// are still tested after a failed overlay or `/proc` mount.
fn run_child(dir: &Path, stages: &[ContainerSetupStage], parent: &HelperChannel) -> io::Result<()> {
    for &stage in stages {
        let result = match stage {
            ContainerSetupStage::Ids => process::set_ids(0, 0, Some(&[])),
            ContainerSetupStage::Mount => mount_tmpfs(dir),
            ContainerSetupStage::Proc => mount_proc(dir),
            ContainerSetupStage::Overlay => mount_overlay(dir),
            ContainerSetupStage::Bridge
            | ContainerSetupStage::Veth
            | ContainerSetupStage::Filter
            | ContainerSetupStage::BridgeFilter => networks::run_stage(stage),
            ContainerSetupStage::Clone | ContainerSetupStage::Maps | ContainerSetupStage::Network => Ok(()),
        };
        let errno = match &result {
            Ok(()) => 0,
            Err(e) => netlink::errno(e).unwrap_or(libc::EINVAL),
        };
        parent.send_value(&[u8::try_from(errno).unwrap_or(u8::MAX)], &[])?;
        if result.is_err() && matches!(stage, ContainerSetupStage::Ids | ContainerSetupStage::Mount) {
            break;
        }
    }
    Ok(())
}

fn mount_tmpfs(dir: &Path) -> io::Result<()> {
    const NONE: Option<&str> = None;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    mount(
        Some("tmpfs"),
        dir,
        Some("tmpfs"),
        MsFlags::MS_NOSUID | MsFlags::MS_NODEV,
        NONE,
    )?;
    Ok(())
}

fn mount_proc(dir: &Path) -> io::Result<()> {
    let target = dir.join("proc");
    fs::create_dir(&target)?;
    mount(
        Some("proc"),
        &target,
        Some("proc"),
        MsFlags::empty(),
        None::<&str>,
    )?;
    Ok(())
}

fn mount_overlay(dir: &Path) -> io::Result<()> {
    for name in ["lower", "upper", "work", "merged"] {
        fs::create_dir(dir.join(name))?;
    }
    let d = dir.display();
    let options = format!("lowerdir={d}/lower,upperdir={d}/upper,workdir={d}/work");
    let merged = dir.join("merged");
    mount(
        Some("overlay"),
        &merged,
        Some("overlay"),
        MsFlags::empty(),
        Some(options.as_str()),
    )?;
    fs::write(merged.join("file"), "")
}
