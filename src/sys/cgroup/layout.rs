//! Parses the files in `/proc` that list the mounted cgroup hierarchies and a process's cgroups.
//!
//! This module does no I/O. The formats are described in `proc_pid_mountinfo(5)` and `cgroups(7)`.

use std::path::{Path, PathBuf};

use super::CgroupVersion;
use crate::mount::unescape;

/// Name of the cgroup that holds the `lithos_tree` processes on cgroup v2. It is a sibling of the container
/// cgroups. The processes cannot be in the common parent cgroup, because a cgroup that enables controllers
/// for its children cannot contain processes. The systemd unit uses the same name for `DelegateSubgroup=`.
pub const SUPERVISOR_CGROUP: &str = "supervisor";

/// A mounted cgroup hierarchy, as listed in `mountinfo`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupMount {
    pub version: CgroupVersion,
    /// The v1 controllers, such as `cpu`, `memory` or `name=systemd`. Empty for v2, where each cgroup lists
    /// its own controllers.
    pub controllers: Vec<String>,
    /// The cgroup that appears as the root of the mount.
    pub root: String,
    pub mount_point: PathBuf,
}

/// A process's cgroup in one hierarchy, parsed from a line of `/proc/PID/cgroup`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupMembership {
    /// The controllers of a v1 hierarchy. Empty for v2.
    pub controllers: Vec<String>,
    /// Path of the process's cgroup, relative to the root of the current cgroup namespace.
    pub path: String,
}

/// Returns the cgroup hierarchies in `mountinfo`, in order and without duplicates. If a hierarchy is mounted
/// several times, the first mount with the shortest root path is used.
pub fn parse_mounts(mountinfo: &[u8]) -> Vec<CgroupMount> {
    let mut parsed: Vec<CgroupMount> = Vec::new();
    for mount in mountinfo.split(|b| *b == b'\n').filter_map(parse_mount_line) {
        let same = |other: &&mut CgroupMount| {
            other.version == mount.version && other.controllers == mount.controllers
        };
        match parsed.iter_mut().find(same) {
            Some(other) if mount.root.len() < other.root.len() => *other = mount,
            Some(_) => {}
            None => parsed.push(mount),
        }
    }
    parsed
}

/// Parses a `mountinfo` line if it describes a cgroup mount. The format is `ID PARENT DEVICE ROOT POINT
/// OPTIONS [TAGS…] - TYPE SOURCE SUPER_OPTIONS`.
fn parse_mount_line(line: &[u8]) -> Option<CgroupMount> {
    let fields: Vec<&[u8]> = line.split(|b| *b == b' ').collect();
    let dash = fields.iter().position(|field| *field == b"-")?;
    let version = match *fields.get(dash + 1)? {
        b"cgroup" => CgroupVersion::V1,
        b"cgroup2" => CgroupVersion::V2,
        _ => return None,
    };
    let options = std::str::from_utf8(fields.get(dash + 3)?).ok()?;
    Some(CgroupMount {
        version,
        controllers: match version {
            CgroupVersion::V1 => options
                .split(',')
                .filter(|o| is_controller(o))
                .map(String::from)
                .collect(),
            CgroupVersion::V2 => Vec::new(),
        },
        root: unescape(fields.get(3)?).into_string().ok()?,
        mount_point: PathBuf::from(unescape(fields.get(4)?)),
    })
}

/// Returns whether `option` names a controller rather than a generic mount option (see `cgroup1_show_options`
/// in the kernel).
fn is_controller(option: &str) -> bool {
    const GENERIC_OPTIONS: &[&str] = &[
        "rw",
        "ro",
        "noprefix",
        "xattr",
        "cpuset_v2_mode",
        "favordynmods",
        "clone_children",
        "none",
        "all",
        "",
    ];
    !GENERIC_OPTIONS.contains(&option) && !option.starts_with("release_agent=")
}

/// Parses the contents of `/proc/PID/cgroup`, skipping malformed lines.
pub fn parse_memberships(text: &str) -> Vec<CgroupMembership> {
    let line = |line: &str| {
        let mut fields = line.splitn(3, ':');
        let (_, controllers, path) = (fields.next()?, fields.next()?, fields.next()?);
        Some(CgroupMembership {
            controllers: controllers
                .split(',')
                .filter(|c| !c.is_empty())
                .map(String::from)
                .collect(),
            path: path.strip_suffix(" (deleted)").unwrap_or(path).to_string(),
        })
    };
    text.lines().filter_map(line).collect()
}

/// Returns the path of the process's cgroup in the hierarchy of `mount`.
pub fn cgroup_path_in<'a>(memberships: &'a [CgroupMembership], mount: &CgroupMount) -> Option<&'a str> {
    let same = |m: &&CgroupMembership| match mount.version {
        CgroupVersion::V2 => m.controllers.is_empty(),
        CgroupVersion::V1 => m.controllers.iter().any(|c| mount.controllers.contains(c)),
    };
    memberships.iter().find(same).map(|m| m.path.as_str())
}

/// Converts the cgroup `path` to a path relative to the mount point. Returns `None` if the cgroup is outside
/// the mounted subtree.
pub fn relative_to_mount(mount: &CgroupMount, path: &str) -> Option<PathBuf> {
    let rest = Path::new(path).strip_prefix(&mount.root).ok()?;
    let plain = rest
        .components()
        .all(|part| matches!(part, std::path::Component::Normal(_)));
    plain.then(|| rest.to_path_buf())
}

