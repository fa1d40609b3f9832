//! Turns host facts into `doctor` findings, with one pure function per line of output.

use std::path::Path;

use common::cli::units;
use vagga_base::host_packages::HostPackage;
use vagga_base::ids;
use vagga_base::sandbox::hints::{self, ContainerSetupStage};

use super::facts::{HostCgroupMode, HostDiagnosticReadings, StorageSpaceAndFeatures};
use super::probe::NamespaceProbeResult;
use super::{DoctorCheckResult, DoctorCheckStatus, networks};

/// First kernel version that allows unprivileged overlay mounts. On older kernels, vagga copies files
/// instead.
const MIN_OVERLAY_KERNEL: (u32, u32) = (5, 11);
/// Oldest kernel version with all required features, such as ambient capabilities and multi-line ID maps.
const MIN_KERNEL: (u32, u32) = (4, 18);
/// Minimum inotify watch limit for file watchers to work on a typical source tree.
const MIN_INOTIFY_WATCHES: i64 = 65536;
/// The inotify watch limit that the hint suggests.
const RECOMMENDED_INOTIFY_WATCHES: i64 = 524_288;
/// Free space needed for a small image.
const MIN_FREE_BYTES: u64 = 1 << 30;
/// Free inodes needed for a small image.
const MIN_FREE_INODES: u64 = 50_000;

/// Returns one finding per check, with the most fundamental checks first.
pub fn evaluate(facts: &HostDiagnosticReadings) -> Vec<DoctorCheckResult> {
    let mut out = vec![
        check_kernel(facts),
        check_namespaces(facts),
        check_subordinate_ids(facts),
    ];
    if let Some(probe) = &facts.probe {
        out.extend(check_id_maps(facts, probe));
        for stage in [
            ContainerSetupStage::Mount,
            ContainerSetupStage::Proc,
            ContainerSetupStage::Overlay,
        ] {
            out.extend(check_mount(facts, probe, stage));
        }
    }
    out.extend(check_inotify(facts));
    out.push(check_cgroups(facts.cgroups));
    out.extend(facts.disk.as_ref().map(check_disk));
    out.extend(facts.disk.as_ref().and_then(check_storage_overlay));
    for (package, found) in &facts.packages {
        out.extend(check_package(facts, *package, found.as_deref()));
    }
    out.extend(facts.git_alternates.as_ref().map(|path| {
        let message = format!(
            "the repository uses objects in {path:?}, which is not mounted in containers, so git will \
             fail there"
        );
        let hint = "git repack -a -d && rm .git/objects/info/alternates".to_string();
        finding(DoctorCheckStatus::Warn, "repository", message, Some(hint))
    }));
    if facts.probe.as_ref().is_some_and(|probe| probe.clone.is_ok()) {
        out.extend(networks::evaluate(&facts.networks, &facts.surroundings));
    }
    out
}

pub(super) fn finding(
    level: DoctorCheckStatus,
    check: &'static str,
    message: impl Into<String>,
    hint: Option<String>,
) -> DoctorCheckResult {
    DoctorCheckResult {
        level,
        check,
        message: message.into(),
        hint,
    }
}

fn check_kernel(facts: &HostDiagnosticReadings) -> DoctorCheckResult {
    let message = format!("Linux {}", facts.kernel);
    match parse_kernel_version(&facts.kernel) {
        Some(v) if v < MIN_KERNEL => finding(
            DoctorCheckStatus::Fail,
            "kernel",
            message,
            Some("use Linux 4.18 or later".to_string()),
        ),
        Some(v) if v < MIN_OVERLAY_KERNEL => finding(
            DoctorCheckStatus::Warn,
            "kernel",
            format!(
                "{message} is older than 5.11, so writable containers are copied file by file instead of \
                 using overlayfs"
            ),
            Some("use Linux 5.11 or later".to_string()),
        ),
        _ => finding(DoctorCheckStatus::Ok, "kernel", message, None),
    }
}

