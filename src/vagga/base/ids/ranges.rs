//! ID range arithmetic: assigns requested IDs to available IDs in order and without overlaps.

use sys::namespace::{UidGidMapRange, UserNamespaceIdMap};
use sys::user::parse_subids;

use super::{CallingUser, SubordinateIdFile, SubordinateIdKind, VaggaError, fail};
use crate::ids::configured_range::ConfiguredIdRange;

/// Subordinate ID range to suggest in hints. It is large enough for the default `uids`, and no distribution
/// assigns it to real users.
pub(super) const SUGGESTED_RANGE: &str = "100000-165535";

/// Returns the subordinate ID ranges that `file` (`/etc/subuid` or `/etc/subgid`) assigns to `caller`, in
/// file order and with overlaps removed. A missing file counts as empty.
pub(super) fn caller_ranges(
    caller: &CallingUser,
    kind: SubordinateIdKind,
    file: &SubordinateIdFile,
) -> Result<Vec<ConfiguredIdRange>, VaggaError> {
    let path = kind.file();
    let content = match file {
        SubordinateIdFile::Missing => return Ok(Vec::new()),
        SubordinateIdFile::Unreadable(e) => {
            return Err(fail(format!(
                "cannot read {path}: {e}; check that it is a readable file (as root: `chmod 644 {path}`)"
            )));
        }
        SubordinateIdFile::Content(content) => content,
    };
    let uid_text = caller.uid.to_string();
    let entries = parse_subids(content, &[&caller.name, &uid_text]).map_err(|bad| {
        fail(format!("{path}:{}: invalid subordinate ID entry", bad.line))
            .with_hint("each line must be NAME:START:COUNT, with COUNT greater than zero")
    })?;
    Ok(disjoint(entries.iter().map(|line| ConfiguredIdRange {
        start: line.start,
        end: line.start.saturating_add(line.count),
    })))
}

/// Returns the IDs that exist inside the user namespace that `map` describes, except `caller_id`, in
/// ascending order.
pub(super) fn mapped_except(map: &UserNamespaceIdMap, caller_id: u32) -> Vec<ConfiguredIdRange> {
    let mut ranges: Vec<ConfiguredIdRange> = map
        .0
        .iter()
        .map(|m| ConfiguredIdRange {
            start: m.inside,
            end: m.inside.saturating_add(m.count),
        })
        .collect();
    ranges.sort_by_key(|r| r.start);
    without(&ranges, caller_id)
}

/// Builds a map from ID 0 to `caller_id`, and from the other `requested` IDs to the `available` IDs in order.
/// Returns `None` if too few IDs are available.
pub(super) fn allocate(
    caller_id: u32,
    requested: &[ConfiguredIdRange],
    available: &[ConfiguredIdRange],
) -> Option<UserNamespaceIdMap> {
    let mut map = vec![caller_line(caller_id)];
    let mut free = available.iter().copied();
    let mut current = ConfiguredIdRange { start: 0, end: 0 };
    for mut pending in without(&disjoint(requested.iter().copied()), 0) {
        while !pending.is_empty() {
            if current.is_empty() {
                current = free.next()?;
                continue;
            }
            let count = pending.len().min(current.len());
            push(
                &mut map,
                UidGidMapRange {
                    inside: pending.start,
                    outside: current.start,
                    count,
                },
            );
            pending.start += count;
            current.start += count;
        }
    }
    Some(UserNamespaceIdMap(map))
}

/// Builds a map from ID 0 to `caller_id`, and from every other `available` ID to itself.
pub(super) fn identity(caller_id: u32, available: &[ConfiguredIdRange]) -> UserNamespaceIdMap {
    let mut map = vec![caller_line(caller_id)];
    for r in without(available, 0) {
        push(
            &mut map,
            UidGidMapRange {
                inside: r.start,
                outside: r.start,
                count: r.len(),
            },
        );
    }
    UserNamespaceIdMap(map)
}

fn caller_line(caller_id: u32) -> UidGidMapRange {
    UidGidMapRange {
        inside: 0,
        outside: caller_id,
        count: 1,
    }
}

/// Appends `line` to `map`, merging it into the last line if both the inside and outside ranges are
/// contiguous.
fn push(map: &mut Vec<UidGidMapRange>, line: UidGidMapRange) {
    if let Some(last) = map.last_mut() {
        let follows = |a: u32, b: u32| a.checked_add(last.count) == Some(b);
        if follows(last.inside, line.inside) && follows(last.outside, line.outside) {
            last.count += line.count;
            return;
        }
    }
    map.push(line);
}

/// Removes from each range the IDs that an earlier range contains, preserving the order.
fn disjoint(ranges: impl Iterator<Item = ConfiguredIdRange>) -> Vec<ConfiguredIdRange> {
    let mut out: Vec<ConfiguredIdRange> = Vec::new();
    for range in ranges {
        let mut rest = vec![range];
        for seen in &out {
            rest = rest.into_iter().flat_map(|r| subtract(r, *seen)).collect();
        }
        out.extend(rest);
    }
    out
}

/// Removes `id` from `ranges`, preserving the order.
fn without(ranges: &[ConfiguredIdRange], id: u32) -> Vec<ConfiguredIdRange> {
    let one = ConfiguredIdRange {
        start: id,
        end: id.saturating_add(1),
    };
    ranges.iter().flat_map(|r| subtract(*r, one)).collect()
}

/// Returns the non-empty parts of `a` that lie before and after `b`.
fn subtract(a: ConfiguredIdRange, b: ConfiguredIdRange) -> impl Iterator<Item = ConfiguredIdRange> {
    let before = ConfiguredIdRange {
        start: a.start,
        end: a.end.min(b.start),
    };
    let after = ConfiguredIdRange {
        start: a.start.max(b.end),
        end: a.end,
    };
    [before, after].into_iter().filter(|r| !r.is_empty())
}

/// Counts the distinct requested IDs other than 0.
pub(super) fn count_requested(requested: &[ConfiguredIdRange]) -> u64 {
    without(&disjoint(requested.iter().copied()), 0)
        .iter()
        .map(|r| u64::from(r.len()))
        .sum()
}

/// Formats ranges in `vagga.yaml` notation, such as `0-65535, 100`.
pub(super) fn format_ranges(ranges: &[ConfiguredIdRange]) -> String {
    let format_range = |r: &ConfiguredIdRange| match r.len() {
        1 => r.start.to_string(),
        _ => format!("{}-{}", r.start, r.end.saturating_sub(1)),
    };
    ranges.iter().map(format_range).collect::<Vec<_>>().join(", ")
}
