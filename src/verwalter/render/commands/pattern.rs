//! Glob patterns with a capture group, such as `/etc/nginx/sites/(*).conf`.
//!
//! `?`, `*`, `[abc]` and `[!abc]` match within one path component, and `**` matches any number of
//! directories. A leading dot in a file name must be matched literally. The first pair of parentheses is the
//! capture group.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use regex::Regex;

/// The maximum number of directory entries that one search visits.
const MOST: usize = 100_000;

/// A parsed glob pattern with a capture group.
#[derive(Debug, Clone)]
pub struct Pattern {
    /// The directory in which the search starts: the longest path prefix without wildcards.
    base: PathBuf,
    /// The number of path components below `base`, or `None` if the depth is unlimited.
    depth: Option<usize>,
    regex: Regex,
    text: String,
    /// The pattern text before and after the capture group.
    around: (String, String),
}

impl Pattern {
    /// Parses a glob pattern. The error is a message for the operator.
    pub fn parse(text: &str) -> Result<Pattern, String> {
        let wrong = |why: &str| Err(format!("{text:?}: {why}"));
        if !text.starts_with('/') {
            return wrong("the pattern must start with /");
        }
        let Some((before, rest)) = text.split_once('(') else {
            return wrong("the pattern needs a part in parentheses, as in /etc/sites/(*).conf");
        };
        let Some((_, after)) = rest.split_once(')') else {
            return wrong("missing closing parenthesis");
        };
        let names: Vec<&str> = text.split('/').skip(1).collect();
        let plain = |name: &&str| !name.contains(['?', '*', '[', '(']);
        let fixed = names.iter().take_while(|name| plain(name)).count();
        let base = names.get(..fixed).unwrap_or_default().join("/");
        let is_deep = names.iter().any(|name| name.trim_matches(['(', ')']) == "**");
        Ok(Pattern {
            base: Path::new("/").join(base),
            depth: (!is_deep).then_some(names.len() - fixed),
            regex: regex(text).map_err(|why| format!("{text:?}: {why}"))?,
            text: text.into(),
            around: (before.into(), after.into()),
        })
    }

    /// Returns the source text of the pattern.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the captured part of `path`, or `None` if the path does not match.
    pub fn capture(&self, path: &str) -> Option<String> {
        let found = self.regex.captures(path)?;
        found.get(1).map(|part| part.as_str().to_string())
    }

    /// Returns the path with `part` substituted for the capture group, or `None` if the pattern would not
    /// capture `part` from that path.
    pub fn fill(&self, part: &str) -> Option<PathBuf> {
        let path = format!("{}{part}{}", self.around.0, self.around.1);
        (!part.is_empty() && self.capture(&path)? == part).then(|| path.into())
    }

    /// Returns all matching files with their captured parts, sorted by path. Symlinks to directories are not
    /// followed.
    ///
    /// Fails if a directory cannot be read or the search visits more than 100,000 entries.
    pub fn files(&self) -> io::Result<Vec<(PathBuf, String)>> {
        let (mut found, mut seen) = (Vec::new(), 0);
        let mut waiting = vec![(self.base.clone(), 1)];
        while let Some((folder, level)) = waiting.pop() {
            let entries = match fs::read_dir(&folder) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                entries => {
                    entries.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", folder.display())))?
                }
            };
            for entry in entries {
                seen += 1;
                if seen > MOST {
                    return Err(io::Error::other(format!(
                        "{}: more than {MOST} entries to search; use a pattern that starts in a smaller \
                         directory",
                        self.base.display()
                    )));
                }
                let entry = entry?;
                let path = entry.path();
                if entry.file_type()?.is_dir() {
                    if self.depth.is_none_or(|depth| level < depth) {
                        waiting.push((path, level + 1));
                    }
                } else if let Some(part) = path.to_str().and_then(|path| self.capture(path)) {
                    found.push((path, part));
                }
            }
        }
        found.sort();
        Ok(found)
    }
}

/// Escapes `text` so that it matches literally in a glob pattern.
pub fn quoted(text: &str) -> String {
    let quote = |c: char| match c {
        '?' | '*' | '[' | '(' | ')' => format!("[{c}]"),
        c => c.to_string(),
    };
    text.chars().map(quote).collect()
}

