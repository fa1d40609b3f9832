//! Looks up the container's user in the image's `/etc/passwd`. See passwd(5).
//!
//! If the image lacks the user, lithos adds an entry such as `user1000`, unless a volume provides the file. `HOME`
//! defaults to the user's home directory, or to `/`.

use std::path::Path;

use common::container::account::{ImageUserAccount, PASSWD_PATH};
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

use crate::config::LithosContainerConfig;
use crate::image;
use crate::knot::planning::spec::GeneratedContainerFile;
use crate::policy::ContainerUidAndGid;

/// The result of looking up the container's user in the image's `/etc/passwd`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerUserAccount {
    /// The user's home directory.
    pub home: Option<String>,
    /// A copy of the image's `/etc/passwd` with an entry added for the container's user. Set only if the
    /// image has no such entry. ssh, git and PostgreSQL fail for a user without a name.
    pub passwd: Option<GeneratedContainerFile>,
}

impl ContainerUserAccount {
    /// Looks up the user in `ids`. `etc` is the image's `/etc`, or `None` if that is not a real directory.
    pub fn look_up(
        image: &ConfinedRootDir,
        etc: Option<&ConfinedRootDir>,
        container: &LithosContainerConfig,
        ids: ContainerUidAndGid,
    ) -> ContainerUserAccount {
        let Ok((_, text)) = image::read(image, Path::new(PASSWD_PATH)) else {
            return ContainerUserAccount::default();
        };
        if let Some(ImageUserAccount { home, .. }) = ImageUserAccount::from_passwd(&text, ids.uid) {
            return ContainerUserAccount { home, passwd: None };
        }
        // A copy of `/etc/passwd` with an entry for the user can be mounted over the original. Do that only
        // if the original is world-readable, because the copy is world-readable too. Also do not hide an
        // `/etc/passwd` that a volume provides.
        let metadata = etc.and_then(|etc| etc.lstat("passwd").ok());
        let is_world_readable = metadata
            .is_some_and(|metadata| metadata.kind() == FileKind::File && metadata.permissions() & 0o4 != 0);
        let mut mount_points = container.volumes.keys();
        let is_on_volume = mount_points.any(|point| Path::new(PASSWD_PATH).starts_with(point));
        let passwd = (is_world_readable && !is_on_volume).then(|| GeneratedContainerFile {
            // The `.lithos-` prefix avoids name clashes with files that the service stores in the container's
            // state directory.
            name: ".lithos-passwd",
            target: Some(PASSWD_PATH.into()),
            mode: 0o644,
            content: append_user(text, ids),
        });
        ContainerUserAccount { home: None, passwd }
    }
}

fn append_user(mut text: Vec<u8>, ContainerUidAndGid { uid, gid }: ContainerUidAndGid) -> Vec<u8> {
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
    fn appends_user_on_separate_line() {
        let with = |text: &str| append_user(text.into(), ContainerUidAndGid { uid: 5, gid: 6 });
        assert_eq!(with(""), b"user5:*:5:6::/:/bin/sh\n");
        assert_eq!(with("a:x:0:0::/:"), b"a:x:0:0::/:\nuser5:*:5:6::/:/bin/sh\n");
    }
}
