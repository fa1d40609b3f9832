//! Rules for user IDs, group IDs and user namespace ID maps.

use common::container::account::ImageUserAccount;
use sys::namespace;

use super::SandboxPolicyViolation;
use crate::config::{AllowedIdRange, IdMappingConfig, LithosContainerConfig, SandboxConfig, is_within};

/// The user and group ID of a process or file owner, as seen inside the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerUidAndGid {
    /// The user ID inside the container.
    pub uid: u32,
    /// The group ID inside the container.
    pub gid: u32,
}

/// Returns the UID map and GID map of the container's user namespace. Empty maps mean that the container uses
/// the host's user namespace.
pub fn id_maps<'a>(
    sandbox: &'a SandboxConfig,
    container: &'a LithosContainerConfig,
) -> (&'a [IdMappingConfig], &'a [IdMappingConfig]) {
    if sandbox.uid_map.is_empty() && sandbox.gid_map.is_empty() {
        (&container.uid_map, &container.gid_map)
    } else {
        (&sandbox.uid_map, &sandbox.gid_map)
    }
}

/// Returns the user and group that the container's process runs as. They come from the container's
/// configuration file, or else from the defaults in the sandbox file. Returns `None` if neither file sets a
/// user.
pub fn effective_ids(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Option<ContainerUidAndGid> {
    Some(ContainerUidAndGid {
        uid: container.user_id.or(sandbox.default_user)?,
        gid: container.group_id.unwrap_or(sandbox.default_group),
    })
}

/// Translates an ID inside the container to the host ID. An empty `map` is the identity mapping. Returns
/// `None` if `id` is not mapped.
pub fn to_host_id(map: &[IdMappingConfig], id: u32) -> Option<u32> {
    if map.is_empty() {
        Some(id)
    } else {
        map.iter().find_map(|range| range.to_outside(id))
    }
}

/// Checks that the sandbox file allows the container's user ID, group ID and user namespace ID maps.
pub(super) fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    let in_sandbox = !sandbox.uid_map.is_empty() || !sandbox.gid_map.is_empty();
    let in_container = !container.uid_map.is_empty() || !container.gid_map.is_empty();
    if in_sandbox && in_container {
        let text =
            "are set in both the sandbox file and the container file; remove them from one of the files";
        violations.push(SandboxPolicyViolation::new("uid-map, gid-map", text));
    }
    let (uids, gids) = id_maps(sandbox, container);
    if uids.is_empty() != gids.is_empty() {
        let text = "a user namespace needs both; set both or neither";
        violations.push(SandboxPolicyViolation::new("uid-map, gid-map", text));
    }
    for (key, map) in [("uid-map", uids), ("gid-map", gids)] {
        violations.extend(check_map(key, map));
    }
    let Some(ids) = effective_ids(sandbox, container) else {
        let text = "is not set; set it in the container file, or set `default-user` in the sandbox";
        violations.push(SandboxPolicyViolation::new("user-id", text));
        return violations;
    };
    let id_checks = [
        (
            "user-id",
            "allow-users",
            ids.uid,
            uids,
            &container.uid_map,
            &sandbox.allow_users,
        ),
        (
            "group-id",
            "allow-groups",
            ids.gid,
            gids,
            &container.gid_map,
            &sandbox.allow_groups,
        ),
    ];
    let supplementary = container.supplementary_group_ids.iter().map(|gid| {
        (
            "supplementary-group-ids",
            "allow-groups",
            *gid,
            gids,
            &container.gid_map,
            &sandbox.allow_groups,
        )
    });
    for (key, rule, id, map, container_map, allowed) in id_checks.into_iter().chain(supplementary) {
        violations.extend(check_id(
            key,
            rule,
            id,
            map,
            !container_map.is_empty() && !in_sandbox,
            allowed,
        ));
    }
    if to_host_id(uids, ids.uid) == Some(0) && !sandbox.allow_root {
        let text = format!(
            "{} would be root on the host; set uid-map and gid-map, choose another user-id, or set \
             `allow-root: true` in the sandbox",
            ids.uid
        );
        violations.push(SandboxPolicyViolation::new("user-id", text));
    }
    violations
}

