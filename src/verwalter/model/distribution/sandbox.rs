//! Applies the image settings of an application's lithos sandbox to deployments: the image directory, the
//! trusted signing keys and the ID maps.

use std::path::{Path, PathBuf};

use common::config::document::read_limited;
use common::image::description::ImageFileExtraAttributes;
use common::image::layout::ImageBlockLayout;
use common::image::signature::ImageSignature;
use common::lithos_config::decode_valid_keys;
use common::lithos_config::ids::IdMappingConfig;
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::sandbox::{IMAGE_KEYS, SandboxConfig};
use common::lithos_config::sandboxes;
use common::secrets::openssh;
use serde_derive::{Deserialize, Serialize};

use super::image_dir;
use super::manifest::{ReleaseManifestImageRef, SignedReleaseManifest, is_application_name};

/// The UID and GID given to files whose owner is not covered by the ID map.
const NOBODY: u32 = 65534;

/// The UID and GID maps from a lithos sandbox file, which translate container IDs to host IDs. An empty map
/// leaves IDs unchanged.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SandboxIdMaps {
    users: Vec<IdMappingConfig>,
    groups: Vec<IdMappingConfig>,
}

impl SandboxIdMaps {
    /// Translates a file's owner and group from container IDs to host IDs.
    ///
    /// IDs that are already in the host range are kept, so an image that was built for this map does not
    /// change.
    pub fn apply(&self, file: &mut ImageFileExtraAttributes) {
        let (uid, gid) = (
            to_host_id(&self.users, file.uid),
            to_host_id(&self.groups, file.gid),
        );
        // If the file's owner or group is not in the ID map, it is replaced by `nobody`. Clear the
        // corresponding setuid or setgid bit, because the bit was meant for a different user or group.
        file.mode &= !(uid.map_or(0o4000, |_| 0) | gid.map_or(0o2000, |_| 0));
        (file.uid, file.gid) = (uid.unwrap_or(NOBODY), gid.unwrap_or(NOBODY));
    }
}

fn to_host_id(map: &[IdMappingConfig], id: u32) -> Option<u32> {
    let mapped = map.iter().find_map(|range| range.to_outside(id));
    let is_host_id = map.is_empty() || map.iter().any(|range| range.contains_outside(id));
    mapped.or(is_host_id.then_some(id))
}

/// The settings in a lithos sandbox file that affect image deployment.
#[derive(Debug, Clone, PartialEq)]
pub struct SandboxImageSettings {
    /// The directory that stores the application's images.
    pub image_dir: PathBuf,
    /// The paths of trusted public key files. If the list is not empty, an image must be signed with one of
    /// these keys.
    keys: Vec<PathBuf>,
    /// Whether the lithos sandbox file allows single-file (squashfs or erofs) images.
    allows_image_files: bool,
    /// The UID and GID maps of the application's containers.
    pub id_maps: SandboxIdMaps,
}

impl SandboxImageSettings {
    /// Returns default settings that store images in the directory `images`. They are meant for images that
    /// never run as containers and therefore have no lithos sandbox file, such as deployed configuration.
    pub fn with_directory(images: PathBuf) -> SandboxImageSettings {
        SandboxImageSettings {
            image_dir: images,
            keys: Vec::new(),
            allows_image_files: false,
            id_maps: SandboxIdMaps::default(),
        }
    }

    /// Reads the lithos sandbox file of `application`. Fails if the file is missing, invalid or unsuitable
    /// for deployments.
    pub fn read(application: &str) -> Result<SandboxImageSettings, String> {
        SandboxImageSettings::read_from(&LithosDirectories::of_this_host(), application)
    }

    /// Returns the names of all applications that have a sandbox file.
    pub fn names() -> Vec<String> {
        let files = sandboxes::list(&LithosDirectories::of_this_host().sandboxes).unwrap_or_default();
        let names = files.into_iter().map(|file| file.name);
        names.filter(|name| is_application_name(name)).collect()
    }

