//! Implements `image-cache-url`, which downloads a prebuilt image instead of building it.
//!
//! The archive is untrusted. It must match its checksum or signed manifest, if one is configured. Without
//! either, only local files and HTTPS downloads are accepted, because they cannot be modified in transit.
//!
//! The archive is unpacked into a build directory, using the container's UID and GID maps, and cannot write
//! outside that directory. The directory becomes an image only when unpacking is complete.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};

use common::config::document::symlink_escape_message;
use common::image::architecture;
use sys::path::{ConfinedRootDir, is_escape_error};
use sys::process::ChildWaitStatus;
use vagga_base::archive::{
    ArchiveEntryWriter, ArchiveUnpackOptions, UnpackedFileOwnership, decompress_ahead, unpack_tar,
};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::{self, digest};
use vagga_base::sandbox;

use super::job::ContainerBuildJob;
use super::progress::BuildProgressReporter;
use super::reproducibility;
use crate::config::settings::UnsignedImagePolicy;
use crate::config::{SetupStep, VaggaContainerConfig, VaggaSettings};
use crate::images::files::manifest::{self, PackedImageManifest};
use crate::images::version::ContainerVersionHash;

/// Substitutes the container name and short version hash into an `image-cache-url` template.
pub(super) fn expand_url_template(template: &str, container: &str, short_hash: &str) -> String {
    template
        .replace("${container_name}", container)
        .replace("${short_hash}", short_hash)
}

/// The method used to verify a prebuilt image archive.
#[derive(Debug, PartialEq, Eq)]
enum PrebuiltImageVerifyMethod {
    /// Verify the archive's signed manifest against the keyring at this path.
    SignedManifest(PathBuf),
    /// Compare the archive with this SHA-256 digest, given as lowercase hex.
    Digest(String),
    /// Trust the source, which is a local file or an HTTPS server.
    TrustedSource,
    /// Do not verify the archive (setting `image-cache-unsigned: always`).
    Unverified,
}

impl PrebuiltImageVerifyMethod {
    /// Selects the verification method for the archive at `url`. Fails if the configuration does not allow
    /// using the archive.
    fn for_url(
        config: &VaggaContainerConfig,
        settings: &VaggaSettings,
        project: &Path,
        url: &str,
    ) -> Result<PrebuiltImageVerifyMethod, String> {
        if let Some(path) = &config.image_cache_keyring {
            let keyring = ConfinedRootDir::open(project)
                .and_then(|project_root| project_root.canonicalize_inside(path));
            return keyring
                .map(PrebuiltImageVerifyMethod::SignedManifest)
                .map_err(|e| {
                    if is_escape_error(&e) {
                        symlink_escape_message(path, project)
                    } else {
                        format!("cannot read the keyring {path:?} (image-cache-keyring): {e}")
                    }
                });
        }
        if let Some(keyring) = &settings.image_cache_keyring {
            return Ok(PrebuiltImageVerifyMethod::SignedManifest(keyring.clone()));
        }
        if let Some(digest) = &config.image_cache_sha256 {
            let digest = digest.to_ascii_lowercase();
            let is_valid = digest.len() == 64 && digest.bytes().all(|b| b.is_ascii_hexdigit());
            return if is_valid {
                Ok(PrebuiltImageVerifyMethod::Digest(digest))
            } else {
                Err(
                    "`image-cache-sha256` in vagga.yaml must be 64 hex digits, as printed by \
                     `sha256sum`"
                        .into(),
                )
            };
        }
        match settings.image_cache_unsigned {
            UnsignedImagePolicy::always => Ok(PrebuiltImageVerifyMethod::Unverified),
            UnsignedImagePolicy::https if !url.starts_with("http://") => {
                Ok(PrebuiltImageVerifyMethod::TrustedSource)
            }
            UnsignedImagePolicy::https => Err(format!(
                "{url}: an image downloaded over plain HTTP must be verified; use an https:// URL, or add \
                 `image-cache-sha256` with the checksum of the archive to the container in vagga.yaml"
            )),
            UnsignedImagePolicy::never => Err(format!(
                "{url}: your settings reject unverified images (image-cache-unsigned: never); add \
                 `image-cache-sha256` with the checksum of the archive to the container in vagga.yaml"
            )),
        }
    }
}

