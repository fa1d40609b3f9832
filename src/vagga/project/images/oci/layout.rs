//! Reads images from files: a directory in OCI layout (OCI image specification), or the output of `docker
//! save`.

use std::io::Read;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use serde_derive::Deserialize;
use sys::path::ConfinedRootDir;
use vagga_base::failure::VaggaError;
use vagga_base::image_name::{OciDigest, OciPlatform, matches_archive_name};

use super::image::{
    self, FULL_NAME_ANNOTATION, LocalOciImage, OciImageConfig, OciImageIndex, OciManifestOrIndex,
    REF_NAME_ANNOTATION,
};
use super::{MAX_DOCUMENT_BYTES, OciDescriptor};

/// A directory in OCI image layout, or an unpacked `docker save` archive. Symlinks in the directory cannot
/// escape from it.
pub struct OciLayoutDir {
    root: ConfinedRootDir,
}

/// An entry of the `manifest.json` that `docker save` writes.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerSaveManifestEntry {
    config: PathBuf,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

impl OciLayoutDir {
    /// Opens the layout directory at `path`.
    pub fn open(path: &Path) -> Result<OciLayoutDir, VaggaError> {
        let root = ConfinedRootDir::open(path)
            .map_err(|e| VaggaError::new(format!("cannot read {}: {e}", path.display())))?;
        Ok(OciLayoutDir { root })
    }

    /// Loads the image with `tag`, or the only image if no tag is given, and verifies the digests of its
    /// blobs.
    ///
    /// Fails if there is no image, if there are several and no tag is given, if none matches `platform`, or
    /// if a digest is wrong.
    pub fn image(&self, tag: Option<&str>, platform: &OciPlatform) -> Result<LocalOciImage, VaggaError> {
        if self.root.exists("index.json") {
            return self.image_from_index(tag, platform);
        }
        if self.root.exists("manifest.json") {
            return self.image_from_docker_save(tag);
        }
        Err(VaggaError::new(
            "not an OCI layout (index.json) or a `docker save` archive (manifest.json); create the image \
             archive with `docker save` or `skopeo copy`",
        ))
    }

    fn image_from_index(
        &self,
        tag: Option<&str>,
        platform: &OciPlatform,
    ) -> Result<LocalOciImage, VaggaError> {
        let index: OciImageIndex =
            serde_json::from_slice(&self.read(Path::new("index.json"))?).map_err(|e| {
                VaggaError::new(format!(
                    "cannot parse index.json: {e}; the image archive is corrupt, so export it again"
                ))
            })?;
        let mut chosen = self.select_by_tag(&index, tag, platform)?.clone();
        for _ in 0..3 {
            let bytes = self.blob(&chosen)?;
            match OciManifestOrIndex::parse(&bytes)? {
                OciManifestOrIndex::Index(index) => chosen = index.choose(platform)?.clone(),
                OciManifestOrIndex::Manifest(manifest) => {
                    let configuration = OciImageConfig::parse(&self.blob(&manifest.config)?)?;
                    let layers = manifest.layers.iter().map(|l| self.layer(l));
                    return LocalOciImage::new(configuration, layers.collect::<Result<_, _>>()?);
                }
            }
        }
        Err(VaggaError::new(
            "the archive has too many levels of multi-platform indexes; export the image for a single \
             platform, for example with `skopeo copy` without `--all`",
        ))
    }