/// Checks the IDs of `--user` like those of a container file. `id_maps` are the UID and GID maps of the container.
pub fn check_account(
    sandbox: &SandboxConfig,
    account: &ImageUserAccount,
    id_maps: [&namespace::UserNamespaceIdMap; 2],
) -> Vec<SandboxPolicyViolation> {
    const KEY: &str = "--user";
    let [uids, gids] = id_maps.map(|map| {
        Vec::from_iter(map.0.iter().map(|range| IdMappingConfig {
            inside: range.inside,
            outside: range.outside,
            count: range.count,
        }))
    });
    // The sandbox's rules would otherwise be applied to host IDs.
    if uids.is_empty() && !sandbox.uid_map.is_empty() {
        let text = "the container was started before its sandbox had a `uid-map`; restart the container";
        return vec![SandboxPolicyViolation::new(KEY, text)];
    }
    let is_container_map = !uids.is_empty() && sandbox.uid_map.is_empty();
    let mut violations = check_id(
        KEY,
        "allow-users",
        account.uid,
        &uids,
        is_container_map,
        &sandbox.allow_users,
    );
    for gid in account.groups.iter().chain([&account.gid]) {
        violations.extend(check_id(
            KEY,
            "allow-groups",
            *gid,
            &gids,
            is_container_map,
            &sandbox.allow_groups,
        ));
    }
    // With the highest ID, setresuid(2) keeps the user of the init process.
    if matches!(to_host_id(&uids, account.uid), Some(0 | u32::MAX)) && !sandbox.allow_root {
        let text = format!("{} would be root on the host; choose another user", account.uid);
        violations.push(SandboxPolicyViolation::new(KEY, text));
    }
    violations
}

/// Converts a configured ID map to the type used for setting up a user namespace.
pub fn to_kernel_id_map(map: &[IdMappingConfig]) -> namespace::UserNamespaceIdMap {
    let line = |m: &IdMappingConfig| namespace::UidGidMapRange {
        inside: m.inside,
        outside: m.outside,
        count: m.count,
    };
    namespace::UserNamespaceIdMap(map.iter().map(line).collect())
}

fn check_map(key: &str, map: &[IdMappingConfig]) -> Option<SandboxPolicyViolation> {
    if !to_kernel_id_map(map).fits_kernel_limits() {
        let text = "is too long: the kernel accepts at most 340 ranges, in less than one memory page of text; \
             merge or remove some ranges";
        return Some(SandboxPolicyViolation::new(key, text));
    }
    let has_invalid_range = map
        .iter()
        .any(|m| m.last_outside().is_none() || m.inside.checked_add(m.count).is_none());
    let overlap = map.iter().enumerate().any(|(i, a)| {
        map.iter()
            .skip(i + 1)
            .any(|b| overlaps(a.inside, b.inside, a, b) || overlaps(a.outside, b.outside, a, b))
    });
    if !has_invalid_range && !overlap {
        return None;
    }
    Some(SandboxPolicyViolation::new(
        key,
        "contains a range that is empty, overlaps another, or is too large; correct its `inside`, \
         `outside` and `count`",
    ))
}

fn overlaps(a_start: u32, b_start: u32, a: &IdMappingConfig, b: &IdMappingConfig) -> bool {
    let (a_start, b_start) = (u64::from(a_start), u64::from(b_start));
    a_start < b_start + u64::from(b.count) && b_start < a_start + u64::from(a.count)
}

/// Checks that the user or group ID `id` is mapped in the user namespace and allowed by the sandbox file.
///
/// `is_container_map` is true if `map` comes from the container's own configuration file. In that case, all
/// host ID ranges of `map` must be in `allowed`. Otherwise only `id` must be in `allowed`.
fn check_id(
    key: &str,
    rule: &str,
    id: u32,
    map: &[IdMappingConfig],
    is_container_map: bool,
    allowed: &[AllowedIdRange],
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    if to_host_id(map, id).is_none() {
        violations.push(SandboxPolicyViolation::new(
            key,
            format!("{id} is not mapped in the user namespace; add it to uid-map or gid-map"),
        ));
    }
    if !is_container_map && !is_within(allowed, id) {
        violations.push(SandboxPolicyViolation::new(
            key,
            format!(
                "{id} is not in `{rule}` of the sandbox; use an allowed ID, or add this one in the \
                 sandbox file"
            ),
        ));
    }
    if is_container_map {
        let disallowed = map.iter().filter(|m| !is_allowed(m, allowed));
        violations.extend(disallowed.map(|m| {
            let text = format!(
                "the range that starts at host ID {} is not within `{rule}` of the sandbox; change the \
                 range, or allow it in the sandbox file",
                m.outside
            );
            SandboxPolicyViolation::new(key, text)
        }));
    }
    violations
}

/// Returns whether a single range in `allowed` contains all host IDs of `map`.
fn is_allowed(map: &IdMappingConfig, allowed: &[AllowedIdRange]) -> bool {
    let Some(last) = map.last_outside() else {
        return false;
    };
    allowed
        .iter()
        .any(|range| range.contains(map.outside) && range.contains(last))
}