    fn read_from(directories: &LithosDirectories, application: &str) -> Result<SandboxImageSettings, String> {
        let path = directories.sandbox_file(application);
        let bytes = read_limited(&path).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => {
                format!(
                    "{application} has no sandbox file {}; generate one with `vagga to_lithos` and deploy \
                     the configuration",
                    path.display()
                )
            }
            _ => format!("cannot read {}: {e}", path.display()),
        })?;
        SandboxImageSettings::parse(&path, &bytes)
    }

    /// Parses the content of the sandbox file `path`.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<SandboxImageSettings, String> {
        let config: SandboxConfig = decode_valid_keys(path, bytes, IMAGE_KEYS)?;
        // lithos resolves a relative path against its working directory, which is unknown to other programs.
        if config.image_dir.is_relative() {
            return Err(format!(
                "{}: image-dir must be an absolute path; start it with /",
                path.display()
            ));
        }
        if config.image_dir_levels != 1 {
            return Err(format!(
                "{}: deploying images is not supported with nested image directories \
                 (image-dir-levels); set image-dir-levels to 1, or copy the images yourself",
                path.display()
            ));
        }
        Ok(SandboxImageSettings {
            image_dir: config.image_dir,
            keys: config.image_keys,
            allows_image_files: config.image_files,
            id_maps: SandboxIdMaps {
                users: config.uid_map,
                groups: config.gid_map,
            },
        })
    }

    pub fn has_image_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Checks that the settings of this sandbox file allow lithos to run `image` of `release`.
    pub fn check_image(
        &self,
        image: &ReleaseManifestImageRef,
        layout: &ImageBlockLayout,
        release: &SignedReleaseManifest,
    ) -> Result<(), String> {
        let application = &release.manifest.application;
        if layout.is_single_file() && !self.allows_image_files {
            return Err(format!(
                "sandbox {application} does not allow single-file images (squashfs or erofs); set \
                 `image-files: true` in the sandbox"
            ));
        }
        if release
            .manifest
            .ids
            .as_ref()
            .is_some_and(|ids| *ids != self.id_maps)
        {
            return Err(format!(
                "sandbox {application} has different ID maps here than on the node to which {} was uploaded; \
                 set the same `uid-map` and `gid-map` in its sandbox file on all nodes and deploy again",
                release.manifest.version
            ));
        }
        image_dir::check_privileged_files(&self.image_dir, &image.name, layout)?;
        if self.keys.is_empty() {
            return Ok(());
        }
        let signature = image.signature.as_ref();
        let signature = signature.ok_or_else(|| {
            format!("sandbox {application} runs only signed images; sign the image with --sign-key")
        })?;
        let signature = ImageSignature::parse(signature.as_bytes())
            .map_err(|e| format!("the .sig file of the image {e}, or deploy with --sign-key FILE"))?;
        let key = |path: &PathBuf| {
            openssh::parse_public_key(&String::from_utf8_lossy(&read_limited(path).ok()?)).ok()
        };
        let digest = self.keys.iter().filter_map(key).find_map(|key| {
            let digest = signature.verified_digest(&key)?;
            Some(digest.to_string())
        });
        match digest {
            None => Err(format!(
                "sandbox {application} runs only images signed with a key listed under `image-keys` in its \
                 sandbox file; pass such a key with --sign-key"
            )),
            Some(digest) if digest != layout.content_digest() => Err(
                "the .sig file does not match the content of the image; sign the image again by \
                 deploying with --sign-key"
                    .into(),
            ),
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    /// Writes a master file that has the sandbox files in its own directory, instead of in `sandboxes/`.
    fn directories(dir: &TestTempDir) -> LithosDirectories {
        let master = dir.0.join("master.yaml");
        std::fs::write(&master, "sandboxes-dir: .").unwrap();
        LithosDirectories::read(&master)
    }

    #[test]
    fn file_owners_are_translated_to_host_ids() {
        let t = TestTempDir::new();
        let text = "uid-map: [{inside: 0, outside: 310000, count: 2}]";
        std::fs::write(t.0.join("shop.yaml"), text).unwrap();
        let ids = SandboxImageSettings::read_from(&directories(&t), "shop")
            .unwrap()
            .id_maps;
        for (uid, expected) in [
            (1, (310_001, 0o6755)),
            (310_000, (310_000, 0o6755)),
            (2, (NOBODY, 0o2755)),
        ] {
            let mut file = ImageFileExtraAttributes {
                uid,
                gid: 7,
                mode: 0o6755,
                ..ImageFileExtraAttributes::default()
            };
            ids.apply(&mut file);
            assert_eq!(((file.uid, file.mode), file.gid), (expected, 7));
        }
    }

    #[test]
    fn reads_only_image_settings() {
        let t = TestTempDir::new();
        let read = |text: &str| {
            std::fs::write(t.0.join("shop.yaml"), text).unwrap();
            SandboxImageSettings::read_from(&directories(&t), "shop")
        };
        let all = read(
            "image-dir: /srv/shop\nimage-keys: [/etc/release.pub]\nuid-map: [{inside: 0, outside: 1, count: 2}]",
        );
        let all = all.unwrap();
        assert_eq!(
            (all.image_dir, all.keys),
            ("/srv/shop".into(), vec!["/etc/release.pub".into()])
        );
        assert_eq!(
            read("allow-root: true").unwrap().image_dir,
            PathBuf::from("/var/lib/lithos/containers")
        );
        assert!(
            read("image-dir-levels: 2")
                .unwrap_err()
                .contains("nested image directories")
        );
        for invalid in [
            "image-dir: x",
            "image-keys: x",
            "image_keys: [x]",
            "image-dir: [",
            "image-dir-levels: x",
        ] {
            assert!(read(invalid).unwrap_err().contains("shop.yaml: "), "{invalid}");
        }
        assert!(
            SandboxImageSettings::read_from(&directories(&t), "blog")
                .unwrap_err()
                .contains("blog has no sandbox")
        );
    }
}
