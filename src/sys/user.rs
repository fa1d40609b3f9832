//! Parsers for `/etc/passwd`, `/etc/group`, `/etc/subuid` and `/etc/subgid`.
//!
//! The Name Service Switch (NSS) is not used. A static binary cannot load NSS modules, and the files of a
//! container image must be read without using the image's libraries.
//!
//! Malformed lines are skipped, as libc and newuidmap(1) do. The exception is a malformed subuid(5) line for
//! the requested user, which is an error. Silently ignoring an ID range would produce containers with wrong
//! file owners.

use std::fmt;

/// A user account from a passwd(5) file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswdEntry {
    /// Login name.
    pub name: String,
    pub uid: u32,
    /// Primary group ID.
    pub gid: u32,
    /// Home directory, possibly empty.
    pub home: String,
    /// Login shell, possibly empty.
    pub shell: String,
}

/// A group from a group(5) file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcGroupEntry {
    pub name: String,
    pub gid: u32,
    /// Login names of the group's members.
    pub members: Vec<String>,
}

/// A range of subordinate IDs from subuid(5) or subgid(5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubordinateIdRange {
    /// First subordinate ID in the range.
    pub start: u32,
    /// Number of IDs, at least 1. The last ID is at most `u32::MAX - 1`, which is the highest ID that the
    /// kernel accepts.
    pub count: u32,
}

/// Error for a subuid or subgid line that belongs to the requested user but is not in the `name:start:count`
/// format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubIdSyntaxError {
    /// Line number, starting at 1.
    pub line: usize,
}

impl fmt::Display for SubIdSyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: invalid syntax", self.line)
    }
}

impl std::error::Error for SubIdSyntaxError {}

/// Parses a passwd(5) file. Invalid UTF-8 is replaced.
pub fn parse_passwd(content: &[u8]) -> Vec<PasswdEntry> {
    let text = String::from_utf8_lossy(content);
    text.lines().filter_map(parse_passwd_line).collect()
}

fn parse_passwd_line(line: &str) -> Option<PasswdEntry> {
    let mut fields = line.split(':');
    let name = fields.next().filter(|n| is_valid_name(n))?;
    let _password = fields.next()?;
    Some(PasswdEntry {
        name: name.to_string(),
        uid: fields.next()?.parse().ok()?,
        gid: fields.next()?.parse().ok()?,
        home: fields.nth(1).unwrap_or_default().to_string(),
        shell: fields.next().unwrap_or_default().to_string(),
    })
}

/// Parses a group(5) file. Invalid UTF-8 is replaced.
pub fn parse_group(content: &[u8]) -> Vec<EtcGroupEntry> {
    let text = String::from_utf8_lossy(content);
    text.lines().filter_map(parse_group_line).collect()
}

fn parse_group_line(line: &str) -> Option<EtcGroupEntry> {
    let mut fields = line.split(':');
    let name = fields.next().filter(|n| is_valid_name(n))?;
    let _password = fields.next()?;
    let gid = fields.next()?.parse().ok()?;
    let members = fields.next().unwrap_or_default().split(',');
    Some(EtcGroupEntry {
        name: name.to_string(),
        gid,
        members: members.filter(|m| !m.is_empty()).map(String::from).collect(),
    })
}

/// Returns `false` for empty names, comments and NIS entries (`+` or `-`).
fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with(['#', '+', '-'])
}

/// Returns the ranges that a subuid or subgid file assigns to a user. `names` holds the user's login name and
/// numeric ID.
pub fn parse_subids(content: &[u8], names: &[&str]) -> Result<Vec<SubordinateIdRange>, SubIdSyntaxError> {
    let text = String::from_utf8_lossy(content);
    let mut out = Vec::new();
    for (n, line) in text.lines().enumerate() {
        let (owner, range) = line.trim().split_once(':').unwrap_or((line.trim(), ""));
        if names.contains(&owner) {
            out.push(parse_subid_range(range).ok_or(SubIdSyntaxError { line: n + 1 })?);
        }
    }
    Ok(out)
}