/// Extracts the major and minor version from a kernel release, such as `(6, 12)` from `6.12.0-1`.
fn parse_kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut parts = release.split(|c: char| !c.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Creates the `vagga doctor` result for a container setup stage that failed in the test run. The result
/// includes the description of `errno` and a hint.
fn stage_failure(
    facts: &HostDiagnosticReadings,
    level: DoctorCheckStatus,
    check: &'static str,
    stage: ContainerSetupStage,
    errno: i32,
) -> DoctorCheckResult {
    let e = std::io::Error::from_raw_os_error(errno);
    let hint = hints::suggest_fix(stage, errno, &facts.surroundings);
    finding(level, check, format!("{} failed: {e}", stage.description()), hint)
}

fn check_namespaces(facts: &HostDiagnosticReadings) -> DoctorCheckResult {
    const CHECK: &str = "user namespaces";
    match facts.probe.as_ref().map(|probe| probe.clone) {
        Some(Ok(())) => finding(DoctorCheckStatus::Ok, CHECK, "can be created", None),
        Some(Err(errno)) => stage_failure(
            facts,
            DoctorCheckStatus::Fail,
            CHECK,
            ContainerSetupStage::Clone,
            errno,
        ),
        None => finding(
            DoctorCheckStatus::Warn,
            CHECK,
            "not checked; fix the subordinate IDs first",
            None,
        ),
    }
}

fn check_subordinate_ids(facts: &HostDiagnosticReadings) -> DoctorCheckResult {
    const CHECK: &str = "subordinate IDs";
    match &facts.ids {
        Err(e) => finding(DoctorCheckStatus::Fail, CHECK, e.message.clone(), e.hint.clone()),
        Ok((maps, warnings)) if maps.is_single_id() => finding(
            DoctorCheckStatus::Warn,
            CHECK,
            "containers have only user ID 0, so programs that switch users will fail",
            warnings.iter().find_map(|warning| match warning {
                ids::IdMapWarning::NoSubordinateIds { user } => Some(ids::add_subids_command(user)),
                ids::IdMapWarning::Other(_) => None,
            }),
        ),
        Ok((maps, warnings)) => {
            let count: u64 = maps.uid.0.iter().map(|m| u64::from(m.count)).sum();
            let level = if warnings.is_empty() {
                DoctorCheckStatus::Ok
            } else {
                DoctorCheckStatus::Warn
            };
            let mut message = format!("{count} user IDs for {:?}", facts.user);
            for warning in warnings {
                message.push_str("; ");
                message.push_str(&warning.to_string());
            }
            finding(level, CHECK, message, None)
        }
    }
}

fn check_id_maps(facts: &HostDiagnosticReadings, probe: &NamespaceProbeResult) -> Option<DoctorCheckResult> {
    const CHECK: &str = "ID maps";
    probe.clone.ok()?;
    Some(match &probe.maps {
        Err(message) => finding(
            DoctorCheckStatus::Fail,
            CHECK,
            message.clone(),
            match &facts.ids {
                Ok((maps, _)) if maps.is_single_id() && maps.maps_host_root() => {
                    Some(ids::MISSING_SETFCAP_HINT.to_string())
                }
                _ => hints::suggest_fix(ContainerSetupStage::Maps, libc::EPERM, &facts.surroundings),
            },
        ),
        Ok(()) => match probe.stages.first() {
            Some(&(ContainerSetupStage::Ids, 0)) => {
                finding(DoctorCheckStatus::Ok, CHECK, "can be written", None)
            }
            Some(&(ContainerSetupStage::Ids, errno)) => stage_failure(
                facts,
                DoctorCheckStatus::Fail,
                CHECK,
                ContainerSetupStage::Ids,
                errno,
            ),
            _ => finding(
                DoctorCheckStatus::Fail,
                CHECK,
                "the process in the new namespace died",
                None,
            ),
        },
    })
}

fn check_mount(
    facts: &HostDiagnosticReadings,
    probe: &NamespaceProbeResult,
    stage: ContainerSetupStage,
) -> Option<DoctorCheckResult> {
    let (_, errno) = *probe.stages.iter().find(|(reached, _)| *reached == stage)?;
    let (check, success_message, level) = match stage {
        ContainerSetupStage::Overlay => ("overlay", "works in user namespaces", DoctorCheckStatus::Warn),
        ContainerSetupStage::Proc => ("proc", "can be mounted", DoctorCheckStatus::Fail),
        _ => (
            "mounts",
            "can be created in user namespaces",
            DoctorCheckStatus::Fail,
        ),
    };
    Some(match errno {
        0 => finding(DoctorCheckStatus::Ok, check, success_message, None),
        errno => stage_failure(facts, level, check, stage, errno),
    })
}

fn check_inotify(facts: &HostDiagnosticReadings) -> Option<DoctorCheckResult> {
    let watches = facts.inotify_watches?;
    let instances = facts.inotify_instances.unwrap_or_default();
    let message = format!("{watches} watches, {instances} instances");
    Some(if watches < MIN_INOTIFY_WATCHES {
        let hint = hints::sysctl_command("fs.inotify.max_user_watches", RECOMMENDED_INOTIFY_WATCHES);
        finding(
            DoctorCheckStatus::Warn,
            "inotify",
            format!("{message}: may be too few for tools that watch source files"),
            Some(hint),
        )
    } else {
        finding(DoctorCheckStatus::Ok, "inotify", message, None)
    })
}

/// Checks that the storage file system can hold overlay layers. NFS, overlayfs and old versions of ZFS
/// cannot.
fn check_storage_overlay(disk: &StorageSpaceAndFeatures) -> Option<DoctorCheckResult> {
    const CHECK: &str = "overlay on disk";
    Some(match disk.overlay? {
        0 => finding(
            DoctorCheckStatus::Ok,
            CHECK,
            format!("works in {:?}", disk.path),
            None,
        ),
        errno => finding(
            DoctorCheckStatus::Warn,
            CHECK,
            format!(
                "does not work in {:?}: {}; files are copied instead",
                disk.path,
                std::io::Error::from_raw_os_error(errno)
            ),
            Some("set storage-dir in ~/.vagga.yaml to a directory on ext4, xfs or btrfs".into()),
        ),
    })
}

/// Reports which cgroup versions are mounted. This check always passes, because vagga does not need cgroups.
/// Only the production tools, such as lithos, do.
fn check_cgroups(check_cgroups: HostCgroupMode) -> DoctorCheckResult {
    let message = match check_cgroups {
        HostCgroupMode::None => "not mounted (vagga does not need them)",
        HostCgroupMode::V1 => "version 1 (vagga does not need them)",
        HostCgroupMode::Hybrid => "hybrid of version 1 and 2 (vagga does not need them)",
        HostCgroupMode::V2 => "version 2",
    };
    finding(DoctorCheckStatus::Ok, "cgroups", message, None)
}

fn check_disk(check_disk: &StorageSpaceAndFeatures) -> DoctorCheckResult {
    let message = format!("{} free at {:?}", units::size(check_disk.bytes), check_disk.path);
    if check_disk.noexec {
        return finding(
            DoctorCheckStatus::Fail,
            "disk",
            format!("{message}, but the file system is mounted noexec, so programs in images cannot run"),
            Some("set storage-dir in ~/.vagga.yaml to a directory on another file system".to_string()),
        );
    }
    if check_disk.inodes.is_some_and(|n| n < MIN_FREE_INODES) {
        let inodes = check_disk.inodes.unwrap_or_default();
        return finding(
            DoctorCheckStatus::Warn,
            "disk",
            format!("{message}, but only {inodes} inodes"),
            Some("vagga clean --tmp --unused, or set storage-dir in ~/.vagga.yaml".to_string()),
        );
    }
    if check_disk.bytes < MIN_FREE_BYTES {
        return finding(
            DoctorCheckStatus::Warn,
            "disk",
            format!("only {message}"),
            Some("vagga clean --tmp --unused, or set storage-dir in ~/.vagga.yaml".to_string()),
        );
    }
    finding(DoctorCheckStatus::Ok, "disk", message, None)
}

/// Returns `None` if this user does not need the package.
fn check_package(
    facts: &HostDiagnosticReadings,
    package: HostPackage,
    found: Option<&Path>,
) -> Option<DoctorCheckResult> {
    let (check, consequence) = match package {
        HostPackage::IdMapHelpers if facts.surroundings.root => return None,
        HostPackage::UserModeNetwork if facts.networks.gateway => return None,
        HostPackage::IdMapHelpers => ("newuidmap, newgidmap", "containers have only user ID 0"),
        HostPackage::UserModeNetwork => ("slirp4netns or pasta", "Compose services cannot start"),
        HostPackage::SignatureChecker => (
            "signature checker",
            "Debian and Ubuntu packages cannot be verified",
        ),
        HostPackage::Git => ("git", "`deploy` and the build steps for Git will fail"),
        HostPackage::Ssh => ("ssh", "commands with `--on` will fail"),
        HostPackage::Certificates => (
            "certificates",
            "HTTPS downloads will fail unless you set SSL_CERT_FILE",
        ),
    };
    Some(match found {
        Some(path) => finding(DoctorCheckStatus::Ok, check, path.display().to_string(), None),
        None => finding(
            DoctorCheckStatus::Warn,
            check,
            format!("not found, so {consequence}"),
            Some(facts.install_command.clone()),
        ),
    })
}

#[cfg(test)]
mod tests {
    use sys::namespace::{IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};
    use vagga_base::failure::VaggaError;
    use vagga_base::ids::ContainerIdMaps;
    use vagga_base::sandbox::restrictions::HostUserNamespaceRestrictions;

    use super::*;

    fn healthy() -> HostDiagnosticReadings {
        let map = UserNamespaceIdMap(vec![UidGidMapRange {
            inside: 0,
            outside: 0,
            count: 65536,
        }]);
        HostDiagnosticReadings {
            surroundings: HostUserNamespaceRestrictions::default(),
            kernel: "6.12.1-amd64".to_string(),
            user: "alice".to_string(),
            ids: Ok((
                ContainerIdMaps {
                    uid: map.clone(),
                    gid: map,
                    method: IdMapWriteMethod::Direct,
                },
                Vec::new(),
            )),
            probe: Some(NamespaceProbeResult {
                clone: Ok(()),
                maps: Ok(()),
                stages: ContainerSetupStage::IN_USER_NAMESPACE
                    .map(|stage| (stage, 0))
                    .to_vec(),
            }),
            networks: networks::HostNetworkSupport::healthy(),
            inotify_watches: Some(1 << 20),
            inotify_instances: Some(128),
            cgroups: HostCgroupMode::V2,
            disk: Some(StorageSpaceAndFeatures {
                path: "/home".into(),
                bytes: 1 << 40,
                inodes: None,
                noexec: false,
                overlay: Some(0),
            }),
            packages: HostPackage::ALL
                .map(|package| (package, Some("/usr/bin/program".into())))
                .into(),
            install_command: "install them".into(),
            git_alternates: None,
        }
    }

    fn line(facts: &HostDiagnosticReadings, check: &str) -> String {
        let findings = evaluate(facts);
        let found = findings.iter().find(|f| f.check == check);
        found.map(ToString::to_string).unwrap_or_default()
    }

    #[test]
    fn healthy_host_passes_all_checks() {
        let findings = evaluate(&healthy());
        assert!(
            findings
                .iter()
                .all(|f| f.level == DoctorCheckStatus::Ok && f.hint.is_none()),
            "{findings:#?}"
        );
        assert_eq!(findings.len(), 21);
        assert_eq!(line(&healthy(), "kernel"), "ok    kernel: Linux 6.12.1-amd64");
    }

    #[test]
    fn disabled_user_namespaces_fail_with_sysctl_hint() {
        let mut facts = healthy();
        facts.surroundings.unprivileged_userns_clone = Some(0);
        facts.probe = Some(NamespaceProbeResult {
            clone: Err(libc::EPERM),
            maps: Ok(()),
            stages: Vec::new(),
        });
        let text = line(&facts, "user namespaces");
        assert!(
            text.starts_with("fail  user namespaces: creating a user namespace failed"),
            "{text}"
        );
        assert!(
            text.contains("fix: ") && text.contains("kernel.unprivileged_userns_clone=1"),
            "{text}"
        );
        assert_eq!(line(&facts, "ID maps"), "");
    }

    #[test]
    fn missing_overlay_is_only_a_warning() {
        let mut facts = healthy();
        if let Some(probe) = &mut facts.probe {
            probe.stages[3] = (ContainerSetupStage::Overlay, libc::ENODEV);
        }
        let text = line(&facts, "overlay");
        assert!(
            text.starts_with("warn") && text.contains("modprobe overlay"),
            "{text}"
        );
    }

    #[test]
    fn subordinate_id_problems_include_hints() {
        let mut facts = healthy();
        facts.ids = Err(VaggaError::new("/etc/subuid:2: Bad syntax")
            .with_exit(121)
            .with_hint("fix it"));
        facts.probe = None;
        assert_eq!(
            line(&facts, "subordinate IDs"),
            "fail  subordinate IDs: /etc/subuid:2: Bad syntax; fix: fix it"
        );
        let mut facts = healthy();
        if let Ok((maps, warnings)) = &mut facts.ids {
            maps.method = IdMapWriteMethod::SingleId;
            warnings.push(ids::IdMapWarning::NoSubordinateIds { user: "alice".into() });
        }
        assert!(line(&facts, "subordinate IDs").contains("usermod --add-subuids 100000-165535"));
    }

    #[test]
    fn missing_packages_share_one_command() {
        let mut facts = healthy();
        facts.networks.gateway = false;
        facts.packages = HostPackage::ALL.map(|package| (package, None)).into();
        for check in [
            "newuidmap, newgidmap",
            "slirp4netns or pasta",
            "signature checker",
        ] {
            let text = line(&facts, check);
            assert!(
                text.starts_with("warn") && text.ends_with("fix: install them"),
                "{text}"
            );
        }
    }

    #[test]
    fn reports_low_limits_and_storage_problems() {
        let mut facts = healthy();
        facts.inotify_watches = Some(8192);
        facts.disk = facts
            .disk
            .map(|d| StorageSpaceAndFeatures { bytes: 5 << 20, ..d });
        assert!(line(&facts, "inotify").contains("fs.inotify.max_user_watches=524288"));
        assert!(line(&facts, "disk").starts_with("warn  disk: only 5.0MiB"));
        let overlay = Some(libc::EINVAL);
        facts.disk = facts.disk.map(|d| StorageSpaceAndFeatures { overlay, ..d });
        assert!(line(&facts, "overlay on disk").contains("does not work in \"/home\": Invalid"));
        facts.disk = facts.disk.map(|d| StorageSpaceAndFeatures { noexec: true, ..d });
        assert!(line(&facts, "disk").starts_with("fail"));
    }

    #[test]
    fn parses_kernel_versions_and_rejects_old_kernels() {
        assert_eq!(parse_kernel_version("6.12.0-1-amd64"), Some((6, 12)));
        assert_eq!(parse_kernel_version("5.4"), Some((5, 4)));
        assert_eq!(parse_kernel_version("x"), None);
        let mut facts = healthy();
        facts.kernel = "4.4.0".to_string();
        assert!(line(&facts, "kernel").starts_with("fail"));
    }
}
