//! Version comparison for `minimum-vagga`, which sets the oldest vagga release that can read a file.

use std::cmp::Ordering;

/// The version of this program, as `vagga --version` prints it.
pub const CURRENT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Version suffixes that mark a pre-release, so that `v1-rc < v1`. A Git hash as a suffix also marks a
/// pre-release.
const PRERELEASE_SUFFIXES: [&str; 7] = ["a", "b", "c", "rc", "pre", "dev", "dirty"];

/// One part of a version string: a run of digits, or an alphanumeric run that starts with a letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VersionStringComponent<'a> {
    Number(&'a str),
    Text(&'a str),
}

/// Compares two versions component by component. Numbers compare by value and are greater than text.
///
/// If one version has extra components, it is greater unless the first extra component is a pre-release
/// suffix or a git hash.
pub fn compare(a: &str, b: &str) -> Ordering {
    let (mut a, mut b) = (components(a), components(b));
    loop {
        match (a.next(), b.next()) {
            (None, None) => return Ordering::Equal,
            (Some(extra), None) => return compare_to_shorter(extra),
            (None, Some(extra)) => return compare_to_shorter(extra).reverse(),
            (Some(x), Some(y)) => match compare_component(x, y) {
                Ordering::Equal => {}
                order => return order,
            },
        }
    }
}

fn compare_component(a: VersionStringComponent<'_>, b: VersionStringComponent<'_>) -> Ordering {
    match (a, b) {
        (VersionStringComponent::Number(a), VersionStringComponent::Number(b)) => {
            let (a, b) = (a.trim_start_matches('0'), b.trim_start_matches('0'));
            a.len().cmp(&b.len()).then_with(|| a.cmp(b))
        }
        (VersionStringComponent::Text(a), VersionStringComponent::Text(b)) => a.cmp(b),
        (VersionStringComponent::Number(_), VersionStringComponent::Text(_)) => Ordering::Greater,
        (VersionStringComponent::Text(_), VersionStringComponent::Number(_)) => Ordering::Less,
    }
}

/// Compares two versions that are equal until the shorter one ends. `extra` is the next component of the
/// longer version. Returns the order of the longer version relative to the shorter one.
fn compare_to_shorter(extra: VersionStringComponent<'_>) -> Ordering {
    match extra {
        VersionStringComponent::Text(text)
            if PRERELEASE_SUFFIXES.contains(&text) || text.starts_with('g') =>
        {
            Ordering::Less
        }
        _ => Ordering::Greater,
    }
}

fn components(version: &str) -> impl Iterator<Item = VersionStringComponent<'_>> {
    let mut rest = version.strip_prefix('v').unwrap_or(version);
    std::iter::from_fn(move || {
        rest = rest.trim_start_matches(|c: char| !c.is_alphanumeric());
        let first = rest.chars().next()?;
        let numeric = first.is_ascii_digit();
        let end = rest
            .find(|c: char| {
                if numeric {
                    !c.is_ascii_digit()
                } else {
                    !c.is_alphanumeric()
                }
            })
            .unwrap_or(rest.len());
        let (run, tail) = rest.split_at(end);
        rest = tail;
        Some(if numeric {
            VersionStringComponent::Number(run)
        } else {
            VersionStringComponent::Text(run)
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn orders_versions_as_documented() {
        let ascending = [
            "v0.4.0-rc",
            "0.4.0",
            "v0.4.1-dev",
            "v0.4.1-gfba00d7",
            "v0.4.1",
            "v0.4.1-28-gfba00d7",
            "v0.4.1-29",
            "v0.4.2",
            "v0.40.0",
            "v0.40.0-final",
            "99999999999999999999999.0",
        ];
        for (i, a) in ascending.iter().enumerate() {
            for (j, b) in ascending.iter().enumerate() {
                assert_eq!(compare(a, b), i.cmp(&j), "{a} and {b}");
            }
        }
        assert_eq!(compare("v0.8.1", "0.08.1"), Ordering::Equal);
        assert_eq!(compare("1.0b2", "1.0.2"), Ordering::Less);
    }

    proptest! {
        #[test]
        fn comparison_is_antisymmetric(a in "[v0-9a-zé.-]{0,12}", b in "[v0-9a-zé.-]{0,12}") {
            prop_assert_eq!(compare(&a, &b), compare(&b, &a).reverse());
            prop_assert_eq!(compare(&a, &a), Ordering::Equal);
        }
    }
}
