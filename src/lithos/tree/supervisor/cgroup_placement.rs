//! Decides whether the containers' cgroups are inside or outside the systemd service of `lithos_tree`.

use std::io;

use sys::cgroup::{CgroupDetectionOptions, CgroupManager};
use sys::host_program;

/// From this version on, systemd starts a service's process in the service's own cgroup, even with
/// `DelegateSubgroup=`. That fails once the cgroup has controllers for its children, so a crashed supervisor
/// could not restart while its containers run.
const FIRST_SYSTEMD_WITHOUT_SUBGROUP_START: u32 = 258;

/// Finds the cgroup hierarchies. The containers stay inside the service only if systemd can restart it.
pub fn detect(options: &CgroupDetectionOptions<'_>) -> io::Result<CgroupManager> {
    let groups = CgroupManager::detect(options)?;
    if groups.is_in_unused_service() && systemd_version() >= Some(FIRST_SYSTEMD_WITHOUT_SUBGROUP_START) {
        groups.leave_subgroup()?;
        return CgroupManager::detect(options);
    }
    Ok(groups)
}

fn systemd_version() -> Option<u32> {
    let output = host_program::command("systemctl")
        .arg("--version")
        .output()
        .ok()?;
    parse_version(&String::from_utf8_lossy(&output.stdout))
}

fn parse_version(output: &str) -> Option<u32> {
    let mut numbers = output
        .strip_prefix("systemd ")?
        .split(|c: char| !c.is_ascii_digit());
    numbers.next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::parse_version;

    #[test]
    fn reads_the_major_version() {
        assert_eq!(parse_version("systemd 257 (257.8-1~deb13u2)\n+PAM"), Some(257));
        assert_eq!(parse_version("systemd 258~rc3 (258~rc3-1)\n"), Some(258));
        assert_eq!(parse_version(""), None);
    }
}
