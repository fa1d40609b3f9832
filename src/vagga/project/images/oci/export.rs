//! Implements `export_oci`, which writes an image as an OCI layout with one OCI layer per cached build
//! layer.
//!
//! The output is reproducible: entries are sorted, timestamps are clamped, and nothing specific to the host
//! is included.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use common::image::architecture;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use sys::fs::remove_tree;
use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{VaggaError, with_next_step};
use vagga_base::image_name::{OciDigest, OciPlatform};

use super::image::{OciManifest, OciRootFs, OciRuntimeDefaults, REF_NAME_ANNOTATION};
use super::{OciDescriptor, OciImageConfig, OciImageIndex};
use crate::images::files::{ImageFileIdMaps, pack};
use crate::images::layers::{BuildLayerCache, image_layers};
use crate::storage::{ContainerImage, ImageStartupConfig};

const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_MEDIA_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// The compression format of exported layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OciLayerCompression {
    /// gzip, which all container tools support.
    Gzip,
    /// Zstandard, which is smaller and faster than gzip. Container tools have supported it since about 2020.
    Zstd,
}

/// The parameters for exporting an image as an OCI layout.
pub struct OciExportParams<'a> {
    pub startup: ImageStartupConfig,
    /// The image to export.
    pub image: &'a ContainerImage,
    /// The layer cache directory.
    pub layers: &'a Path,
    /// The image's tag in the layout.
    pub tag: &'a str,
    /// Environment variables for the image's configuration.
    pub environ: BTreeMap<String, String>,
    /// Unix time in seconds. Later file timestamps are clamped to it.
    pub epoch: i64,
    pub compression: OciLayerCompression,
}

impl OciExportParams<'_> {
    /// Writes the layout to the new directory `target`, or to a tar archive if `target` ends in `.tar`.
    ///
    /// On failure (exit code 121), no partial output remains.
    pub fn write(&self, target: &Path) -> Result<(), VaggaError> {
        if fs::symlink_metadata(target).is_ok() {
            return Err(fail(format!("{} already exists", target.display()))
                .with_hint("choose another output path with -o"));
        }
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        let dir = target.with_file_name(format!(".tmp.{name}.{}", std::process::id()));
        let result = self.write_in_namespace(&dir).and_then(|()| {
            finish(&dir, target).map_err(|e| fail(format!("cannot write {}: {e}", target.display())))
        });
        let removed = remove_tree(&dir);
        result?;
        removed.map_err(|e| {
            fail(format!(
                "cannot remove the temporary directory {}: {e}",
                dir.display()
            ))
        })
    }

    /// Writes the OCI layout from a user namespace with the image's UID and GID maps, so that file owners are
    /// recorded as the container sees them.
    fn write_in_namespace(&self, dir: &Path) -> Result<(), VaggaError> {
        let view = ImageFileIdMaps::for_export(self.image)?;
        let status = view.run(|| match self.write_layout(dir) {
            Ok(()) => 0,
            Err(e) => {
                let message = format!(
                    "cannot export {:?} to the temporary directory {dir:?}: {e}",
                    self.image.name
                );
                common::report!("{}", with_next_step(&message));
                1
            }
        })?;
        match status {
            ChildWaitStatus::Exited(0) => Ok(()),
            _ => Err(fail(format!(
                "cannot export container {:?}; see the error above",
                self.image.name
            ))),
        }
    }

    fn write_layout(&self, dir: &Path) -> io::Result<()> {
        let blobs = OciBlobDir::new(dir)?;
        let (mut layers, mut diff_ids) = (Vec::new(), Vec::new());
        for root in self.layer_roots()? {
            let (layer, diff_id) = self.write_layer(&blobs, &root)?;
            layers.push(layer);
            diff_ids.push(diff_id.to_string());
        }
        let platform = architecture::of_base_system(&ConfinedRootDir::open(self.image.root())?)
            .map_or_else(OciPlatform::host, OciPlatform::linux);
        let configuration = OciImageConfig {
            architecture: platform.architecture.clone(),
            os: platform.os.clone(),
            config: OciRuntimeDefaults::new(self.startup.clone(), &self.environ),
            rootfs: OciRootFs {
                kind: "layers".into(),
                diff_ids,
            },
            created: None,
        };
        let manifest = OciManifest {
            schema_version: 2,
            media_type: MANIFEST_MEDIA_TYPE.into(),
            config: blobs.write_json(CONFIG_MEDIA_TYPE, &configuration)?,
            layers,
        };
        let mut descriptor = blobs.write_json(MANIFEST_MEDIA_TYPE, &manifest)?;
        descriptor.platform = Some(platform);
        descriptor
            .annotations
            .insert(REF_NAME_ANNOTATION.into(), self.tag.into());
        let index = OciImageIndex {
            schema_version: 2,
            manifests: vec![descriptor],
        };
        fs::write(dir.join("index.json"), serde_json::to_vec(&index)?)?;
        fs::write(
            dir.join("oci-layout"),
            json!({ "imageLayoutVersion": "1.0.0" }).to_string(),
        )
    }

    /// Returns the directories of the image's cached build layers, if none of the layers has been modified.
    /// Otherwise returns the image's root file system as a single layer.
    fn layer_roots(&self) -> io::Result<Vec<ConfinedRootDir>> {
        let cached = image_layers::read(&self.image.dir).and_then(|layers| {
            let store = BuildLayerCache::open(self.layers).ok()?;
            layers
                .stack
                .iter()
                .map(|id| store.open_verified(id))
                .collect::<Option<Vec<ConfinedRootDir>>>()
        });
        match cached {
            Some(roots) if !roots.is_empty() => Ok(roots),
            _ => Ok(vec![ConfinedRootDir::open(self.image.root())?]),
        }
    }

    fn write_layer(
        &self,
        blobs: &OciBlobDir,
        root: &ConfinedRootDir,
    ) -> io::Result<(OciDescriptor, OciDigest)> {
        let file = blobs.begin()?;
        let (file, diff_id, suffix) = match self.compression {
            OciLayerCompression::Gzip => {
                let encoder = flate2::GzBuilder::new().write(file, flate2::Compression::default());
                let plain = pack::write_layer(root, self.epoch, OciDigestWriter::new(encoder))?;
                let (encoder, diff_id, _) = plain.finish();
                (encoder.finish()?, diff_id, "+gzip")
            }
            OciLayerCompression::Zstd => {
                let encoder = zstd::stream::write::Encoder::new(file, 0)?;
                let plain = pack::write_layer(root, self.epoch, OciDigestWriter::new(encoder))?;
                let (encoder, diff_id, _) = plain.finish();
                (encoder.finish()?, diff_id, "+zstd")
            }
        };
        Ok((
            blobs.commit(file, &format!("{LAYER_MEDIA_TYPE}{suffix}"))?,
            diff_id,
        ))
    }
}

