//! The `!FromImage` build step, which uses a Docker or OCI image as the base.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::sys::fs::Scratch;
use crate::sys::path::Root;
use crate::vagga::archive::Owners;
use crate::vagga::build::dockerfile::alone;
use crate::vagga::build::step::archives::unpack::{self, in_project};
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, IoContext, VersionError};
use crate::vagga::fetch;
use crate::vagga::oci::{self, Configuration, Image, Known, Layout, Name, Platform, Registry, MAX_DOCUMENT};
use crate::vagga::storage::Startup;

keys! {
    /// Uses a Docker or OCI image as the base.
    #[scalar(image)]
    pub struct FromImage {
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

impl BuildStep for FromImage {
    /// Hashes the archive's checksum if one is configured, and otherwise the image name. For an image
    /// directory, also hashes the index file, which identifies all of its contents.
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        match &self.sha256 {
            Some(digest) => e.field("hash", digest),
            None => e.field("image", &self.image),
        }
        e.opt("tag", &self.tag);
        e.opt("platform", &self.platform);
        self.hash_index(e)
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let platform = self
            .platform
            .as_deref()
            .map_or(Ok(Platform::host()), Platform::parse)?;
        let registry = b.project.settings.image_registry.clone();
        match oci::is_file(&self.image) {
            true => self.unpack_file(b, &self.image, &platform)?,
            false => {
                let places = Known::of_host().places(&self.image, registry.as_deref())?;
                let image = from_registries(b, &places, &platform)?;
                unpack_image(b, &image)?;
            }
        }
        b.refresh_resolver()
    }

    /// Earlier vagga versions dropped the image's entry point (revision 0) and its volumes (revision 1).
    fn revision(&self) -> u32 {
        2
    }

    fn title(&self) -> String {
        self.image.clone()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        in_project(&self.image).into_iter().collect()
    }

    fn spares_project(&self) -> bool {
        true
    }
}

impl FromImage {
    /// Hashes the index of an image that is stored in a host directory. The index contains the digests of all
    /// other files.
    fn hash_index(&self, e: &mut Encoder) -> Result<(), VersionError> {
        let volumes = &e.project.settings.external_volumes;
        let Some(path) = fetch::local_path(&self.image, &e.project.root, volumes) else {
            return Ok(());
        };
        let path = path.map_err(|error| VersionError::failed(error.0))?;
        if !path.is_dir() {
            if let Some(path) = in_project(&self.image).filter(|_| self.sha256.is_none()) {
                e.beside(|e| e.project_file("image", &path));
            }
            return Ok(());
        }
        let read = |name: &str| Root::open(&path)?.open_read(name);
        let mut text = Vec::new();
        read("index.json")
            .or_else(|_| read("manifest.json"))
            .and_then(|index| index.take(MAX_DOCUMENT).read_to_end(&mut text))
            .map_err(|error| {
                VersionError::missing_or_failed(format_args!("image {:?}", self.image), &error)
            })?;
        e.field("index", oci::Digest::of(&text).to_string());
        Ok(())
    }

    /// Unpacks an image from a directory or an archive. A directory is read in place. An archive is first
    /// extracted to a temporary directory in the cache.
    fn unpack_file(&self, b: &mut Builder, address: &str, platform: &Platform) -> Result<(), Failure> {
        let urls = [address.to_owned()];
        let remote = !address.starts_with(['.', '/']);
        if remote && self.sha256.is_none() {
            return Err(Failure::new(format!(
                "{address}: an image archive downloaded from a URL requires a checksum"
            ))
            .with_hint("add `sha256:` with the SHA-256 checksum of the archive"));
        }
        if let Some(dir) = b.directory_at(address)? {
            let image = Layout::open(&dir)?.image(self.tag.as_deref(), platform);
            return unpack_image(b, &image.map_err(|e| e.about(address))?);
        }
        let file = b.fetch(&urls, self.sha256.as_deref())?;
        let scratch = scratch(&b.storage.cache)?;
        self.unpack_archive(b, &file, scratch.path(), platform)
            .map_err(|e| e.about(address))
    }

    fn unpack_archive(
        &self,
        b: &mut Builder,
        file: &Path,
        scratch: &Path,
        platform: &Platform,
    ) -> Result<(), Failure> {
        let dir = Root::open(scratch).at("open", scratch)?;
        unpack::tar_beside(&dir, file, b.project.settings.max_unpacked_size)?;
        let image = Layout::open(scratch)?.image(self.tag.as_deref(), platform)?;
        unpack_image(b, &image)
    }
}

/// Pulls the image from the first candidate that has it. If all fail, returns the error of the last
/// candidate, which is the image that the user named.
fn from_registries(b: &mut Builder, places: &[Name], platform: &Platform) -> Result<Image, Failure> {
    let mut failure = Failure::new(
        "no registry is configured for this image; include the registry host in the image name, or \
         set `image-registry` in ~/.vagga.yaml",
    );
    for name in places {
        match from_registry(b, name, platform) {
            Ok(image) => return Ok(image),
            Err(e) => failure = e,
        }
        log::info!("{name}: {}", failure.message);
    }
    Err(failure)
}

fn from_registry(b: &mut Builder, name: &Name, platform: &Platform) -> Result<Image, Failure> {
    let cache = b.storage.cache.clone();
    let proxies = b.project.settings.proxy_env_vars;
    let mut registry = Registry::new(proxies, name);
    let behind = name.behind();
    let (manifest, configuration) = match (registry.resolve(platform), &behind) {
        (Err(e), Some(behind)) if registry.is_none() => {
            registry = Registry::new(proxies, behind);
            // If the fallback is not a registry either, report the original error.
            registry
                .resolve(platform)
                .map_err(|other| if registry.is_none() { e } else { other })?
        }
        (found, _) => found?,
    };
    let progress = &mut b.progress;
    let mut show = |done, total| progress.bytes("downloaded", done, total);
    registry.layers(&manifest, configuration, &cache, &mut show)
}

/// Creates a temporary directory in the cache for this process.
fn scratch(cache: &Path) -> Result<Scratch, Failure> {
    let dir = cache.join("oci");
    fs::create_dir_all(&dir).at("create directory", &dir)?;
    Scratch::new(&dir, "unpack").at("create a temporary directory in", &dir)
}

fn unpack_image(b: &mut Builder, image: &Image) -> Result<(), Failure> {
    let owners = match b.ids.is_single() {
        true => Owners::KeepWherePossible,
        false => Owners::Keep,
    };
    let limit = b.project.settings.max_unpacked_size;
    // Unmount `/run` and `/work` first: the image's files under these paths belong in the image and must not
    // be written to the project.
    let done = alone(b, |b| oci::unpack(image, &b.root, owners, limit))?;
    unpack::report_devices(b, done.devices);
    take_configuration(b, &image.configuration);
    Ok(())
}

/// Applies the image's configuration. Its environment variables apply to later steps and to commands. Its
/// startup settings are saved for `run: !Image`.
fn take_configuration(b: &mut Builder, configuration: &Configuration) {
    let environ = configuration.environ();
    b.environ.extend(environ.clone());
    b.state.image_environ.extend(environ);
    let from = &configuration.config;
    if !from.on_build.is_empty() {
        let text = from.on_build.join("; ");
        b.progress.warn(&format!(
            "the base image has ONBUILD instructions, which are not run here; add them to your \
             Dockerfile, or add equivalent steps after !FromImage: {text}"
        ));
    }
    b.state.startup = Startup {
        entrypoint: from.entrypoint.clone(),
        command: from.cmd.clone(),
        work_dir: from.working_dir.clone(),
        user: from.user.clone(),
        ..Startup::default()
    };
    for path in from.volumes.iter().flat_map(|volumes| volumes.keys()) {
        b.state.startup.add_volume(path);
    }
}
