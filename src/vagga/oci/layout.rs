//! Reads images from files: a directory in OCI layout (OCI image specification), or the output of `docker
//! save`.

use std::io::Read;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use serde_derive::Deserialize;

use super::image::{self, Configuration, Document, Image, Index, Platform, FULL_NAME, REF_NAME};
use super::name::means;
use super::{Descriptor, Digest, MAX_DOCUMENT};
use crate::sys::path::Root;
use crate::vagga::failure::Failure;

/// A directory that contains an image. Symlinks in it cannot escape the directory.
pub struct Layout {
    root: Root,
}

/// An entry of the `manifest.json` that `docker save` writes.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: PathBuf,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

impl Layout {
    /// Opens the layout directory at `path`.
    pub fn open(path: &Path) -> Result<Layout, Failure> {
        let root = Root::open(path).map_err(|e| Failure::new(format!("{}: {e}", path.display())))?;
        Ok(Layout { root })
    }

    /// Loads the image with `tag`, or the only image if no tag is given, and verifies the digests of its
    /// blobs.
    ///
    /// Fails if there is no image, if there are several and no tag is given, if none matches `platform`, or
    /// if a digest is wrong.
    pub fn image(&self, tag: Option<&str>, platform: &Platform) -> Result<Image, Failure> {
        if self.root.exists("index.json") {
            return self.image_of_index(tag, platform);
        }
        if self.root.exists("manifest.json") {
            return self.image_of_docker(tag);
        }
        Err(Failure::new(
            "not an OCI layout (index.json) or a `docker save` archive (manifest.json); create the image \
             archive with `docker save` or `skopeo copy`",
        ))
    }

    fn image_of_index(&self, tag: Option<&str>, platform: &Platform) -> Result<Image, Failure> {
        let index: Index = serde_json::from_slice(&self.read(Path::new("index.json"))?).map_err(|e| {
            Failure::new(format!(
                "cannot parse index.json: {e}; the image archive is corrupt, so export it again"
            ))
        })?;
        let mut chosen = self.by_tag(&index, tag, platform)?.clone();
        for _ in 0..3 {
            let bytes = self.blob(&chosen)?;
            match Document::parse(&bytes)? {
                Document::Index(index) => chosen = index.choose(platform)?.clone(),
                Document::Manifest(manifest) => {
                    let configuration = Configuration::parse(&self.blob(&manifest.config)?)?;
                    let layers = manifest.layers.iter().map(|l| self.layer(l));
                    return Image::new(configuration, layers.collect::<Result<_, _>>()?);
                }
            }
        }
        Err(Failure::new(
            "image indexes are nested too deeply; export the image for a single platform, for example \
             with `skopeo copy` without `--all`",
        ))
    }

