//! Names of anonymous volumes: an image's `VOLUME`s, and Compose volumes without a source.
//!
//! A name has the form `OWNER.MOUNT-POINT.DIGEST`, for example `up.db.var-lib-mysql.0123abcd`. `OWNER` is the
//! command, or the service group and service. The name does not depend on the image, so the data survives
//! rebuilds and upgrades. If this format changed, vagga would no longer find existing volumes.

use std::path::Path;

use blake2::{Blake2b512, Digest as _};
use rustc_serialize::hex::ToHex;

/// Maximum length of each human-readable part of a volume name. Three parts plus the suffix of a temporary
/// name must fit in a file name.
const MAX_PART_CHARS: usize = 60;
const DIGEST_CHARS: usize = 8;

/// The command or service that an anonymous volume belongs to.
#[derive(Debug, Clone, Copy)]
pub struct AnonymousVolumeOwner<'a> {
    command: &'a str,
    service: Option<&'a str>,
}

impl<'a> AnonymousVolumeOwner<'a> {
    /// Returns the volume owner that stands for the top-level command `command`, or for its `service`.
    pub fn new(command: &'a str, service: Option<&'a str>) -> AnonymousVolumeOwner<'a> {
        match service {
            Some(service) => AnonymousVolumeOwner::service(command, service),
            None => AnonymousVolumeOwner { command, service },
        }
    }

    /// Returns the volume owner that stands for `service` in the service group `group`. Each service group
    /// has separate volumes, so that tests cannot reset a development database. The exception is a group
    /// named `up-PROFILE`, which shares the volumes of the group `up`. `vagga import` generates such groups
    /// for Compose profiles.
    pub fn service(group: &'a str, service: &'a str) -> AnonymousVolumeOwner<'a> {
        AnonymousVolumeOwner {
            command: base_group_name(group),
            service: Some(service),
        }
    }

    pub fn command(&self) -> &'a str {
        self.command
    }

    /// A `pre_start` step has the anonymous volumes of the service that it prepares.
    pub fn or_prepared(self, prepared: Option<&'a str>) -> AnonymousVolumeOwner<'a> {
        AnonymousVolumeOwner {
            service: prepared.or(self.service),
            ..self
        }
    }

    /// Returns the name of the anonymous volume that this command or service mounts at `mount_point`.
    pub fn volume_name(&self, mount_point: &Path) -> String {
        let path = mount_point.to_string_lossy();
        // The digest distinguishes mount points that produce the same text in the volume name, such as `/a/b`
        // and `/a-b`.
        let identity = [self.command, self.service.unwrap_or_default(), &path].join("\0");
        let mut digest = Blake2b512::digest(identity).as_slice().to_hex();
        digest.truncate(DIGEST_CHARS);
        let path = readable(path.trim_start_matches('/'));
        format!("{}{path}.{digest}", self.prefix())
    }

    /// Returns `true` if `volume` is the name of an anonymous volume of this command or service, at any mount
    /// point.
    pub fn owns(&self, volume: &str) -> bool {
        let rest = volume.strip_prefix(&self.prefix());
        let digest = rest.and_then(|rest| Some(rest.split_once('.')?.1));
        digest.is_some_and(is_digest)
    }

    fn prefix(&self) -> String {
        let parts = std::iter::once(self.command).chain(self.service);
        parts.map(|part| readable(part) + ".").collect()
    }
}

/// Returns whether `volume` has the form of an anonymous volume's name.
pub fn is_anonymous_name(volume: &str) -> bool {
    volume
        .rsplit_once('.')
        .is_some_and(|(_, digest)| is_digest(digest))
}

fn is_digest(text: &str) -> bool {
    text.len() == DIGEST_CHARS && text.bytes().all(|b| b.is_ascii_hexdigit())
}

fn readable(text: &str) -> String {
    let safe = |c: char| {
        if c.is_ascii_alphanumeric() || c == '_' {
            c
        } else {
            '-'
        }
    };
    text.chars().take(MAX_PART_CHARS).map(safe).collect()
}

/// Returns `up` for the service group of a Compose profile (`up-PROFILE`), and otherwise `group`.
pub fn base_group_name(group: &str) -> &str {
    if group.starts_with("up-") { "up" } else { group }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn name(group: &str, service: &str, path: &str) -> String {
        AnonymousVolumeOwner::service(group, service).volume_name(Path::new(path))
    }

    #[test]
    fn names_are_stable() {
        assert_eq!(name("up", "db", "/var/lib/mysql"), "up.db.var-lib-mysql.6f77dd7c");
        assert_eq!(name("up-debug", "db", "/data"), name("up", "db", "/data"));
    }

    #[test]
    fn different_owners_and_mount_points_get_different_file_names() {
        let long = "x".repeat(300);
        let names = [
            name("up", "db", "/a/b"),
            name("up", "db", "/a-b"),
            name("up", "replica", "/a/b"),
            name("test", "db", "/a/b"),
            name("..", "../db", "/a/b"),
            name(&long, &long, &format!("/{long}/1")),
            name(&long, &long, &format!("/{long}/2")),
            AnonymousVolumeOwner::new("db", None).volume_name(Path::new("/a/b")),
        ];
        assert_eq!(BTreeSet::from(names.clone()).len(), names.len());
        for name in names {
            assert!(
                name.len() < 200 && !name.contains('/') && !name.starts_with('.'),
                "{name}"
            );
        }
    }

    #[test]
    fn an_owner_recognizes_only_its_volumes() {
        let owner = AnonymousVolumeOwner::service("up", "db");
        assert!(owner.owns(&name("up", "db", "/data.d")));
        assert!(!owner.owns(&name("up", "db2", "/data")) && !owner.owns("up.db.backup"));
        assert!(!AnonymousVolumeOwner::new("up", None).owns(&name("up", "db", "/data")));
    }
}
