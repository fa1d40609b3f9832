//! Implements `image-cache-url`, which downloads a prebuilt image instead of building it.
//!
//! The archive is untrusted. It must match its checksum or signed manifest, if one is configured. Without
//! either, only local files and HTTPS downloads are accepted, because they cannot be modified in transit.
//!
//! The confined writer unpacks the archive with the container's ID maps into a build directory, which becomes
//! an image only when it is complete.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::job::Job;
use super::progress::Progress;
use super::settle;
use crate::config::document::outside;
use crate::sys::path::{leads_out, Root};
use crate::sys::process::Status;
use crate::vagga::archive::{decompress_ahead, unpack_tar, Options, Owners, Writer};
use crate::vagga::config::settings::Unsigned;
use crate::vagga::config::{Container, Settings, Step};
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::fetch::{self, digest};
use crate::vagga::image::manifest::{self, Manifest};
use crate::vagga::sandbox;
use crate::vagga::version::Version;

/// Substitutes the container name and short version hash into an `image-cache-url` template.
pub(super) fn address(template: &str, container: &str, short_hash: &str) -> String {
    template
        .replace("${container_name}", container)
        .replace("${short_hash}", short_hash)
}

/// The method used to verify a prebuilt image archive.
#[derive(Debug, PartialEq, Eq)]
enum Trust {
    /// Verify the archive's signed manifest against the keyring at this path.
    Signature(PathBuf),
    /// Compare the archive with this SHA-256 digest, given as lowercase hex.
    Digest(String),
    /// Trust the source, which is a local file or an HTTPS server.
    Source,
    /// Do not verify the archive (setting `image-cache-unsigned: always`).
    Blind,
}

impl Trust {
    /// Selects the verification method for the archive at `url`. Fails if the configuration does not allow
    /// using the archive.
    fn of(config: &Container, settings: &Settings, project: &Path, url: &str) -> Result<Trust, String> {
        if let Some(path) = &config.image_cache_keyring {
            let keyring = Root::open(project).and_then(|top| top.path_inside(path));
            return keyring.map(Trust::Signature).map_err(|e| match leads_out(&e) {
                true => outside(path, project),
                false => format!("cannot read the keyring {path:?} (image-cache-keyring): {e}"),
            });
        }
        if let Some(keyring) = &settings.image_cache_keyring {
            return Ok(Trust::Signature(keyring.clone()));
        }
        if let Some(digest) = &config.image_cache_sha256 {
            let digest = digest.to_ascii_lowercase();
            let right = digest.len() == 64 && digest.bytes().all(|b| b.is_ascii_hexdigit());
            return match right {
                true => Ok(Trust::Digest(digest)),
                false => Err("image-cache-sha256 must be 64 hex digits".into()),
            };
        }
        match settings.image_cache_unsigned {
            Unsigned::always => Ok(Trust::Blind),
            Unsigned::https if !url.starts_with("http://") => Ok(Trust::Source),
            Unsigned::https => Err(format!(
                "{url}: an image downloaded over plain HTTP must be verified; set image-cache-keyring or \
                 image-cache-sha256 (or image-cache-unsigned: always in your settings)"
            )),
            Unsigned::never => Err(format!(
                "{url}: your settings reject unverified images (image-cache-unsigned: never); set \
                 image-cache-keyring or image-cache-sha256"
            )),
        }
    }
}

