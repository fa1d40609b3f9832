//! Reads the image settings from an application's lithos sandbox file: the image directory, the trusted
//! signing keys and the ID maps.

use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use crate::config::document::read_limited;
use crate::config::keys::{keys, Typed};
use crate::config::schema::ABSOLUTE;
use crate::config::{Document, Kind, Value};
use crate::image::description::Attributes;
use crate::image::layout::Layout;
use crate::image::signature::Signature;
use crate::secrets::openssh;

use super::image_dir;
use super::record::{is_application, Record};

/// The directory that contains lithos's sandbox files.
pub const DIR: &str = "/etc/lithos/sandboxes";
/// The image directory of a sandbox that does not set `image-dir`.
const IMAGES: &str = "/var/lib/lithos/containers";

/// The UID and GID given to files whose owner is not covered by the ID map.
const NOBODY: u32 = 65534;

keys! {
    /// A range of IDs that is mapped into a user namespace.
    pub struct IdMap {
        /// First ID inside the container.
        inside: u32,
        /// First ID on the host.
        outside: u32,
        /// Number of IDs in the range.
        count: u32,
    }
}

/// The UID and GID maps of a sandbox. An empty map leaves IDs unchanged.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Ids {
    users: Vec<IdMap>,
    groups: Vec<IdMap>,
}

impl Ids {
    /// Translates a file's owner and group from container IDs to host IDs.
    ///
    /// IDs that are already in the host range are kept, so an image that was built for this map does not
    /// change.
    pub fn apply(&self, file: &mut Attributes) {
        let (uid, gid) = (outside(&self.users, file.uid), outside(&self.groups, file.gid));
        // Clear the setuid or setgid bit of an unmapped owner, because the bit was meant for a different user
        // or group.
        file.mode &= !(uid.map_or(0o4000, |_| 0) | gid.map_or(0o2000, |_| 0));
        (file.uid, file.gid) = (uid.unwrap_or(NOBODY), gid.unwrap_or(NOBODY));
    }
}

fn outside(map: &[IdMap], id: u32) -> Option<u32> {
    let offset = |first: u32, run: &IdMap| id.checked_sub(first).filter(|offset| *offset < run.count);
    let mapped = map
        .iter()
        .find_map(|run| run.outside.checked_add(offset(run.inside, run)?));
    let stays = map.is_empty() || map.iter().any(|run| offset(run.outside, run).is_some());
    mapped.or(stays.then_some(id))
}

/// The settings of a lithos sandbox that affect image deployment.
#[derive(Debug, Clone, PartialEq)]
pub struct Sandbox {
    /// The directory that stores the application's images.
    pub images: PathBuf,
    /// Public key files. An image must be signed with one of these keys, unless the list is empty.
    keys: Vec<PathBuf>,
    /// Whether the sandbox allows single-file images.
    takes_files: bool,
    /// The ID maps of the sandbox's containers.
    pub ids: Ids,
}

impl Sandbox {
    /// Returns default settings for a directory of images that no container runs.
    pub fn plain(images: PathBuf) -> Sandbox {
        Sandbox {
            images,
            keys: Vec::new(),
            takes_files: false,
            ids: Ids::default(),
        }
    }

    /// Reads the sandbox of `application`. Fails if the sandbox is missing, invalid or unsuitable for
    /// deployments.
    pub fn read(application: &str) -> Result<Sandbox, String> {
        Sandbox::of(Path::new(DIR), application)
    }

    /// Returns the names of all applications that have a sandbox file.
    pub fn names() -> Vec<String> {
        let files = std::fs::read_dir(DIR).into_iter().flatten().flatten();
        let name =
            |file: std::fs::DirEntry| Some(file.file_name().to_str()?.strip_suffix(".yaml")?.to_string());
        files
            .filter_map(name)
            .filter(|name| is_application(name))
            .collect()
    }