/// Moves the finished layout in `dir` to `target`, or archives it if `target` ends in `.tar`.
fn finish(dir: &Path, target: &Path) -> io::Result<()> {
    if target.extension().is_none_or(|e| e != "tar") {
        return fs::rename(dir, target);
    }
    // Write the archive next to the OCI layout directory and then rename it, so that the archive appears
    // atomically.
    let file = dir.with_extension("archive");
    let write = || {
        let mut out = io::BufWriter::new(File::create(&file)?);
        pack::write_uncompressed(&ConfinedRootDir::open(dir)?, 0, &mut out)?;
        out.flush()?;
        fs::rename(&file, target)
    };
    write().inspect_err(|_| drop(fs::remove_file(&file)))
}

/// The `blobs/sha256` directory of an OCI layout that is being written.
struct OciBlobDir {
    dir: PathBuf,
}

impl OciBlobDir {
    fn new(layout: &Path) -> io::Result<OciBlobDir> {
        let dir = layout.join("blobs/sha256");
        fs::create_dir_all(&dir)?;
        Ok(OciBlobDir { dir })
    }

    /// Starts writing a blob under a temporary name, because its digest is not known yet.
    fn begin(&self) -> io::Result<OciDigestWriter<io::BufWriter<File>>> {
        let file = File::create(self.dir.join(".new"))?;
        Ok(OciDigestWriter::new(io::BufWriter::with_capacity(1 << 17, file)))
    }

    /// Finishes a blob by renaming it to its digest, and returns its descriptor.
    fn commit(
        &self,
        blob: OciDigestWriter<io::BufWriter<File>>,
        media_type: &str,
    ) -> io::Result<OciDescriptor> {
        let (mut file, digest, size) = blob.finish();
        file.flush()?;
        fs::rename(self.dir.join(".new"), self.dir.join(digest.hex()))?;
        Ok(OciDescriptor {
            media_type: media_type.into(),
            digest: digest.to_string(),
            size,
            annotations: BTreeMap::new(),
            platform: None,
        })
    }

    fn write_json(&self, media_type: &str, value: &impl serde::Serialize) -> io::Result<OciDescriptor> {
        let mut blob = self.begin()?;
        blob.write_all(&serde_json::to_vec(value)?)?;
        self.commit(blob, media_type)
    }
}

/// A writer that computes the size and SHA-256 digest of the data passed through it.
struct OciDigestWriter<W> {
    inner: W,
    hash: Sha256,
    size: u64,
}

impl<W: Write> OciDigestWriter<W> {
    fn new(inner: W) -> OciDigestWriter<W> {
        OciDigestWriter {
            inner,
            hash: Sha256::new(),
            size: 0,
        }
    }

    fn finish(self) -> (W, OciDigest, u64) {
        (self.inner, OciDigest::from_hash(self.hash), self.size)
    }
}

impl<W: Write> Write for OciDigestWriter<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let n = self.inner.write(data)?;
        self.hash.update(data.get(..n).unwrap_or_default());
        self.size += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}
