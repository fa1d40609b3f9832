//! Matches names against the patterns of `propagate-environ`, `allow-environ` and `ignore-unsupported`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use super::VaggaSettings;

impl VaggaSettings {
    /// Returns `true` if a `propagate-environ` pattern matches the whole variable name.
    pub fn propagates(&self, name: &OsStr) -> bool {
        let patterns = &self.propagate_environ;
        patterns.iter().any(|p| matches(p.as_bytes(), name.as_bytes()))
    }

    /// Returns `true` if a Compose file or a build secret may read the shell variable `name`.
    pub fn allows_reading(&self, name: &str) -> bool {
        let mut patterns = self.allow_environ.iter().chain(&self.propagate_environ);
        ["HOME", "USER", "DOCKER_DEFAULT_PLATFORM"].contains(&name)
            || name.starts_with("COMPOSE_")
            || patterns.any(|p| matches(p.as_bytes(), name.as_bytes()))
    }

    /// Returns `true` if an `ignore-unsupported` pattern matches `entry`.
    pub fn ignores_unsupported(&self, entry: &str) -> bool {
        let mut patterns = self.ignore_unsupported.iter();
        patterns.any(|p| matches(p.as_bytes(), entry.as_bytes()))
    }
}

/// Matches `text` against a pattern in which `*` is the only wildcard. On a mismatch, the matcher backtracks
/// only to the most recent `*`.
fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut p, mut t) = (0, 0);
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            star = Some((p, t));
            p += 1;
        } else if pattern.get(p).is_some() && pattern.get(p) == text.get(t) {
            p += 1;
            t += 1;
        } else if let Some((at, from)) = star {
            star = Some((at, from + 1));
            p = at + 1;
            t = from + 1;
        } else {
            return false;
        }
    }
    pattern.iter().skip(p).all(|&c| c == b'*')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn star_matches_any_substring() {
        for (pattern, text, expected) in [
            ("CI_*", "CI_X", true),
            ("CI_*", "XCI_", false),
            ("A", "A", true),
            ("A", "AB", false),
            ("*_X*", "A_B_XY", true),
            ("a.c", "abc", false),
            ("*", "", true),
            ("", "", true),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes()),
                expected,
                "{pattern} {text}"
            );
        }
    }

    proptest! {
        #[test]
        fn pattern_made_from_a_name_matches_it(name in "[A-Z_]{0,12}", cut in 0usize..12) {
            let cut = cut.min(name.len());
            let pattern = format!("{}*{}", &name[..cut / 2], &name[cut..]);
            prop_assert!(matches(pattern.as_bytes(), name.as_bytes()));
        }
    }
}