    fn of(dir: &Path, application: &str) -> Result<Sandbox, String> {
        let path = dir.join(format!("{application}.yaml"));
        let bytes = read_limited(&path).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => {
                format!(
                    "{application} has no sandbox file {}; generate one with `vagga _to_lithos` and deploy \
                     the configuration",
                    path.display()
                )
            }
            _ => format!("{}: {e}", path.display()),
        })?;
        let document = Document::parse_bytes(&path.display().to_string(), &bytes);
        let get = |name: &str, kind: &'static Kind| {
            let found = document.foreign(name, kind);
            found.map_err(|why| {
                format!(
                    "{}: {name}: {why}; run `lithos check` for details",
                    path.display()
                )
            })
        };
        if get("image_dir_levels", &LEVELS)?.is_some_and(|levels| levels != Value::Number(1)) {
            return Err(format!(
                "{}: deploying images is not supported with nested image directories \
                 (image-dir-levels); set image-dir-levels to 1, or copy the images yourself",
                path.display()
            ));
        }
        let text = |value: &Value| value.as_str().map(PathBuf::from);
        let images = get("image_dir", &ABSOLUTE)?.and_then(|value| text(&value));
        let keys = match get("image_keys", &KEYS)? {
            Some(Value::List(keys)) => keys.iter().filter_map(text).collect(),
            _ => Vec::new(),
        };
        let map = |name| match get(name, &<Vec<IdMap>>::KIND)? {
            Some(map) => map
                .decode()
                .map_err(|e| format!("{}: {name}: {e}", path.display())),
            None => Ok(Vec::new()),
        };
        Ok(Sandbox {
            images: images.unwrap_or_else(|| IMAGES.into()),
            keys,
            takes_files: get("image_files", &Kind::Bool)? == Some(Value::Bool(true)),
            ids: Ids {
                users: map("uid_map")?,
                groups: map("gid_map")?,
            },
        })
    }

    /// Checks that this sandbox allows lithos to run the image of `release`.
    pub fn permit(&self, layout: &Layout, record: &Record) -> Result<(), String> {
        let application = &record.said.application;
        if layout.is_file() && !self.takes_files {
            return Err(format!(
                "sandbox {application} does not allow single-file images; set `image-files: true` in the sandbox"
            ));
        }
        if record.said.ids.as_ref().is_some_and(|ids| *ids != self.ids) {
            return Err(format!(
                "sandbox {application} has different ID maps than on the node that received {}; use the \
                 same `uid-map` and `gid-map` on all nodes and deploy again",
                record.said.version
            ));
        }
        image_dir::check_privileged_files(&self.images, &record.image().name, layout)?;
        if self.keys.is_empty() {
            return Ok(());
        }
        let signature = record.image().signature.as_ref();
        let signature = signature.ok_or_else(|| {
            format!("sandbox {application} runs only signed images; sign the image with --sign-key")
        })?;
        let signature =
            Signature::parse(signature.as_bytes()).map_err(|e| format!("the .sig file of the image {e}"))?;
        let key = |path: &PathBuf| openssh::public(&String::from_utf8_lossy(&read_limited(path).ok()?)).ok();
        let digest = self.keys.iter().filter_map(key).find_map(|key| {
            let digest = signature.digest_by(&key)?;
            Some(digest.to_string())
        });
        match digest {
            None => Err(format!(
                "sandbox {application} runs only images signed with one of its image-keys; pass such a key \
                with --sign-key"
            )),
            Some(digest) if digest != layout.seal() => Err(
                "the .sig file does not match the content of the image; sign the image again by \
                 deploying with --sign-key"
                    .into(),
            ),
            Some(_) => Ok(()),
        }
    }
}

const LEVELS: Kind = Kind::Integer { min: 1, max: 16 };
const KEYS: Kind = Kind::List(&ABSOLUTE);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn owners_are_made_for_the_map() {
        let t = Temp::new();
        let text = "uid-map: [{inside: 0, outside: 310000, count: 2}]";
        std::fs::write(t.0.join("shop.yaml"), text).unwrap();
        let ids = Sandbox::of(&t.0, "shop").unwrap().ids;
        for (uid, expected) in [
            (1, (310_001, 0o6755)),
            (310_000, (310_000, 0o6755)),
            (2, (NOBODY, 0o2755)),
        ] {
            let mut file = Attributes {
                uid,
                gid: 7,
                mode: 0o6755,
                ..Attributes::default()
            };
            ids.apply(&mut file);
            assert_eq!(((file.uid, file.mode), file.gid), (expected, 7));
        }
    }

    #[test]
    fn what_concerns_images_is_read_and_nothing_else() {
        let t = Temp::new();
        let read = |text: &str| {
            std::fs::write(t.0.join("shop.yaml"), text).unwrap();
            Sandbox::of(&t.0, "shop")
        };
        let all = read("image-dir: /srv/shop\nimage-keys: [/etc/release.pub]\nuid-map: [{inside: 0, outside: 1, count: 2}]");
        let all = all.unwrap();
        assert_eq!(
            (all.images, all.keys),
            ("/srv/shop".into(), vec!["/etc/release.pub".into()])
        );
        assert_eq!(read("allow-root: true").unwrap().images, Path::new(IMAGES));
        assert!(read("image-dir-levels: 2")
            .unwrap_err()
            .contains("nested image directories"));
        for wrong in [
            "image-dir: x",
            "image-keys: x",
            "image_keys: [x]",
            "image-dir: [",
            "image-dir-levels: x",
        ] {
            assert!(read(wrong).unwrap_err().contains("shop.yaml: "), "{wrong}");
        }
        assert!(Sandbox::of(&t.0, "blog")
            .unwrap_err()
            .contains("blog has no sandbox"));
    }
}