fn regex(pattern: &str) -> Result<Regex, String> {
    let mut text = String::from("^");
    let mut rest = pattern;
    // True at the start of a path component, where wildcards must not match a dot.
    let mut begins = false;
    while let Some(c) = rest.chars().next() {
        rest = rest.get(c.len_utf8()..).unwrap_or_default();
        let first = begins;
        begins = c == '/' || (begins && c == '(');
        match c {
            '*' if first && rest.starts_with("*/") => {
                rest = rest.get(2..).unwrap_or_default();
                text.push_str("(?:[^/.][^/]*/)*");
                begins = true;
            }
            '*' if first && matches!(rest, "*" | "*)") => {
                rest = rest.get(1..).unwrap_or_default();
                text.push_str("(?:[^/.][^/]*/)*[^/.][^/]*");
            }
            // Require at least one character, so that a following dot cannot be the first character of the
            // name.
            '*' if first && !rest.trim_start_matches(')').starts_with(char::is_alphanumeric) => {
                text.push_str("[^/.][^/]*");
            }
            '*' if first => text.push_str("(?:[^/.][^/]*)?"),
            '*' => text.push_str("[^/]*"),
            '?' if first => text.push_str("[^/.]"),
            '?' => text.push_str("[^/]"),
            '(' | ')' => text.push(c),
            '[' => {
                let (class, after) = class(rest)?;
                text.push_str(&class);
                rest = after;
            }
            c => text.push_str(&regex::escape(&c.to_string())),
        }
    }
    text.push('$');
    Regex::new(&text).map_err(|_| "invalid pattern".into())
}

/// Translates a character class, `[abc]` or `[!abc]`, to regex syntax. `text` starts after the opening
/// bracket. Also returns the text after the class.
fn class(text: &str) -> Result<(String, &str), String> {
    let (not, text) = text.strip_prefix('!').map_or(("", text), |rest| ("^/", rest));
    // The first character always belongs to the class, as in `[]]`.
    let first = text.chars().next().map_or(0, char::len_utf8);
    let end = text
        .get(first..)
        .and_then(|rest| rest.find(']'))
        .map(|at| at + first);
    let (signs, rest) = end
        .and_then(|end| Some((text.get(..end)?, text.get(end + 1..)?)))
        .ok_or("missing closing bracket")?;
    let escaped: String = signs
        .chars()
        .map(|c| {
            if c == '-' {
                "-".into()
            } else {
                regex::escape(&c.to_string())
            }
        })
        .collect();
    Ok((format!("[{not}{escaped}]"), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn paths_fit_or_do_not() {
        for (pattern, path, part) in [
            ("/srv/(*).ini", "/srv/a.b.ini", Some("a.b")),
            ("/srv/(*.ini)", "/srv/a.ini", Some("a.ini")),
            ("/srv/(*).ini", "/srv/.a.ini", None),
            ("/srv/(*).ini", "/srv/.ini", None),
            ("/srv/(*)a", "/srv/a", Some("")),
            ("/srv/(*).ini", "/srv/x/a.ini", None),
            ("/srv/.(*)", "/srv/.a", Some("a")),
            ("/srv/(**/*.ini)", "/srv/x/y/a.ini", Some("x/y/a.ini")),
            ("/srv/(**/*.ini)", "/srv/a.ini", Some("a.ini")),
            ("/srv/(**)", "/srv/x/a", Some("x/a")),
            ("/srv/(**)", "/srv/x/.a", None),
            ("/srv/(?[ab][!c-d]).x", "/srv/zae.x", Some("zae")),
            ("/srv/(?[ab][!c-d]).x", "/srv/zac.x", None),
            ("/srv/v[.]+/(*)", "/srv/v.+/a", Some("a")),
            ("/srv/[*]/(*)", "/srv/b/a", None),
        ] {
            let found = Pattern::parse(pattern).unwrap().capture(path);
            assert_eq!(found.as_deref(), part, "{pattern} {path}");
        }
        for pattern in ["(*)", "/srv/*", "/srv/(*", "/srv/(a)(", "/srv/([a", ""] {
            assert!(Pattern::parse(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn a_part_that_would_lead_elsewhere_is_refused() {
        let pattern = Pattern::parse("/srv/(*).ini").unwrap();
        assert_eq!(pattern.fill("a"), Some("/srv/a.ini".into()));
        for part in ["", "../a", ".a", "a/b", "a\n/b"] {
            assert_eq!(pattern.fill(part), None, "{part:?}");
        }
        let of_role = Pattern::parse(&format!("/srv/{}/(*)", quoted("a*(b)["))).unwrap();
        assert_eq!(of_role.capture("/srv/a*(b)[/x").as_deref(), Some("x"));
        assert_eq!(of_role.capture("/srv/aa(b)[/x"), None);
    }

    #[test]
    fn files_are_found_on_their_level() {
        let t = Temp::new();
        for name in ["a.conf", "b/c.conf", "b/d/e.conf", ".h.conf", "f.txt"] {
            let path = t.0.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let found = |pattern: &str| -> Vec<String> {
            let pattern = Pattern::parse(&format!("{}/{pattern}", quoted(t.0.to_str().unwrap()))).unwrap();
            pattern
                .files()
                .unwrap()
                .into_iter()
                .map(|(_, part)| part)
                .collect()
        };
        assert_eq!(found("(*).conf"), ["a"]);
        assert_eq!(found("b/(*).conf"), ["c"]);
        assert_eq!(found("(**/*).conf"), ["a", "b/c", "b/d/e"]);
        assert_eq!(found("none/(*)"), [""; 0]);
    }
}
