//! Translates ID maps so that a process in an outer user namespace can write them.

use std::io;

use sys::namespace::{IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};

/// Returns the method that a process in an outer user namespace uses to write the UID and GID maps of a
/// nested namespace. Such a process may map all IDs of its own namespace, so it does not need `newuidmap` or
/// `newgidmap`.
pub fn method_inside(method: &IdMapWriteMethod) -> IdMapWriteMethod {
    match method {
        IdMapWriteMethod::SingleId => IdMapWriteMethod::SingleId,
        _ => IdMapWriteMethod::Direct,
    }
}

/// Translates the outside IDs of `map` from host IDs to the IDs of an enclosing user namespace. `outer` is
/// the ID map of that enclosing namespace.
pub fn translate_to_namespace(
    map: &UserNamespaceIdMap,
    outer: &UserNamespaceIdMap,
) -> io::Result<UserNamespaceIdMap> {
    let inverse = UserNamespaceIdMap(outer.0.iter().map(swap).collect());
    let translate = |m: &UidGidMapRange| {
        let first = outer.to_inside(m.outside)?;
        let last = outer.to_inside(m.outside.checked_add(m.count - 1)?)?;
        (last.checked_sub(first)? == m.count - 1).then_some(UidGidMapRange { outside: first, ..*m })
    };
    // First split any range of the container's ID map that spans two ranges of the enclosing namespace's map,
    // `outer`.
    let lines: Option<Vec<_>> = map.split_by(&inverse).0.iter().map(translate).collect();
    lines.map(UserNamespaceIdMap).ok_or_else(|| {
        io::Error::other(format!(
            "the container needs user or group IDs that your user may not use; list fewer IDs in `uids` \
             and `gids` in vagga.yaml, or extend your ranges in /etc/subuid and /etc/subgid. Requested \
             ranges (first container ID, first host ID, count): {}",
            map.to_string().trim_end().replace('\n', ", ")
        ))
    })
}

/// Returns the map for a nested namespace in which `id` and 0 trade places. All other IDs of `outer`, the map
/// of the enclosing namespace, are unchanged.
pub fn swap_with_root(outer: &UserNamespaceIdMap, id: u32) -> UserNamespaceIdMap {
    let mut lines = Vec::new();
    for range in &outer.0 {
        let (mut outside, end) = (range.inside, range.inside.saturating_add(range.count));
        while outside < end {
            let (inside, count) = match outside {
                0 => (id, 1),
                _ if outside == id => (0, 1),
                _ if outside < id => (outside, end.min(id) - outside),
                _ => (outside, end - outside),
            };
            lines.push(UidGidMapRange {
                inside,
                outside,
                count,
            });
            outside += count;
        }
    }
    UserNamespaceIdMap(lines)
}

/// Swaps the inside and outside IDs of a mapping.
fn swap(m: &UidGidMapRange) -> UidGidMapRange {
    UidGidMapRange {
        inside: m.outside,
        outside: m.inside,
        count: m.count,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swapping_with_root_keeps_all_other_ids() {
        let map = |text| UserNamespaceIdMap::parse(text).unwrap();
        let outer = map("0 1000 1\n1 200000 99\n");
        assert_eq!(
            swap_with_root(&outer, 70),
            map("70 0 1\n1 1 69\n0 70 1\n71 71 29\n")
        );
        assert_eq!(swap_with_root(&outer, 0), outer.identity());
    }

    #[test]
    fn maps_are_translated_into_the_outer_namespace() {
        let map = |text| UserNamespaceIdMap::parse(text).unwrap();
        let outer = map("0 1000 1\n200000 200000 65536\n");
        let inner = map("0 1000 1\n1 200000 65535\n");
        assert_eq!(
            translate_to_namespace(&inner, &outer).unwrap(),
            map("0 0 1\n1 200000 65535\n")
        );
        let outer = map("0 0 1\n1 1 65535\n");
        assert_eq!(
            translate_to_namespace(&map("0 0 5\n"), &outer).unwrap(),
            map("0 0 1\n1 1 4\n")
        );
        assert!(translate_to_namespace(&map("0 70000 1\n"), &outer).is_err());
        assert!(translate_to_namespace(&map("0 65535 2\n"), &outer).is_err());
    }
}
