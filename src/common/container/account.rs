//! Resolves the user named by a Dockerfile's `USER` instruction, an OCI image configuration or `--user`.

use std::io::Read;

use serde_derive::{Deserialize, Serialize};
use sys::path::ConfinedRootDir;
use sys::user::{EtcGroupEntry, PasswdEntry, parse_group, parse_passwd};

pub const PASSWD_PATH: &str = "/etc/passwd";
/// Maximum number of bytes read from `/etc/passwd` or `/etc/group`.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The IDs and home directory of a user in an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageUserAccount {
    pub uid: u32,
    /// ID of the primary group.
    pub gid: u32,
    /// IDs of the supplementary groups.
    pub groups: Vec<u32>,
    /// The home directory, or `None` if `/etc/passwd` does not list one for the user.
    pub home: Option<String>,
}

impl ImageUserAccount {
    /// Returns the first entry of `uid` in the content of a `passwd` file, without supplementary groups.
    pub fn from_passwd(passwd: &[u8], uid: u32) -> Option<ImageUserAccount> {
        let entry = parse_passwd(passwd).into_iter().find(|user| user.uid == uid)?;
        Some(ImageUserAccount {
            uid,
            gid: entry.gid,
            groups: Vec::new(),
            home: usable_home(&entry),
        })
    }

    /// Looks up `spec`, of the form `USER[:GROUP]`, in the image whose root directory is `root`. Each part is
    /// a name or a numeric ID. An empty string means the root user.
    ///
    /// Returns an error message if the user or group does not exist.
    pub fn find(root: &ConfinedRootDir, spec: &str) -> Result<ImageUserAccount, String> {
        let spec = if spec.is_empty() { "0" } else { spec };
        let users = parse_passwd(&read_or_empty(root, PASSWD_PATH));
        let groups = parse_group(&read_or_empty(root, "/etc/group"));
        resolve_account(spec, &users, &groups).map_err(|missing| {
            format!("the image has no {missing}; create it in an earlier build step, or use a numeric ID")
        })
    }
}

/// Returns the home directory that the image in `root` has for `uid`.
pub fn home_of(root: &ConfinedRootDir, uid: u32) -> Option<String> {
    ImageUserAccount::from_passwd(&read_or_empty(root, PASSWD_PATH), uid)?.home
}

/// A missing `/etc/passwd` or `/etc/group` counts as empty, so only numeric IDs can then be resolved.
fn read_or_empty(root: &ConfinedRootDir, path: &str) -> Vec<u8> {
    let mut text = Vec::new();
    let file = root.open_read(path);
    let _ = file.and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut text));
    text
}

fn usable_home(user: &PasswdEntry) -> Option<String> {
    Some(user.home.clone()).filter(|home| home.starts_with('/') && !home.contains('\0'))
}

/// Resolves `USER[:GROUP]` against the given users and groups. Without `GROUP`, the user gets its primary and
/// supplementary groups. An unknown numeric UID gets group 0.
///
/// As in Docker, the primary group is also a supplementary one, so that a setgid program cannot shed it. Root is the
/// exception, because it keeps the developer's host groups only while it has no others.
fn resolve_account(
    spec: &str,
    users: &[PasswdEntry],
    groups: &[EtcGroupEntry],
) -> Result<ImageUserAccount, String> {
    let (name, group) = match spec.split_once(':') {
        Some((name, group)) => (name, Some(group)),
        None => (spec, None),
    };
    let numeric_id = name.parse::<u32>().ok();
    let passwd_entry = users
        .iter()
        .find(|user| user.name == name)
        .or_else(|| users.iter().find(|user| Some(user.uid) == numeric_id));
    let uid = passwd_entry.map(|user| user.uid).or(numeric_id);
    let uid = uid.ok_or_else(|| format!("user {name:?}"))?;
    let home = passwd_entry.and_then(usable_home);
    let gid = match group {
        None => passwd_entry.map_or(0, |user| user.gid),
        Some(group) => {
            let named = groups.iter().find(|g| g.name == group).map(|g| g.gid);
            let gid = named.or_else(|| group.parse().ok());
            gid.ok_or_else(|| format!("group {group:?}"))?
        }
    };
    let is_member = |entry: &&EtcGroupEntry| {
        group.is_none() && passwd_entry.is_some_and(|user| entry.members.contains(&user.name))
    };
    let mut groups = Vec::from_iter(groups.iter().filter(is_member).map(|entry| entry.gid));
    if uid != 0 && !groups.contains(&gid) {
        groups.push(gid);
    }
    Ok(ImageUserAccount {
        uid,
        gid,
        groups,
        home,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_directory_comes_from_the_first_entry_and_is_absolute() {
        let text =
            b"\n+::\nweb:x:33:33::/srv/web:\nother:x:33:33::/other:/bin/sh\nbare:x:7\nodd:x:8:8::home:";
        let home = |uid| ImageUserAccount::from_passwd(text, uid)?.home;
        assert_eq!(home(33).as_deref(), Some("/srv/web"));
        assert_eq!((home(3), home(7), home(8)), (None, None, None));
    }

    #[test]
    fn resolves_users_by_name_and_id() {
        let users = parse_passwd(b"root:x:0:0::/root:/bin/sh\nnode:x:1000:1001::/home/node:/bin/sh\n");
        let groups = parse_group(b"node:x:1001:\naudio:x:29:node,other\n");
        let account = |text| resolve_account(text, &users, &groups);
        let node = ImageUserAccount {
            uid: 1000,
            gid: 1001,
            groups: vec![29, 1001],
            home: Some("/home/node".into()),
        };
        assert_eq!(account("node"), Ok(node.clone()));
        assert_eq!(account("1000"), Ok(node));
        let ids = |text| account(text).map(|p| (p.uid, p.gid, p.groups, p.home.is_some()));
        assert_eq!(ids("node:audio"), Ok((1000, 29, vec![29], true)));
        assert_eq!(ids("5:6"), Ok((5, 6, vec![6], false)));
        assert_eq!(ids("7"), Ok((7, 0, vec![0], false)));
        assert_eq!(ids("root"), Ok((0, 0, vec![], true)));
        assert_eq!(ids("nobody").unwrap_err(), "user \"nobody\"");
        assert_eq!(ids("0:wheel").unwrap_err(), "group \"wheel\"");
    }
}
