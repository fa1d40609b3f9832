//! The `!FromImage` build step, which uses a Docker or OCI image as the base.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use sys::fs::LockedTempDir;
use sys::path::ConfinedRootDir;
use vagga_base::archive::UnpackedFileOwnership;
use vagga_base::fetch;
use vagga_base::image_name::{self, OciDigest, OciPlatform};

use crate::config::VaggaSettings;
use crate::config::project::ImagePull;
use crate::images::build::dockerfile::without_project_mounts;
use crate::images::build::step::archives::unpack::{self, in_project};
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};
use crate::images::oci::{
    self, ImageLookup, LocalOciImage, MAX_DOCUMENT_BYTES, OciImageConfig, OciLayoutDir,
};

keys! {
    /// Uses a Docker or OCI image as the base.
    #[scalar(image)]
    pub struct FromImageStep {
        /// Registry image (`HOST/NAME:TAG`), local path that starts with `./` or `/volumes/`, or URL of an
        /// image archive.
        image: String,
        /// Expected SHA-256 checksum of the archive.
        sha256: Option<String>,
        /// Selects an image when the directory or archive contains several.
        tag: Option<String>,
        /// Platform, as `linux/ARCHITECTURE`. Defaults to the host's platform.
        platform: Option<String>,
    }
}

impl BuildStep for FromImageStep {
    /// Adds the base image to the container's version hash: its archive's checksum if one is configured, and
    /// otherwise its name. For an image stored in a directory, also adds the index file, which identifies all
    /// of the image's contents.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        match &self.sha256 {
            Some(digest) => e.field("hash", digest),
            None => e.field("image", &self.image),
        }
        e.opt("tag", &self.tag);
        e.opt("platform", &self.platform);
        let pin = e
            .project
            .image_pins
            .get(&self.image)
            .filter(|pin| pin.is_versioned);
        e.opt("digest", &pin.map(|pin| &pin.image.digest));
        self.hash_index(e)
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        self.unpack(b).map(drop)
    }

    /// Returns the implementation revision, which is part of the layer cache key so that layers cached by
    /// older vagga versions are not reused. Earlier revisions lost parts of the image's configuration.
    fn revision(&self) -> u32 {
        3
    }

    fn title(&self) -> String {
        self.image.clone()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        in_project(&self.image).into_iter().collect()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}

impl FromImageStep {
    /// Makes the image the base of the build, and returns its configuration.
    pub(super) fn unpack(&self, b: &mut ImageBuilder) -> Result<OciImageConfig, VaggaError> {
        let configuration = if image_name::is_file(&self.image) {
            self.unpack_file(b, &self.image, &self.oci_platform()?)?
        } else {
            let image = self.pull(b)?;
            unpack_image(b, image)?
        };
        b.refresh_resolver()?;
        Ok(configuration)
    }

    fn oci_platform(&self) -> Result<OciPlatform, VaggaError> {
        self.platform
            .as_deref()
            .map_or(Ok(OciPlatform::target()), OciPlatform::parse)
    }

    /// Returns the request for the image that the reference currently names.
    pub fn lookup<'a>(&'a self, settings: &'a VaggaSettings) -> Result<ImageLookup<'a>, VaggaError> {
        Ok(ImageLookup {
            reference: &self.image,
            digest: None,
            platform: self.oci_platform()?,
            default_registry: settings.image_registry.as_deref(),
            uses_proxies: settings.proxy_env_vars,
        })
    }

    /// Downloads the image, with the digest that a deployment has pinned, and records that digest.
    fn pull(&self, b: &mut ImageBuilder) -> Result<LocalOciImage, VaggaError> {
        let (project, cache) = (b.project, b.storage.cache.clone());
        let pin = project.image_pins.get(&self.image);
        let lookup = ImageLookup {
            digest: pin.map(|pin| OciDigest::parse(&pin.image.digest)).transpose()?,
            ..self.lookup(&project.settings)?
        };
        let mut report_progress = |done, total| b.progress.report_bytes("downloaded", done, total);
        let pulled = lookup.find(&mut |registry, image| {
            let resolved = image.resolved_today();
            let local =
                registry.fetch_layers(&image.manifest, image.configuration, &cache, &mut report_progress);
            Ok((local?, resolved))
        });
        let (local, image) = pulled.map_err(|failure| match pin {
            Some(_) => failure.or_hint(
                "the running release pins this digest. If the registry has dropped it, deploy from a checkout \
                 that has the image, or update it with `vagga deploy --on APP --pull SERVICE`",
            ),
            None => failure,
        })?;
        let pull = pin.cloned().unwrap_or(ImagePull {
            image,
            is_versioned: false,
        });
        b.state.pulls.insert(self.image.clone(), pull);
        Ok(local)
    }