    /// Selects an entry of `index` by the name in its annotations. Entries that are unnamed or share a name
    /// are selected by platform.
    fn by_tag<'i>(
        &self,
        index: &'i Index,
        tag: Option<&str>,
        platform: &Platform,
    ) -> Result<&'i Descriptor, Failure> {
        let having = |fits: &dyn Fn(&str) -> bool| -> Vec<&'i Descriptor> {
            let all = index.manifests.iter();
            all.filter(|m| names(m).any(fits)).collect()
        };
        let found = match tag {
            None => index.manifests.iter().collect(),
            Some(tag) => match having(&|name| name == tag) {
                none if none.is_empty() => having(&|name| means(tag, name)),
                exact => exact,
            },
        };
        let name = |m: &&Descriptor| names(m).next().map(str::to_owned);
        match (tag, found.as_slice()) {
            (_, [only]) => Ok(only),
            (Some(tag), []) => Err(no_tag(tag, index.manifests.iter().filter_map(|m| name(&m)))),
            (_, several) if several.iter().all(|m| name(m) == several.first().and_then(name)) => {
                image::choose(several, platform)
            }
            (_, several) => Err(several_tags(several.iter().filter_map(name))),
        }
    }

    fn image_of_docker(&self, tag: Option<&str>) -> Result<Image, Failure> {
        let saved: Vec<Saved> =
            serde_json::from_slice(&self.read(Path::new("manifest.json"))?).map_err(|e| {
                Failure::new(format!(
                    "cannot parse manifest.json: {e}; the image archive is corrupt, so export it again"
                ))
            })?;
        let tags = |s: &Saved| s.repo_tags.clone().unwrap_or_default();
        let fits = |s: &Saved, tag: &str| tags(s).iter().any(|t| t == tag || means(tag, t));
        let chosen = match (tag, saved.as_slice()) {
            (Some(tag), all) => all
                .iter()
                .find(|s| fits(s, tag))
                .ok_or_else(|| no_tag(tag, all.iter().flat_map(tags))),
            (None, [only]) => Ok(only),
            (None, several) => Err(several_tags(several.iter().flat_map(tags))),
        }?;
        let configuration = Configuration::parse(&self.read(&chosen.config)?)?;
        let layers = chosen.layers.iter().map(|path| Ok((self.host_path(path)?, None)));
        Image::new(configuration, layers.collect::<Result<_, Failure>>()?)
    }

    /// Reads a small blob and verifies its digest.
    fn blob(&self, d: &Descriptor) -> Result<Vec<u8>, Failure> {
        let digest = d.digest()?;
        let bytes = self.read(&blob_path(&digest))?;
        digest.check(&Digest::of(&bytes), "blob")?;
        Ok(bytes)
    }

    /// Verifies a layer's digest and returns the layer's path and digest.
    fn layer(&self, d: &Descriptor) -> Result<(PathBuf, Option<Digest>), Failure> {
        let digest = d.digest()?;
        let path = self.host_path(&blob_path(&digest))?;
        let actual = Digest::of_file(&path).map_err(|e| Failure::new(format!("{}: {e}", path.display())))?;
        digest.check(&actual, "layer")?;
        Ok((path, Some(digest)))
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, Failure> {
        let fail = |e: std::io::Error| Failure::new(format!("{}: {e}", path.display()));
        let file = self.root.open_read(path).map_err(fail)?;
        let mut bytes = Vec::new();
        file.take(MAX_DOCUMENT + 1)
            .read_to_end(&mut bytes)
            .map_err(fail)?;
        match bytes.len() as u64 > MAX_DOCUMENT {
            true => Err(Failure::new(format!(
                "{} is larger than {MAX_DOCUMENT} bytes, the limit for image metadata; check that the \
                 archive contains a valid OCI or Docker image",
                path.display()
            ))),
            false => Ok(bytes),
        }
    }

    /// Returns the host path of a regular file in the layout. Symlinks are resolved within the layout, and
    /// the resulting path is read from `/proc/self/fd`.
    fn host_path(&self, path: &Path) -> Result<PathBuf, Failure> {
        let fail = |e: std::io::Error| Failure::new(format!("{}: {e}", path.display()));
        let file = self.root.open_read(path).map_err(fail)?;
        std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).map_err(fail)
    }
}

/// Returns the names of an index entry: the full name if Docker wrote the entry, then the tag.
fn names(entry: &Descriptor) -> impl Iterator<Item = &str> {
    let annotations = [FULL_NAME, REF_NAME].into_iter();
    annotations.filter_map(|key| entry.annotations.get(key).map(String::as_str))
}

fn blob_path(digest: &Digest) -> PathBuf {
    Path::new("blobs/sha256").join(digest.hex())
}

fn no_tag(tag: &str, there: impl Iterator<Item = String>) -> Failure {
    Failure::new(format!(
        "no image has the tag {tag:?}; available: {}",
        list(there)
    ))
}

fn several_tags(there: impl Iterator<Item = String>) -> Failure {
    Failure::new(format!("found several images: {}", list(there))).with_hint("select one with `tag:`")
}

fn list(tags: impl Iterator<Item = String>) -> String {
    let tags: Vec<String> = tags.map(|t| format!("{t:?}")).collect();
    match tags.is_empty() {
        true => "images without a tag".into(),
        false => tags.join(", "),
    }
}
