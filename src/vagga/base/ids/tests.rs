//! Example-based and property-based tests for ID maps.

use std::path::PathBuf;

use proptest::prelude::*;

use super::*;
use crate::failure::exit;

fn alice(subuid: &str, subgid: &str) -> CallingUser {
    CallingUser {
        uid: 1000,
        gid: 1001,
        name: "alice".to_string(),
        subuid: SubordinateIdFile::Content(subuid.into()),
        subgid: SubordinateIdFile::Content(subgid.into()),
        own_uid_map: UserNamespaceIdMap::default(),
        own_gid_map: UserNamespaceIdMap::default(),
        can_map_other_ids: false,
        helpers: IdMapHelperPrograms {
            newuidmap: Some(PathBuf::from("/usr/bin/newuidmap")),
            newgidmap: Some(PathBuf::from("/usr/bin/newgidmap")),
            fallback: false,
        },
    }
}

fn root(subuid: SubordinateIdFile, map: &str) -> CallingUser {
    CallingUser {
        uid: 0,
        gid: 0,
        name: "root".to_string(),
        subgid: subuid.clone(),
        subuid,
        own_uid_map: UserNamespaceIdMap::parse(map).unwrap(),
        own_gid_map: UserNamespaceIdMap::parse(map).unwrap(),
        can_map_other_ids: true,
        helpers: IdMapHelperPrograms::default(),
    }
}

fn range(start: u32, last: u32) -> ConfiguredIdRange {
    ConfiguredIdRange { start, end: last + 1 }
}

const DEFAULT: [ConfiguredIdRange; 1] = [ConfiguredIdRange { start: 0, end: 65536 }];

/// Returns the formatted UID map and the warnings when `requested` is used for both `uids` and `gids`.
fn uid_map(
    caller: &CallingUser,
    requested: &[ConfiguredIdRange],
) -> Result<(String, Vec<String>), VaggaError> {
    let mut warnings = Vec::new();
    let maps = compute_maps(caller, requested, requested, &mut warnings)?;
    Ok((maps.uid.to_string(), messages(&warnings)))
}