impl ContainerBuildJob<'_> {
    /// Downloads and unpacks the image into the build directory. On failure, prints the error and returns
    /// `false` so that the container is built locally.
    pub(super) fn pull(&self, url: &str, version: &ContainerVersionHash) -> Result<bool, VaggaError> {
        let status = sandbox::run(self.ids, || match self.unpack_image(url, &version.short()) {
            Ok(()) => 0,
            Err(e) => {
                common::report!("cannot use the prebuilt image: {e}; building the container locally");
                // Remove the partial image, so that it is not mistaken for an unfinished build.
                if let Err(e) = sys::fs::remove_tree(self.dir) {
                    log::warn!(
                        "cannot remove {:?}: {e}; remove it later with `vagga clean --tmp`",
                        self.dir
                    );
                }
                1
            }
        })?;
        Ok(status == ChildWaitStatus::Exited(0))
    }

    fn unpack_image(&self, url: &str, short_hash: &str) -> Result<(), VaggaError> {
        let settings = &self.project.settings;
        let trust = PrebuiltImageVerifyMethod::for_url(self.config, settings, &self.project.root, url)
            .map_err(VaggaError::new)?;
        let mut timings = self.prepare()?;
        timings.mark("Prepare");
        let mut progress = BuildProgressReporter::new(self.name, 1, self.dir, settings.verbose);
        progress.start_step(&format!("Unpacking image {url}"));
        let archive = self.fetch_image(url, short_hash, &trust, &mut progress)?;
        self.unpack(archive)?;
        // A URL with the version is specific to the host's architecture. A foreign image at such a URL was
        // requested by the container's build steps.
        if !url.contains(short_hash) {
            let root = ConfinedRootDir::open(self.dir.join("root")).with_path("open", self.dir)?;
            manifest::check_architecture(architecture::of_base_system(&root)).map_err(VaggaError::new)?;
        }
        progress.finish_step();
        timings.mark("Unpack image");
        self.index(&mut timings)?;
        timings.mark("Finish");
        self.write_usage_metadata(None)
    }

    /// Downloads, verifies and opens the image archive. The archive is never stored in vagga's download
    /// cache, because other users may be able to write there.
    fn fetch_image(
        &self,
        url: &str,
        short_hash: &str,
        trust: &PrebuiltImageVerifyMethod,
        progress: &mut BuildProgressReporter,
    ) -> Result<File, VaggaError> {
        let project = self.project;
        let client = fetch::DownloadClient::new(&fetch::ProxySettingsSource::from_setting(
            project.settings.proxy_env_vars,
        ));
        let source = PrebuiltImageFetcher {
            // Without a checksum or signature, only the server's identity protects the archive, so redirects
            // must also use HTTPS.
            client: if *trust == PrebuiltImageVerifyMethod::TrustedSource {
                client.https_only()
            } else {
                client
            },
            job: self,
        };
        let (expected, limit) = match trust {
            PrebuiltImageVerifyMethod::SignedManifest(keyring) => {
                let manifest = source.manifest(url, short_hash, keyring)?;
                (Some(manifest.sha256), Some(manifest.size))
            }
            PrebuiltImageVerifyMethod::Digest(digest) => (Some(digest.clone()), None),
            PrebuiltImageVerifyMethod::TrustedSource | PrebuiltImageVerifyMethod::Unverified => (None, None),
        };
        let mut on_progress = |done, total| progress.report_bytes("downloaded", done, total);
        let path = source.file(url, "image.part", limit, &mut on_progress)?;
        let mut file = File::open(&path).with_path("open", &path)?;
        if let Some(expected) = expected {
            let actual = digest::sha256_of_open(&mut file).with_path("read", &path)?;
            if actual != expected {
                return Err(VaggaError::new(format!(
                    "checksum mismatch: expected {expected} but got {actual} ({url}); the download is \
                     corrupt, or the archive was replaced after its checksum was recorded"
                )));
            }
            file.seek(SeekFrom::Start(0)).with_path("read", &path)?;
        }
        Ok(file)
    }

    fn unpack(&self, archive: File) -> Result<(), VaggaError> {
        let path = self.dir.join("root");
        let root = ConfinedRootDir::open(&path).with_path("open", &path)?;
        let options = ArchiveUnpackOptions {
            owners: if self.ids.is_single_id() {
                UnpackedFileOwnership::KeepWherePossible
            } else {
                UnpackedFileOwnership::Keep
            },
            apply_root_metadata: true,
            max_bytes: self.project.settings.max_unpacked_size,
            ..ArchiveUnpackOptions::default()
        };
        ArchiveEntryWriter::new(&root, Path::new("/"), &options)
            .and_then(|writer| unpack_tar(decompress_ahead(archive)?, writer))
            .map_err(|e| VaggaError::new(e.to_string()))?;
        for name in ["image.part", "image.asc"] {
            sys::fs::remove_tree(&self.dir.join(name)).with_path("remove", name)?;
        }
        let mut steps = self.config.setup.iter();
        if steps.any(|step| matches!(step, SetupStep::Copy(copy) if copy.preserve_times)) {
            return Ok(());
        }
        reproducibility::clamp(&root, self.project.settings.source_date_epoch)
            .with_path("set timestamps in", &path)
    }
}

/// Fetches the archive and manifest of a prebuilt image.
struct PrebuiltImageFetcher<'a> {
    client: fetch::DownloadClient,
    job: &'a ContainerBuildJob<'a>,
}