/// Returns the cgroup that contains the lithos slice (the parent cgroup of all containers). `name` is the
/// name of the slice, and `path` is the cgroup of a lithos process.
///
/// The result is `path` without a trailing `NAME`, `supervisor` or `NAME/supervisor`. Returns `None` if
/// `path` ends in none of these. A restarted `lithos_tree` thus finds the existing slice and does not create
/// another one inside it.
pub fn base<'a>(path: &'a Path, name: &str) -> Option<&'a Path> {
    let (parent, last) = (path.parent(), path.file_name());
    if last.is_some_and(|last| last == name) {
        return parent;
    }
    match parent {
        Some(_) if last.is_none_or(|last| last != SUPERVISOR_CGROUP) => None,
        Some(parent) if parent.file_name().is_some_and(|parent_name| parent_name == name) => parent.parent(),
        parent => parent,
    }
}

/// Strips a trailing `init.scope`, systemd's own cgroup, to get the root cgroup of the host or container.
pub fn without_init_scope(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if path.file_name().is_some_and(|last| last == "init.scope") => parent,
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID_MOUNTINFO: &str = "\
        31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755\n\
        32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
        35 31 0:32 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n\
        40 31 0:37 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,release_agent=/lib/systemd/agent,name=systemd\n\
        41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw,nsdelegate\n";

    fn names(mounts: &[CgroupMount]) -> Vec<(CgroupVersion, String)> {
        mounts
            .iter()
            .map(|m| (m.version, m.controllers.join("+")))
            .collect()
    }

    #[test]
    fn parses_hybrid_host() {
        let parsed = parse_mounts(HYBRID_MOUNTINFO.as_bytes());
        let expected = [
            (CgroupVersion::V1, "cpu+cpuacct"),
            (CgroupVersion::V1, "memory"),
            (CgroupVersion::V1, "name=systemd"),
            (CgroupVersion::V2, ""),
        ];
        assert_eq!(names(&parsed), expected.map(|(v, n)| (v, n.to_string())));
        assert_eq!(parsed[0].mount_point, Path::new("/sys/fs/cgroup/cpu,cpuacct"));
    }

    #[test]
    fn parses_v2_only_host() {
        let parsed = parse_mounts(
            b"30 23 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate,memory_recursiveprot\n",
        );
        assert_eq!(names(&parsed), [(CgroupVersion::V2, String::new())]);
    }

    #[test]
    fn prefers_widest_mount_of_hierarchy() {
        let text = b"1 0 0:5 /a/b /x rw - cgroup c rw,pids\n2 0 0:5 / /y\\040z rw - cgroup c rw,pids\n3 0 0:5 / /w rw - cgroup c rw,pids\n";
        let parsed = parse_mounts(text);
        assert_eq!(parsed.len(), 1);
        assert_eq!(parsed[0].mount_point, Path::new("/y z"));
    }

    #[test]
    fn skips_malformed_mount_lines() {
        for text in [
            "",
            "\n\n",
            "1 2 3 4 5 6 -",
            "a b - cgroup",
            "- cgroup2 x rw",
            "1 1 1:1 / /x rw - cgroup3 x rw",
        ] {
            assert_eq!(parse_mounts(text.as_bytes()), [], "{text:?}");
        }
    }

    #[test]
    fn finds_process_cgroup_in_each_hierarchy() {
        let text =
            "12:name=systemd:/user.slice\n8:cpu,cpuacct:/a:b (deleted)\n0::/user.slice/x.scope\nrubbish\n";
        let parsed = parse_memberships(text);
        let mounts = parse_mounts(HYBRID_MOUNTINFO.as_bytes());
        assert_eq!(cgroup_path_in(&parsed, &mounts[0]), Some("/a:b"));
        assert_eq!(cgroup_path_in(&parsed, &mounts[1]), None);
        assert_eq!(cgroup_path_in(&parsed, &mounts[2]), Some("/user.slice"));
        assert_eq!(cgroup_path_in(&parsed, &mounts[3]), Some("/user.slice/x.scope"));
    }

    #[test]
    fn rejects_cgroups_outside_mount() {
        let mut mount = parse_mounts(HYBRID_MOUNTINFO.as_bytes()).remove(3);
        assert_eq!(relative_to_mount(&mount, "/a/b"), Some("a/b".into()));
        assert_eq!(relative_to_mount(&mount, "/"), Some("".into()));
        assert_eq!(relative_to_mount(&mount, "/../x"), None);
        mount.root = "/docker/12".into();
        assert_eq!(relative_to_mount(&mount, "/docker/12/x"), Some("x".into()));
        assert_eq!(relative_to_mount(&mount, "/docker/123"), None);
    }

    /// A `lithos_tree` that is PID 1 may already be inside the lithos slice (the parent cgroup of all
    /// containers). It must derive the slice's parent from its own cgroup path.
    #[test]
    fn base_strips_slice_and_supervisor_components() {
        let base = |path| base(Path::new(path), "lithos.slice").map(|p| p.to_str().unwrap());
        assert_eq!(base("lithos.slice"), Some(""));
        assert_eq!(base("lithos.slice/supervisor"), Some(""));
        assert_eq!(base("a/b.service/lithos.slice/supervisor"), Some("a/b.service"));
        assert_eq!(
            base("lithos.slice/app:web.0.scope"),
            None,
            "a tree in a container of another one nests"
        );
        assert_eq!(base("a/b.service/supervisor"), Some("a/b.service"));
        assert_eq!(base("lithos.slice/b.service"), None);
        assert_eq!(base("user.slice/session-3.scope"), None);
        assert_eq!(base(""), None);
    }

    #[test]
    fn strips_systemd_init_scope() {
        assert_eq!(without_init_scope(Path::new("init.scope")), Path::new(""));
        assert_eq!(without_init_scope(Path::new("c/init.scope")), Path::new("c"));
        assert_eq!(without_init_scope(Path::new("c")), Path::new("c"));
    }
}