fn messages(warnings: &[IdMapWarning]) -> Vec<String> {
    warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn root_without_capabilities_has_one_id() {
    let caller = CallingUser {
        can_map_other_ids: false,
        ..root(
            SubordinateIdFile::Content("root:100000:65536".into()),
            "0 0 4294967295\n",
        )
    };
    let (map, warnings) = uid_map(&caller, &DEFAULT).unwrap();
    assert_eq!(map, "0 0 1\n");
    assert!(warnings[0].contains("SETUID"), "{warnings:?}");
}

#[test]
fn maps_default_ids_to_one_range() {
    let (map, warnings) = uid_map(&alice("alice:200000:65536", "alice:300000:65536"), &DEFAULT).unwrap();
    assert_eq!(map, "0 1000 1\n1 200000 65535\n");
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn combines_multiple_entries_and_ignores_comments() {
    let file = "#alice:1:1\nbob:500000:9\nalice:200000:10\nalice:300000:65536\n";
    let (map, _) = uid_map(&alice(file, file), &DEFAULT).unwrap();
    assert_eq!(map, "0 1000 1\n1 200000 10\n11 300000 65525\n");
}

#[test]
fn requested_ranges_are_mapped_consecutively() {
    let file = "alice:200000:65536";
    let requested = [range(0, 10), range(100, 100), range(200, 300)];
    let (map, _) = uid_map(&alice(file, file), &requested).unwrap();
    assert_eq!(map, "0 1000 1\n1 200000 10\n100 200010 1\n200 200011 101\n");
}

#[test]
fn requesting_only_id_zero_uses_no_subordinate_ids() {
    let file = "alice:200000:5";
    assert_eq!(
        uid_map(&alice(file, file), &[range(0, 0)]).unwrap().0,
        "0 1000 1\n"
    );
}

#[test]
fn too_few_ids_error_shows_required_and_available_ranges() {
    let e = uid_map(
        &alice("alice:200000:65536", "alice:200000:65536"),
        &[range(0, 1_000_000_000)],
    );
    let e = e.unwrap_err();
    assert_eq!(e.exit, exit::LAUNCHER);
    assert!(e.message.contains("too few subuids"), "{e}");
    assert!(
        e.message.contains("0-1000000000") && e.message.contains("200000-265535"),
        "{e}"
    );
    let e = uid_map(&alice("alice:200000:65536", "alice:200000:65534"), &DEFAULT).unwrap_err();
    assert!(e.message.contains("too few subgids"), "{e}");
}

#[test]
fn rejects_range_containing_callers_id() {
    for line in ["alice:1000:65536", "alice:500:501", "alice:0:65536"] {
        let e = uid_map(&alice(line, "alice:200000:65536"), &DEFAULT).unwrap_err();
        assert!(
            e.exit == exit::LAUNCHER && e.message.contains("includes the user's own ID"),
            "{line}: {e}"
        );
    }
    let e = uid_map(&alice("alice:200000:65536", "alice:1001:70000"), &DEFAULT).unwrap_err();
    assert!(
        e.message.contains("/etc/subgid") && e.message.contains("includes the user's own ID"),
        "{e}"
    );
    let (_, warnings) = uid_map(&alice("alice:500:500", "alice:500:500"), &[range(0, 1)]).unwrap();
    assert!(
        warnings.iter().all(|w| w.contains("starts below 65536")),
        "{warnings:?}"
    );
    assert_eq!(warnings.len(), 2);
}

#[test]
fn syntax_errors_name_file_and_line() {
    let mut warnings = Vec::new();
    let caller = alice("alice:200000:65536\nalice:x:1\n", "");
    let e = compute_maps(&caller, &DEFAULT, &DEFAULT, &mut warnings).unwrap_err();
    assert_eq!(e.exit, exit::LAUNCHER);
    assert!(
        e.message.contains("/etc/subuid:2: invalid subordinate ID entry"),
        "{e}"
    );
    assert_eq!(messages(&warnings), ["cannot read /etc/subuid or /etc/subgid"]);
    let mut caller = alice("", "");
    caller.subgid = SubordinateIdFile::Unreadable("Permission denied".to_string());
    let e = uid_map(&caller, &DEFAULT).unwrap_err();
    assert!(e.message.contains("/etc/subgid: Permission denied"), "{e}");
}

#[test]
fn falls_back_to_single_id_without_ranges_or_helpers() {
    let absent = alice("bob:1:1", "");
    let mut no_programs = alice("alice:200000:65536", "alice:200000:65536");
    no_programs.helpers = IdMapHelperPrograms::default();
    for (caller, text) in [
        (&absent, "cannot find the user \"alice\""),
        (&no_programs, "cannot find `newuidmap` or `newgidmap`"),
    ] {
        let mut warnings = Vec::new();
        let maps = compute_maps(caller, &DEFAULT, &DEFAULT, &mut warnings).unwrap();
        assert!(maps.is_single_id());
        assert_eq!(
            (maps.uid.to_string(), maps.gid.to_string()),
            ("0 1000 1\n".into(), "0 1001 1\n".into())
        );
        assert!(
            messages(&warnings).iter().any(|w| w.contains(text)),
            "{warnings:?}"
        );
        let e = uid_map(caller, &[range(0, 1_000_000_000)]).unwrap_err();
        assert!(e.message.contains("too few subuids"), "{e}");
    }
}

#[test]
fn helpers_outside_path_are_used_with_a_warning() {
    let mut caller = alice("alice:200000:65536", "alice:200000:65536");
    caller.helpers.fallback = true;
    let (map, warnings) = uid_map(&caller, &DEFAULT).unwrap();
    assert!(map.contains("200000"));
    assert!(warnings[0].contains("cannot find `newuidmap` or `newgidmap`"));
}

#[test]
fn root_without_subid_entry_uses_current_namespace() {
    for file in [
        SubordinateIdFile::Missing,
        SubordinateIdFile::Content(b"bob:1:1".to_vec()),
    ] {
        let mut warnings = Vec::new();
        let maps = compute_maps(&root(file, "0 0 4294967295"), &DEFAULT, &DEFAULT, &mut warnings).unwrap();
        assert_eq!(
            (maps.uid.to_string().as_str(), maps.method),
            ("0 0 65536\n", IdMapWriteMethod::Direct)
        );
        assert!(warnings.is_empty());
    }
    let nested = root(SubordinateIdFile::Missing, "0 1000 1\n1 100000 65535");
    assert_eq!(uid_map(&nested, &DEFAULT).unwrap().0, "0 0 1\n1 1 65535\n");
    let named = root(
        SubordinateIdFile::Content(b"root:100000:65536".to_vec()),
        "0 0 4294967295",
    );
    assert_eq!(uid_map(&named, &DEFAULT).unwrap().0, "0 0 1\n1 100000 65535\n");
    let e = uid_map(
        &root(SubordinateIdFile::Missing, "0 1000 1\n1 100000 99"),
        &DEFAULT,
    )
    .unwrap_err();
    assert!(e.message.contains("allowed [1-99]"), "{e}");
    let mut warnings = Vec::new();
    let maps = compute_maps(
        &root(SubordinateIdFile::Missing, "0 1000 1"),
        &DEFAULT,
        &DEFAULT,
        &mut warnings,
    )
    .unwrap();
    assert!(maps.is_single_id() && !warnings.is_empty());
}

#[test]
fn maximal_map_keeps_every_subordinate_id() {
    let caller = alice("alice:200000:65536\nalice:400000:5", "alice:300000:65536");
    let maps = compute_maximal_maps(&caller, &mut Vec::new()).unwrap();
    assert_eq!(
        maps.uid.to_string(),
        "0 1000 1\n200000 200000 65536\n400000 400000 5\n"
    );
    assert_eq!(maps.gid.to_string(), "0 1001 1\n300000 300000 65536\n");
    let maps = compute_maximal_maps(
        &root(SubordinateIdFile::Missing, "0 0 4294967295"),
        &mut Vec::new(),
    )
    .unwrap();
    assert_eq!(maps.uid.to_string(), "0 0 4294967295\n");
}

#[test]
fn rejects_maps_over_kernel_line_limit() {
    let file = "alice:200000:65536";
    let requested: Vec<ConfiguredIdRange> = (0..400).map(|n| range(n * 2, n * 2)).collect();
    let e = uid_map(&alice(file, file), &requested).unwrap_err();
    assert!(e.message.contains("340"), "{e}");
}

fn arbitrary_ranges(from: u32) -> impl Strategy<Value = Vec<ConfiguredIdRange>> {
    let one = (0u32..5000, 1u32..500).prop_map(move |(start, len)| ConfiguredIdRange {
        start: from + start,
        end: from + start + len,
    });
    proptest::collection::vec(one, 0..8)
}

proptest! {
    /// Checks for arbitrary ranges that ID 0 maps to the caller, every requested ID is mapped, no ID is
    /// mapped twice and only available IDs are used.
    #[test]
    fn maps_are_complete_and_one_to_one(requested in arbitrary_ranges(0), available in arbitrary_ranges(100_000)) {
        let file: String = available.iter().map(|r| format!("alice:{}:{}\n", r.start, r.len())).collect();
        let Ok((text, _)) = uid_map(&alice(&file, &file), &requested) else {
            return Ok(());
        };
        let map = UserNamespaceIdMap::parse(&text).unwrap();
        prop_assert_eq!(map.to_outside(0), Some(1000));
        let mut outside = std::collections::BTreeSet::new();
        let mut inside = std::collections::BTreeSet::new();
        for m in &map.0 {
            for n in 0..m.count {
                prop_assert!(inside.insert(m.inside + n) && outside.insert(m.outside + n));
            }
        }
        if !available.is_empty() {
            for id in requested.iter().flat_map(|r| r.start..r.end) {
                prop_assert!(map.to_outside(id).is_some());
            }
        }
        outside.remove(&1000);
        for id in outside {
            prop_assert!(available.iter().any(|r| (r.start..r.end).contains(&id)));
        }
    }
}
