//! Keeps the layers that have seen production secrets between deployments, so that an unchanged image stays identical.
//!
//! An encrypted layer is a copy in which XSalsa20 has replaced the contents of each file. Names and metadata stay, and so
//! does the fingerprint, which later detects an incomplete copy. The nonce is a digest of the layer's random ID and the
//! file's path. The caller must use one directory per key, because a wrong key would go unnoticed.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::OFlag;
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit, StreamCipher};
use sha2::{Digest, Sha256};
use sys::fs::{FileCopyMethod, FileKind, FileStatMetadata, for_each_entry};
use sys::path::ConfinedRootDir;

use super::apply::copy_layer;
use super::{BuildLayerMetadata, DIFF_DIR, MARKER_FILE, has_layers, image_layers, store};
use crate::storage::ProjectStorage;

const BUFFER_BYTES: usize = 256 << 10;
/// The subdirectory of the private storage in which a copy is converted.
const STAGING_DIR: &str = ".conversion";
const CAPABILITY_XATTR: &str = "security.capability";

/// Decrypts all layers of `cache` into the private `storage`.
pub fn restore(cache: &Path, storage: &ProjectStorage, key: &str) -> io::Result<()> {
    let cache = ConfinedRootDir::open(cache)?;
    for layer in layers_in(&cache)? {
        convert(&cache, &layer, storage, key)?;
        fs::rename(
            storage.images.join(STAGING_DIR),
            storage.layers().join(&layer.key),
        )?;
    }
    Ok(())
}

/// Encrypts the layers that only the private `storage` has into `cache`. If `is_complete`, all builds have succeeded, and
/// the layers that no image uses are dropped.
pub fn save(storage: &ProjectStorage, cache: &Path, key: &str, is_complete: bool) -> io::Result<()> {
    let own = ConfinedRootDir::open(storage.layers())?;
    let mut layers = layers_in(&own)?;
    let public = storage.public_layers.as_deref();
    layers.retain(|layer| !public.is_some_and(|public| has_layers(public, &[layer.id()])));
    if is_complete {
        let images = fs::read_dir(storage.roots())?.flatten();
        let lists = images.filter_map(|image| image_layers::read(&image.path()));
        let used = BTreeSet::from_iter(lists.flat_map(|list| list.keys()));
        layers.retain(|layer| used.contains(&layer.key));
    }
    let cached = ConfinedRootDir::open(cache)?;
    for outdated in layers_in(&cached)?.iter().filter(|old| !layers.contains(old)) {
        cached.remove_all(&outdated.key)?;
    }
    for layer in layers.iter().filter(|layer| !has_layers(cache, &[layer.id()])) {
        convert(&own, layer, storage, key)?;
        // After a power failure, the cache must not have blocks from before the encryption.
        nix::unistd::syncfs(File::open(cache)?)?;
        cached.remove_all(&layer.key)?;
        fs::rename(storage.images.join(STAGING_DIR), cache.join(&layer.key))?;
    }
    Ok(())
}

fn layers_in(cache: &ConfinedRootDir) -> io::Result<Vec<BuildLayerMetadata>> {
    let keys = store::keys(cache)?;
    Ok(keys
        .iter()
        .filter_map(|key| store::load(cache, &key.to_string()))
        .collect())
}

/// Copies `layer` from `source` to [`STAGING_DIR`], and encrypts or decrypts it, which is the same operation.
fn convert(
    source: &ConfinedRootDir,
    layer: &BuildLayerMetadata,
    storage: &ProjectStorage,
    key: &str,
) -> io::Result<()> {
    let parent = ConfinedRootDir::open(&storage.images)?;
    parent.remove_all(STAGING_DIR)?;
    parent.mkdir(STAGING_DIR, 0o755)?;
    let staging = parent.subroot(STAGING_DIR)?;
    serde_json::to_writer(io::BufWriter::new(staging.create(MARKER_FILE, 0o644)?), layer)?;
    if layer.content.is_none() {
        return Ok(());
    }
    let diff = source.subroot(Path::new(&layer.key).join(DIFF_DIR))?;
    let copy = copy_layer(&diff, &staging, DIFF_DIR, FileCopyMethod::Copy)?;
    let key = Sha256::digest(key);
    let mut inodes = BTreeSet::new();
    for_each_entry(&copy, &mut |path, stat| {
        if stat.kind() != FileKind::File || !inodes.insert(stat.ino) {
            return Ok(());
        }
        let nonce = Sha256::digest(
            [
                layer.key.as_bytes(),
                layer.build_id.as_bytes(),
                path.as_os_str().as_bytes(),
            ]
            .concat(),
        );
        let cipher = XSalsa20::new(key[..].into(), nonce[..24].into());
        apply_cipher(&copy, path, stat, cipher)
    })
}

fn apply_cipher(
    root: &ConfinedRootDir,
    path: &Path,
    stat: &FileStatMetadata,
    mut cipher: XSalsa20,
) -> io::Result<()> {
    let capability = root.get_xattr(path, OsStr::new(CAPABILITY_XATTR))?;
    let file = File::from(root.open_with(path, OFlag::O_RDWR, 0)?);
    let mut buffer = vec![0; stat.size.min(BUFFER_BYTES as u64) as usize];
    for offset in (0..stat.size).step_by(BUFFER_BYTES) {
        buffer.truncate((stat.size - offset) as usize);
        file.read_exact_at(&mut buffer, offset)?;
        cipher.apply_keystream(&mut buffer);
        file.write_all_at(&buffer, offset)?;
    }
    // A write removes the set-user-ID bit and the capabilities.
    root.chmod(path, stat.mode & 0o7777)?;
    if let Some(value) = capability {
        root.set_xattr(path, OsStr::new(CAPABILITY_XATTR), &value)?;
    }
    root.set_times(path, stat.mtime, stat.mtime)
}
