//! Tests whether containers can be created. A child process (the probe) starts in new namespaces, gets UID
//! and GID maps, and attempts the mounts that containers need.
//!
//! All mounts are made in the child's mount namespace and disappear when it exits.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use sys::netlink;
use sys::process::{self, ChildProcess, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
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
    match fork_and_probe(namespaces, maps, dir, stages, &mut outcome) {
        Ok(()) => {}
        Err(e) => outcome.clone = Err(e.raw_os_error().unwrap_or(libc::EINVAL)),
    }
    outcome
}

fn fork_and_probe(
    namespaces: NamespaceFlags,
    maps: &ContainerIdMaps,
    dir: &Path,
    stages: &[ContainerSetupStage],
    outcome: &mut NamespaceProbeResult,
) -> io::Result<()> {
    let (go_read, go_write) = process::pipe()?;
    let (report_read, report_write) = process::pipe()?;
    match process::fork(namespaces)? {
        ForkParentOrChild::Child => {
            drop(go_write);
            drop(report_read);
            let _ = process::set_parent_death_signal(libc::SIGKILL);
            process::exit_now(i32::from(
                run_child(dir, stages, File::from(go_read), File::from(report_write)).is_err(),
            ));
        }
        ForkParentOrChild::Parent(child) => {
            drop(go_read);
            drop(report_write);
            let report = run_parent(
                &child,
                maps,
                outcome,
                File::from(go_write),
                File::from(report_read),
            );
            process::wait(Some(child.pid), ChildWaitOptions::default())?;
            outcome.stages = parse_report(stages, &report?);
            Ok(())
        }
    }
}

/// Runs the parent side of the namespace test. Writes the child process's UID and GID maps, lets the child
/// start by writing to the pipe `go`, and reads the child's report. If `go` is closed without a write, the
/// child exits.
fn run_parent(
    child: &ChildProcess,
    maps: &ContainerIdMaps,
    outcome: &mut NamespaceProbeResult,
    mut go: File,
    mut report: File,
) -> io::Result<Vec<u8>> {
    match maps.write(child.pid) {
        Ok(()) => go.write_all(b"g")?,
        Err(e) => outcome.maps = Err(e.message),
    }
    drop(go);
    let mut out = Vec::new();
    report.read_to_end(&mut out)?;
    Ok(out)
}

/// Parses the report of the child process that tested the setup stages. The report has two bytes per stage:
/// the index in `stages` and the errno.
fn parse_report(stages: &[ContainerSetupStage], report: &[u8]) -> Vec<(ContainerSetupStage, i32)> {
    report
        .as_chunks::<2>()
        .0
        .iter()
        .filter_map(|&[index, errno]| Some((*stages.get(usize::from(index))?, i32::from(errno))))
        .collect()
}

/// Tests each of `stages` in the child process, inside the new namespaces. Later stages are still tested
/// after a failed overlay or `/proc` mount.
fn run_child(dir: &Path, stages: &[ContainerSetupStage], mut go: File, mut report: File) -> io::Result<()> {
    go.read_exact(&mut [0])?;
    for (index, &stage) in stages.iter().enumerate() {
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
        report.write_all(&[index as u8, u8::try_from(errno).unwrap_or(u8::MAX)])?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_pairs_of_stage_and_errno() {
        assert_eq!(
            parse_report(&ContainerSetupStage::IN_USER_NAMESPACE, &[0, 0, 1, 13, 77, 0, 3]),
            [
                (ContainerSetupStage::Ids, 0),
                (ContainerSetupStage::Mount, libc::EACCES)
            ]
        );
    }
}
