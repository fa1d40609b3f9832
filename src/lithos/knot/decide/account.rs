//! Looks up the container's user in the image's `/etc/passwd`. See passwd(5).

use std::path::Path;

use crate::lithos::config::Container;
use crate::lithos::image;
use crate::lithos::knot::decide::design::Generated;
use crate::lithos::policy::Ids;
use crate::sys::fs::Kind;
use crate::sys::path::Root;

const PASSWD: &str = "/etc/passwd";

/// The result of looking up the container's user in the image's `/etc/passwd`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Account {
    /// The user's home directory.
    pub home: Option<String>,
    /// A copy of `/etc/passwd` with an entry added for the user, if the image has none. ssh, git and
    /// PostgreSQL fail for a user without a name.
    pub passwd: Option<Generated>,
}

impl Account {
    /// Looks up the user in `ids`. `etc` is the image's `/etc`, or `None` if that is not a real directory.
    pub fn of(image: &Root, etc: Option<&Root>, container: &Container, ids: Ids) -> Account {
        let Ok((_, text)) = image::read(image, Path::new(PASSWD)) else {
            return Account::default();
        };
        if let Some(line) = line_of(&text, ids.uid) {
            let home = home_in(line);
            return Account { home, passwd: None };
        }
        // The copy is world-readable, so the original must be too. The copy must also not hide a file from a
        // volume.
        let about = etc.and_then(|etc| etc.lstat("passwd").ok());
        let is_open = about.is_some_and(|about| about.kind() == Kind::File && about.permissions() & 0o4 != 0);
        let mut points = container.volumes.keys();
        let is_covered = points.any(|point| Path::new(PASSWD).starts_with(point));
        let passwd = (is_open && !is_covered).then(|| Generated {
            // The prefix avoids clashes with files that the program stores in the state directory.
            name: ".lithos-passwd",
            target: Some(PASSWD.into()),
            mode: 0o644,
            content: with_user(text, ids),
        });
        Account { home: None, passwd }
    }
}

fn fields(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|b| *b == b':')
}

fn line_of(text: &[u8], uid: u32) -> Option<&[u8]> {
    let uid = uid.to_string();
    let mut lines = text.split(|b| *b == b'\n');
    lines.find(|line| fields(line).nth(2) == Some(uid.as_bytes()))
}

fn home_in(line: &[u8]) -> Option<String> {
    let home = std::str::from_utf8(fields(line).nth(5)?).ok()?;
    (home.starts_with('/') && !home.contains('\0')).then(|| home.into())
}

fn with_user(mut text: Vec<u8>, Ids { uid, gid }: Ids) -> Vec<u8> {
    if text.last().is_some_and(|last| *last != b'\n') {
        text.push(b'\n');
    }
    text.extend(format!("user{uid}:*:{uid}:{gid}::/:/bin/sh\n").bytes());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_the_user_counts() {
        let text = b"root:x:0:0:root:/root:/bin/sh\n\n+::\nweb:x:33:33::/srv/web:\nother:x:33:33::/other:/bin/sh\nbare:x:7\nodd:x:8:8::home:";
        let home = |uid| line_of(text, uid).and_then(home_in);
        assert_eq!(home(0).as_deref(), Some("/root"));
        assert_eq!(home(33).as_deref(), Some("/srv/web"));
        assert_eq!((home(3), home(7), home(8)), (None, None, None));
    }

    #[test]
    fn a_user_is_added_in_a_line_of_its_own() {
        let with = |text: &str| with_user(text.into(), Ids { uid: 5, gid: 6 });
        assert_eq!(with(""), b"user5:*:5:6::/:/bin/sh\n");
        assert_eq!(with("a:x:0:0::/:"), b"a:x:0:0::/:\nuser5:*:5:6::/:/bin/sh\n");
    }
}