    /// Selects the entry of `index` whose name annotation matches `tag`. If the entries have no names or
    /// several share the name, `platform` decides among them.
    fn select_by_tag<'i>(
        &self,
        index: &'i OciImageIndex,
        tag: Option<&str>,
        platform: &OciPlatform,
    ) -> Result<&'i OciDescriptor, VaggaError> {
        let matching = |predicate: &dyn Fn(&str) -> bool| -> Vec<&'i OciDescriptor> {
            let all = index.manifests.iter();
            all.filter(|m| names(m).any(predicate)).collect()
        };
        let found = match tag {
            None => index.manifests.iter().collect(),
            Some(tag) => match matching(&|name| name == tag) {
                none if none.is_empty() => matching(&|name| matches_archive_name(tag, name)),
                exact => exact,
            },
        };
        let name = |m: &&OciDescriptor| names(m).next().map(str::to_owned);
        match (tag, found.as_slice()) {
            (_, [only]) => Ok(only),
            (Some(tag), []) => Err(unknown_tag_error(
                tag,
                index.manifests.iter().filter_map(|m| name(&m)),
            )),
            (_, several) if several.iter().all(|m| name(m) == several.first().and_then(name)) => {
                image::choose(several, platform)
            }
            (_, several) => Err(ambiguous_image_error(several.iter().filter_map(name))),
        }
    }

    fn image_from_docker_save(&self, tag: Option<&str>) -> Result<LocalOciImage, VaggaError> {
        let saved: Vec<DockerSaveManifestEntry> =
            serde_json::from_slice(&self.read(Path::new("manifest.json"))?).map_err(|e| {
                VaggaError::new(format!(
                    "cannot parse manifest.json: {e}; the image archive is corrupt, so export it again"
                ))
            })?;
        let tags = |s: &DockerSaveManifestEntry| s.repo_tags.clone().unwrap_or_default();
        let has_tag = |s: &DockerSaveManifestEntry, tag: &str| {
            tags(s).iter().any(|t| t == tag || matches_archive_name(tag, t))
        };
        let chosen = match (tag, saved.as_slice()) {
            (Some(tag), all) => all
                .iter()
                .find(|s| has_tag(s, tag))
                .ok_or_else(|| unknown_tag_error(tag, all.iter().flat_map(tags))),
            (None, [only]) => Ok(only),
            (None, several) => Err(ambiguous_image_error(several.iter().flat_map(tags))),
        }?;
        let configuration = OciImageConfig::parse(&self.read(&chosen.config)?)?;
        let layers = chosen.layers.iter().map(|path| Ok((self.host_path(path)?, None)));
        LocalOciImage::new(configuration, layers.collect::<Result<_, VaggaError>>()?)
    }

    /// Reads a small blob and verifies its digest.
    fn blob(&self, d: &OciDescriptor) -> Result<Vec<u8>, VaggaError> {
        let digest = d.digest()?;
        let bytes = self.read(&blob_path(&digest))?;
        digest.check(&OciDigest::from_bytes(&bytes), "blob")?;
        Ok(bytes)
    }

    /// Verifies a layer's digest and returns the layer's path and digest.
    fn layer(&self, d: &OciDescriptor) -> Result<(PathBuf, Option<OciDigest>), VaggaError> {
        let digest = d.digest()?;
        let path = self.host_path(&blob_path(&digest))?;
        let actual = OciDigest::from_file(&path)
            .map_err(|e| VaggaError::new(format!("cannot read {}: {e}", path.display())))?;
        digest.check(&actual, "layer")?;
        Ok((path, Some(digest)))
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, VaggaError> {
        let fail = |e: std::io::Error| VaggaError::new(format!("cannot read {}: {e}", path.display()));
        let file = self.root.open_read(path).map_err(fail)?;
        let mut bytes = Vec::new();
        file.take(MAX_DOCUMENT_BYTES + 1)
            .read_to_end(&mut bytes)
            .map_err(fail)?;
        if bytes.len() as u64 > MAX_DOCUMENT_BYTES {
            Err(VaggaError::new(format!(
                "{} is larger than {MAX_DOCUMENT_BYTES} bytes, the limit for image metadata; check that the \
                 archive contains a valid OCI or Docker image",
                path.display()
            )))
        } else {
            Ok(bytes)
        }
    }

    /// Returns the host path of a regular file in the layout. Symlinks are resolved within the layout, and
    /// the resulting path is read from `/proc/self/fd`.
    fn host_path(&self, path: &Path) -> Result<PathBuf, VaggaError> {
        let fail = |e: std::io::Error| VaggaError::new(format!("cannot read {}: {e}", path.display()));
        let file = self.root.open_read(path).map_err(fail)?;
        std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).map_err(fail)
    }
}

/// Returns the names of an entry in an OCI image index: the full image name if Docker wrote the entry,
/// followed by the tag.
fn names(entry: &OciDescriptor) -> impl Iterator<Item = &str> {
    let annotations = [FULL_NAME_ANNOTATION, REF_NAME_ANNOTATION].into_iter();
    annotations.filter_map(|key| entry.annotations.get(key).map(String::as_str))
}

fn blob_path(digest: &OciDigest) -> PathBuf {
    Path::new("blobs/sha256").join(digest.hex())
}

fn unknown_tag_error(tag: &str, available: impl Iterator<Item = String>) -> VaggaError {
    VaggaError::new(format!(
        "no image has the tag {tag:?}; available: {}; set `tag` to one of these, as in `!FromImage {{ \
         image: ./app.tar, tag: TAG }}`",
        format_tags(available)
    ))
}

fn ambiguous_image_error(available: impl Iterator<Item = String>) -> VaggaError {
    VaggaError::new(format!("found several images: {}", format_tags(available)))
        .with_hint("select one with `tag:`")
}

fn format_tags(tags: impl Iterator<Item = String>) -> String {
    let tags: Vec<String> = tags.map(|t| format!("{t:?}")).collect();
    if tags.is_empty() {
        "images without a tag".into()
    } else {
        tags.join(", ")
    }
}