impl Job<'_> {
    /// Downloads and unpacks the image into the build directory. On failure, prints the error and returns
    /// `false` so that the container is built locally.
    pub(super) fn pull(&self, url: &str, version: &Version) -> Result<bool, Failure> {
        let status = sandbox::run(self.ids, || match self.unpack_image(url, &version.short()) {
            Ok(()) => 0,
            Err(e) => {
                crate::tell!("cannot use the prebuilt image: {e}; building the container locally");
                // Remove the partial image, so that it is not mistaken for an unfinished build.
                if let Err(e) = crate::sys::fs::remove_tree(self.dir) {
                    log::warn!(
                        "cannot remove {:?}: {e}; remove it later with `vagga _clean --tmp`",
                        self.dir
                    );
                }
                1
            }
        })?;
        Ok(status == Status::Exited(0))
    }

    fn unpack_image(&self, url: &str, short_hash: &str) -> Result<(), Failure> {
        let settings = &self.project.settings;
        let trust = Trust::of(self.config, settings, &self.project.root, url).map_err(Failure::new)?;
        let mut timings = self.prepare()?;
        timings.mark("Prepare");
        let mut progress = Progress::new(self.name, 1, self.dir, settings.verbose);
        progress.step(&format!("Unpacking image {url}"));
        let archive = self.fetch_image(url, short_hash, &trust, &mut progress)?;
        self.unpack(archive)?;
        progress.done();
        timings.mark("Unpack image");
        self.index(&mut timings)?;
        timings.mark("Finish");
        self.last_use()
    }

    /// Downloads, verifies and opens the image archive. It is never stored in the cache, which other users
    /// may be able to write to.
    fn fetch_image(
        &self,
        url: &str,
        short_hash: &str,
        trust: &Trust,
        progress: &mut Progress,
    ) -> Result<File, Failure> {
        let project = self.project;
        let client = fetch::Client::new(&fetch::Proxies::by_setting(project.settings.proxy_env_vars));
        let source = Source {
            // If trust depends only on the server's identity, redirects must also use HTTPS.
            client: if *trust == Trust::Source {
                client.https_only()
            } else {
                client
            },
            job: self,
        };
        let (expected, limit) = match trust {
            Trust::Signature(keyring) => {
                let manifest = source.manifest(url, short_hash, keyring)?;
                (Some(manifest.sha256), Some(manifest.size))
            }
            Trust::Digest(digest) => (Some(digest.clone()), None),
            Trust::Source | Trust::Blind => (None, None),
        };
        let mut show = |done, total| progress.bytes("downloaded", done, total);
        let path = source.file(url, "image.part", limit, &mut show)?;
        let mut file = File::open(&path).at("open", &path)?;
        if let Some(expected) = expected {
            let found = digest::sha256_of_open(&mut file).at("read", &path)?;
            if found != expected {
                return Err(Failure::new(format!(
                    "checksum mismatch: expected {expected} but got {found} ({url}); the download is \
                     corrupt, or the expected checksum (from the signed manifest or image-cache-sha256) \
                     is out of date"
                )));
            }
            file.seek(SeekFrom::Start(0)).at("read", &path)?;
        }
        Ok(file)
    }

    fn unpack(&self, archive: File) -> Result<(), Failure> {
        let path = self.dir.join("root");
        let root = Root::open(&path).at("open", &path)?;
        let options = Options {
            owners: match self.ids.is_single() {
                true => Owners::KeepWherePossible,
                false => Owners::Keep,
            },
            top: true,
            limit: self.project.settings.max_unpacked_size,
            ..Options::default()
        };
        Writer::new(&root, Path::new("/"), &options)
            .and_then(|writer| unpack_tar(decompress_ahead(archive)?, writer))
            .map_err(|e| Failure::new(e.to_string()))?;
        for name in ["image.part", "image.asc"] {
            crate::sys::fs::remove_tree(&self.dir.join(name)).at("remove", name)?;
        }
        let mut steps = self.config.setup.iter();
        if steps.any(|step| matches!(step, Step::Copy(copy) if copy.preserve_times)) {
            return Ok(());
        }
        settle::clamp(&root, self.project.settings.source_date_epoch).at("set timestamps in", &path)
    }
}

/// Fetches the archive and manifest of a prebuilt image.
struct Source<'a> {
    client: fetch::Client,
    job: &'a Job<'a>,
}