impl PrebuiltImageFetcher<'_> {
    /// Returns a local path for the file at `url`. A local file is used in place. A remote file is downloaded
    /// to `name` in the build directory, and must not be larger than `limit` bytes.
    fn file(
        &self,
        url: &str,
        name: &str,
        limit: Option<u64>,
        progress: fetch::DownloadProgressCallback,
    ) -> Result<PathBuf, VaggaError> {
        let project = self.job.project;
        let to_failure = |e: fetch::FileFetchError| VaggaError::new(e.to_string());
        if let Some(path) = fetch::local_path(url, &project.root, &project.settings.external_volumes) {
            let path = path.map_err(to_failure)?;
            return if path.is_file() {
                Ok(path)
            } else {
                Err(VaggaError::new(format!(
                    "{url}: not a regular file; check that the image archive exists at this path"
                )))
            };
        }
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(VaggaError::new(format!(
                "{url}: expected an http:// or https:// URL, or a file path (./… or /volumes/NAME/…)"
            )));
        }
        let path = self.job.dir.join(name);
        self.client
            .download(url, &path, false, limit, progress)
            .map_err(to_failure)?;
        Ok(path)
    }

    fn manifest(
        &self,
        url: &str,
        short_hash: &str,
        keyring: &Path,
    ) -> Result<PackedImageManifest, VaggaError> {
        let limit = Some(manifest::MAX_MANIFEST_BYTES);
        let file = self.file(&manifest::manifest_url(url), "image.asc", limit, &mut |_, _| ())?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        let manifest = PackedImageManifest::read_signed(&file, keyring.to_path_buf(), &path, self.job.dir);
        let manifest = manifest.map_err(VaggaError::new)?;
        manifest
            .check(self.job.name, short_hash)
            .map_err(VaggaError::new)?;
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use sys::fs::LockedTempDir;

    use super::*;

    #[test]
    fn template_is_filled_in() {
        assert_eq!(
            expand_url_template("./img/${container_name}.${short_hash}.tar.xz", "x", "0123abcd"),
            "./img/x.0123abcd.tar.xz"
        );
    }

    #[test]
    fn selects_verification_method_from_config() {
        let project = LockedTempDir::new(&std::env::temp_dir(), "vagga-pull").unwrap();
        let mut config = crate::testing::container();
        let mut settings = VaggaSettings::default();
        let method_for = |config: &VaggaContainerConfig, settings: &VaggaSettings, url: &str| {
            PrebuiltImageVerifyMethod::for_url(config, settings, project.path(), url).map_err(|e| {
                assert!(e.contains("image-cache-"), "{e}");
            })
        };
        assert_eq!(
            method_for(&config, &settings, "https://h/a"),
            Ok(PrebuiltImageVerifyMethod::TrustedSource)
        );
        assert_eq!(
            method_for(&config, &settings, "./a"),
            Ok(PrebuiltImageVerifyMethod::TrustedSource)
        );
        assert_eq!(method_for(&config, &settings, "http://h/a"), Err(()));
        settings.image_cache_unsigned = UnsignedImagePolicy::never;
        assert_eq!(method_for(&config, &settings, "https://h/a"), Err(()));
        settings.image_cache_unsigned = UnsignedImagePolicy::always;
        assert_eq!(
            method_for(&config, &settings, "http://h/a"),
            Ok(PrebuiltImageVerifyMethod::Unverified)
        );
        config.image_cache_sha256 = Some("AB".repeat(32));
        assert_eq!(
            method_for(&config, &settings, "http://h/a"),
            Ok(PrebuiltImageVerifyMethod::Digest("ab".repeat(32)))
        );
        config.image_cache_sha256 = Some("abc".into());
        assert_eq!(method_for(&config, &settings, "http://h/a"), Err(()));
        settings.image_cache_keyring = Some("/k".into());
        assert_eq!(
            method_for(&config, &settings, "http://h/a"),
            Ok(PrebuiltImageVerifyMethod::SignedManifest("/k".into()))
        );
        let keyring = project.path().canonicalize().unwrap().join("team.asc");
        config.image_cache_keyring = Some("team.asc".into());
        assert_eq!(method_for(&config, &settings, "./a"), Err(()));
        std::fs::write(&keyring, "").unwrap();
        assert_eq!(
            method_for(&config, &settings, "./a"),
            Ok(PrebuiltImageVerifyMethod::SignedManifest(keyring))
        );
        std::os::unix::fs::symlink("/etc/passwd", project.path().join("link")).unwrap();
        config.image_cache_keyring = Some("link".into());
        let e = PrebuiltImageVerifyMethod::for_url(&config, &settings, project.path(), "./a").unwrap_err();
        assert!(e.contains("points outside"), "{e}");
    }
}