/// Parses the output of getsubids(1), whose lines look like `0: alice 100000 65536`.
pub fn parse_getsubids(text: &str) -> Vec<SubordinateIdRange> {
    let range = |line: &str| {
        let mut numbers = line.rsplit(' ');
        let (count, start) = (numbers.next()?, numbers.next()?);
        parse_subid_range(&format!("{start}:{count}"))
    };
    text.lines().filter_map(range).collect()
}

/// Parses a range in the `START:COUNT` format.
fn parse_subid_range(text: &str) -> Option<SubordinateIdRange> {
    let (start, count) = text.split_once(':')?;
    let (start, count): (u32, u32) = (parse_digits(start)?, parse_digits(count)?);
    // Exclude ID 2^32-1 from the range, because the kernel reserves it for "no ID". It appears in the file if
    // an administrator has assigned all remaining IDs to the user.
    let count = count.min(u32::MAX - start);
    (count > 0).then_some(SubordinateIdRange { start, count })
}

/// Parses a decimal number without a sign or whitespace.
fn parse_digits(text: &str) -> Option<u32> {
    if !text.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_passwd_and_group_files() {
        let users = parse_passwd(
            b"root:x:0:0:root:/root:/bin/sh\n# no\n\nbad:x:y\n+::::::\nalice:x:1000:1001::/h\n\xff:\n",
        );
        let names: Vec<_> = users.iter().map(|u| (u.name.as_str(), u.uid, u.gid)).collect();
        assert_eq!(names, [("root", 0, 0), ("alice", 1000, 1001)]);
        assert_eq!(
            (users[0].home.as_str(), users[0].shell.as_str()),
            ("/root", "/bin/sh")
        );
        assert_eq!((users[1].home.as_str(), users[1].shell.as_str()), ("/h", ""));
        let groups = parse_group(b"audio:x:29:alice,bob\nnogroup:x:65534:\nx\n");
        assert_eq!(groups.len(), 2);
        assert_eq!(groups[0].members, ["alice", "bob"]);
        assert!(groups[1].members.is_empty());
    }

    #[test]
    fn collects_subid_ranges_and_reports_error_line() {
        let alice = |text: &str| parse_subids(text.as_bytes(), &["alice", "1000"]);
        let ranges = |text| {
            alice(text)
                .unwrap()
                .iter()
                .map(|r| (r.start, r.count))
                .collect::<Vec<_>>()
        };
        let text = "# head\nalice:100000:65536\n\nbob:1:1\n1000:300000:1\n";
        assert_eq!(ranges(text), [(100_000, 65_536), (300_000, 1)]);
        assert_eq!(ranges("alice:1:4294967295\n"), [(1, u32::MAX - 1)]);
        for bad in [
            "",
            ":1",
            ":1:0",
            ":-1:5",
            ":x:1",
            ":1:1:1",
            ":4294967295:1",
            ":+1:1",
            "::1",
        ] {
            let text = format!("bob:5:5\nalice{bad}\n");
            assert_eq!(alice(&text), Err(SubIdSyntaxError { line: 2 }), "{bad}");
        }
    }

    #[test]
    fn ignores_malformed_lines_of_other_users() {
        let text = b"ci:1:4294967295\nbob\nbob:x:1\n:1:1\nalice:5:5\n\xff:::\n";
        assert_eq!(
            parse_subids(text, &["alice"]),
            Ok(vec![SubordinateIdRange { start: 5, count: 5 }])
        );
    }

    #[test]
    fn parses_getsubids_output() {
        let text = "0: alice 100000 65536\n1: alice 300000 1\nError fetching ranges\n";
        let expected =
            [(100_000, 65_536), (300_000, 1)].map(|(start, count)| SubordinateIdRange { start, count });
        assert_eq!(parse_getsubids(text), expected);
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            parse_passwd(&bytes);
            parse_group(&bytes);
            let _ = parse_subids(&bytes, &["a"]);
            parse_getsubids(&String::from_utf8_lossy(&bytes));
        }
    }
}