impl Source<'_> {
    /// Returns the path of the file at `url`. A local file is used in place. A remote file of at most `limit`
    /// bytes is downloaded to `name` in the build directory.
    fn file(
        &self,
        url: &str,
        name: &str,
        limit: Option<u64>,
        progress: fetch::OnProgress,
    ) -> Result<PathBuf, Failure> {
        let project = self.job.project;
        let refused = |e: fetch::FetchError| Failure::new(e.to_string());
        if let Some(path) = fetch::local_path(url, &project.root, &project.settings.external_volumes) {
            let path = path.map_err(refused)?;
            return match path.is_file() {
                true => Ok(path),
                false => Err(Failure::new(format!(
                    "{url}: not a regular file; check that the image archive exists at this path"
                ))),
            };
        }
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(Failure::new(format!(
                "{url}: expected an http:// or https:// URL, or a file path (./… or /volumes/NAME/…)"
            )));
        }
        let path = self.job.dir.join(name);
        self.client
            .download(url, &path, false, limit, progress)
            .map_err(refused)?;
        Ok(path)
    }

    fn manifest(&self, url: &str, short_hash: &str, keyring: &Path) -> Result<Manifest, Failure> {
        let limit = Some(manifest::MANIFEST_MAX);
        let file = self.file(&manifest::address(url), "image.asc", limit, &mut |_, _| ())?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        let manifest = Manifest::signed(&file, keyring.to_path_buf(), &path, self.job.dir);
        let manifest = manifest.map_err(Failure::new)?;
        manifest.check(self.job.name, short_hash).map_err(Failure::new)?;
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::Scratch;

    #[test]
    fn template_is_filled_in() {
        assert_eq!(
            address("./img/${container_name}.${short_hash}.tar.xz", "x", "0123abcd"),
            "./img/x.0123abcd.tar.xz"
        );
    }

    #[test]
    fn what_an_archive_must_prove() {
        let project = Scratch::new(&std::env::temp_dir(), "vagga-pull").unwrap();
        let mut config = crate::vagga::config::samples::container();
        let mut settings = Settings::default();
        let of = |config: &Container, settings: &Settings, url: &str| {
            Trust::of(config, settings, project.path(), url).map_err(|e| {
                assert!(e.contains("image-cache-"), "{e}");
            })
        };
        assert_eq!(of(&config, &settings, "https://h/a"), Ok(Trust::Source));
        assert_eq!(of(&config, &settings, "./a"), Ok(Trust::Source));
        assert_eq!(of(&config, &settings, "http://h/a"), Err(()));
        settings.image_cache_unsigned = Unsigned::never;
        assert_eq!(of(&config, &settings, "https://h/a"), Err(()));
        settings.image_cache_unsigned = Unsigned::always;
        assert_eq!(of(&config, &settings, "http://h/a"), Ok(Trust::Blind));
        config.image_cache_sha256 = Some("AB".repeat(32));
        assert_eq!(
            of(&config, &settings, "http://h/a"),
            Ok(Trust::Digest("ab".repeat(32)))
        );
        config.image_cache_sha256 = Some("abc".into());
        assert_eq!(of(&config, &settings, "http://h/a"), Err(()));
        settings.image_cache_keyring = Some("/k".into());
        assert_eq!(
            of(&config, &settings, "http://h/a"),
            Ok(Trust::Signature("/k".into()))
        );
        let keyring = project.path().canonicalize().unwrap().join("team.asc");
        config.image_cache_keyring = Some("team.asc".into());
        assert_eq!(of(&config, &settings, "./a"), Err(()));
        std::fs::write(&keyring, "").unwrap();
        assert_eq!(of(&config, &settings, "./a"), Ok(Trust::Signature(keyring)));
        std::os::unix::fs::symlink("/etc/passwd", project.path().join("link")).unwrap();
        config.image_cache_keyring = Some("link".into());
        let e = Trust::of(&config, &settings, project.path(), "./a").unwrap_err();
        assert!(e.contains("points outside"), "{e}");
    }
}
