//! `vagga push_image`, which packs an image into a tar archive in the image's directory and runs the user's
//! script to upload the archive.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use common::image::architecture::HOST_ARCHITECTURE;
use sys::fs::lock_waiting;
use sys::path::with_suffix;
use vagga_base::failure::VaggaError;
use vagga_base::fetch::digest::sha256_of;

use super::manifest::PackedImageManifest;
use super::pack::{PackedImageCompression, pack};
use crate::images::version;
use crate::storage::ContainerImage;

/// File name of the temporary archive in the image's directory.
const ARCHIVE_FILE: &str = "image.tar.xz";

/// Deletes files when dropped, ignoring missing ones.
struct FileRemovalGuard(Vec<PathBuf>);

impl Drop for FileRemovalGuard {
    fn drop(&mut self) {
        for path in &self.0 {
            match fs::remove_file(path) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => log::warn!(
                    "cannot remove {path:?}: {e}; this leftover only uses disk space, and you can \
                     delete it"
                ),
                _ => {}
            }
        }
    }
}

/// Returns the `push-image-script` setting, or an error if it is missing. Call this before building, so that
/// the command fails early.
pub fn require_script(setting: Option<&str>) -> Result<&str, VaggaError> {
    setting.ok_or_else(|| {
        fail("push_image: the push-image-script setting is missing".into())
            .with_hint("set it in ~/.vagga.yaml, e.g. push-image-script: 'cp \"$image_path\" /srv/images/$container_name.$short_hash.tar.xz'")
    })
}

/// Packs `image` into a tar archive and runs the upload script `script` on the host. The archive is deleted
/// afterwards, even on failure.
pub fn push(image: &ContainerImage, script: &str, epoch: i64) -> Result<(), VaggaError> {
    let path = image.dir.join(ARCHIVE_FILE);
    let manifest_path = with_suffix(&path, ".manifest");
    let on_wait = || common::report!("Another process is pushing {:?}. Waiting...", image.name);
    let lock = lock_waiting(&path, on_wait).map_err(|e| fail(format!("cannot lock {path:?}: {e}")))?;
    // The cleanup guard is dropped before the lock is released, so it cannot delete the archive of another
    // process.
    let _cleanup = FileRemovalGuard(vec![
        path.clone(),
        manifest_path.clone(),
        with_suffix(&manifest_path, ".asc"),
    ]);
    // Discard any data left by an interrupted push.
    lock.file()
        .set_len(0)
        .map_err(|e| fail(format!("cannot write {path:?}: {e}")))?;
    common::report!(
        "Packing and compressing the image of {}, this may take a while...",
        image.name
    );
    pack(image, PackedImageCompression::Xz, epoch, lock.file())?;
    let manifest = manifest(image, &path)?;
    fs::write(&manifest_path, manifest.to_text())
        .map_err(|e| fail(format!("cannot write {manifest_path:?}: {e}")))?;
    run(script, &manifest, &path, &manifest_path)
}

fn manifest(image: &ContainerImage, archive: &Path) -> Result<PackedImageManifest, VaggaError> {
    let read_error = |e: io::Error| fail(format!("cannot read {archive:?}: {e}"));
    let version = image.dir.file_name().unwrap_or_default().to_string_lossy();
    let hash_start = version.len().saturating_sub(version::SHORT_HASH_LEN);
    Ok(PackedImageManifest {
        container: image.name.clone(),
        short_hash: version.get(hash_start..).unwrap_or_default().to_string(),
        sha256: sha256_of(archive).map_err(read_error)?,
        size: fs::metadata(archive).map_err(read_error)?.len(),
        architecture: Some(HOST_ARCHITECTURE.into()),
    })
}

fn run(
    script: &str,
    manifest: &PackedImageManifest,
    archive: &Path,
    manifest_path: &Path,
) -> Result<(), VaggaError> {
    let status = Command::new("/bin/sh")
        .args(["-exc", script])
        .env("image_path", archive)
        .env("container_name", &manifest.container)
        .env("short_hash", &manifest.short_hash)
        .env("image_sha256", &manifest.sha256)
        .env("manifest_path", manifest_path)
        .stdin(Stdio::null())
        .status()
        .map_err(|e| fail(format!("push_image: cannot run /bin/sh: {e}")))?;
    if status.success() {
        Ok(())
    } else {
        Err(fail(format!(
            "push_image: push-image-script failed: {status}; see its output above, and check \
             `push-image-script` in your settings file (usually ~/.vagga.yaml)"
        )))
    }
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}