    /// Adds the index file of an OCI image that is stored in a host directory to the container's version
    /// hash. The index contains the digests of all other files of the image.
    fn hash_index(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let volumes = &e.project.settings.external_volumes;
        let Some(path) = fetch::local_path(&self.image, &e.project.root, volumes) else {
            return Ok(());
        };
        let path = path.map_err(|error| VersionHashError::failed(error.to_string()))?;
        if !path.is_dir() {
            let archive = in_project(&self.image).filter(|_| self.sha256.is_none());
            if let Some(file) = archive.and_then(|path| e.open(&path).ok()) {
                e.extra_file(file);
            }
            return Ok(());
        }
        let read = |name: &str| ConfinedRootDir::open(&path)?.open_read(name);
        let mut text = Vec::new();
        read("index.json")
            .or_else(|_| read("manifest.json"))
            .and_then(|index| index.take(MAX_DOCUMENT_BYTES).read_to_end(&mut text))
            .map_err(|error| {
                VersionHashError::missing_or_failed(format_args!("image {:?}", self.image), &error)
            })?;
        e.field("index", OciDigest::from_bytes(&text).to_string());
        Ok(())
    }

    /// Unpacks an image from a directory or an archive. A directory is read in place. An archive is first
    /// extracted to a temporary directory in the cache.
    fn unpack_file(
        &self,
        b: &mut ImageBuilder,
        address: &str,
        platform: &OciPlatform,
    ) -> Result<OciImageConfig, VaggaError> {
        let urls = [address.to_owned()];
        let remote = !address.starts_with(['.', '/']);
        if remote && self.sha256.is_none() {
            return Err(VaggaError::new(format!(
                "the image archive downloaded from {address} requires a checksum"
            ))
            .with_hint("add `sha256:` with the SHA-256 checksum of the archive"));
        }
        if let Some(dir) = b.local_source_dir(address)? {
            let image = OciLayoutDir::open(&dir)?.image(self.tag.as_deref(), platform);
            return unpack_image(b, image.map_err(|e| e.with_context(address))?);
        }
        let file = b.fetch(&urls, self.sha256.as_deref())?;
        let scratch = create_scratch_dir(&b.storage.cache)?;
        self.unpack_archive(b, &file, scratch.path(), platform)
            .map_err(|e| e.with_context(address))
    }

    fn unpack_archive(
        &self,
        b: &mut ImageBuilder,
        file: &Path,
        scratch: &Path,
        platform: &OciPlatform,
    ) -> Result<OciImageConfig, VaggaError> {
        let dir = ConfinedRootDir::open(scratch).with_path("open", scratch)?;
        unpack::tar_outside_root(&dir, file, b.project.settings.max_unpacked_size)?;
        let image = OciLayoutDir::open(scratch)?.image(self.tag.as_deref(), platform)?;
        unpack_image(b, image)
    }
}

/// Creates a temporary directory in the cache for this process.
fn create_scratch_dir(cache: &Path) -> Result<LockedTempDir, VaggaError> {
    let dir = cache.join("oci");
    fs::create_dir_all(&dir).with_path("create directory", &dir)?;
    LockedTempDir::new(&dir, "unpack").with_path("create a temporary directory in", &dir)
}

fn unpack_image(b: &mut ImageBuilder, image: LocalOciImage) -> Result<OciImageConfig, VaggaError> {
    let owners = if b.ids.is_single_id() {
        UnpackedFileOwnership::KeepWherePossible
    } else {
        UnpackedFileOwnership::Keep
    };
    let limit = b.project.settings.max_unpacked_size;
    // Unmount `/run` and `/work` first: the image's files under these paths belong in the image and must not
    // be written to the project.
    let stats = without_project_mounts(b, |b| oci::unpack(&image, &b.root, owners, limit))?;
    unpack::report_devices(b, stats.devices);
    apply_image_config(b, &image.configuration);
    Ok(image.configuration)
}

/// Applies the configuration of the base image to the build. Its environment variables apply to later build
/// steps and to commands run in the container. Its startup settings, such as the entry point, are saved for
/// commands that are defined with `run: !Image`.
fn apply_image_config(b: &mut ImageBuilder, configuration: &OciImageConfig) {
    let environ = configuration.environ();
    b.environ.extend(environ.clone());
    b.state.image_environ.extend(environ);
    b.state.startup = configuration.config.clone().into_startup();
}
