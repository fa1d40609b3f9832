//! Flattens image layers into a plain directory by copying their changes into that directory one layer at a
//! time, lowest first.
//!
//! Layers use the overlayfs conventions (see the kernel's `filesystems/overlayfs`). A 0:0 character device is
//! a whiteout, which removes the lower entry. A directory with the attribute `user.overlay.opaque` hides the
//! whole lower directory.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use sys::fs::{
    CopyFilterDecision, DirTreeCopyOptions, FileCopyMethod, FileKind, FileStatMetadata, copy_selected,
    supports_reflink,
};
use sys::path::ConfinedRootDir;

const OPAQUE_XATTR: &str = "user.overlay.opaque";

/// Chooses how to copy files from a layer to an image: by reflink if the file system supports it, otherwise
/// by hard link.
pub fn copy_method(dir: &ConfinedRootDir) -> FileCopyMethod {
    if supports_reflink(dir) {
        FileCopyMethod::Copy
    } else {
        FileCopyMethod::HardLink
    }
}

/// Applies `layers`, lowest first, to the empty directory `target`. Returns whether an entry has an owner or
/// group other than root.
pub fn flatten<'a>(
    layers: impl IntoIterator<Item = &'a ConfinedRootDir>,
    target: &ConfinedRootDir,
) -> io::Result<bool> {
    let method = copy_method(target);
    let mut has_non_root_owner = false;
    for layer in layers {
        has_non_root_owner |= apply(layer, target, method)?;
    }
    Ok(has_non_root_owner)
}

/// Applies the changes in a layer's `diff` directory to `target`. Returns whether an entry has an owner or
/// group other than root.
pub fn apply(diff: &ConfinedRootDir, target: &ConfinedRootDir, method: FileCopyMethod) -> io::Result<bool> {
    let options = DirTreeCopyOptions {
        method,
        overwrite_dir_attributes: true,
        ..DirTreeCopyOptions::default()
    };
    let mut has_non_root_owner = false;
    // Entries below a directory that this layer creates cannot conflict with anything.
    let mut new_dir: Option<PathBuf> = None;
    let mut select = |path: &Path, stat: &FileStatMetadata| {
        if is_whiteout(stat) {
            target.remove_all(path)?;
            return Ok(CopyFilterDecision::NONE);
        }
        has_non_root_owner |= (stat.uid, stat.gid) != (0, 0);
        if !new_dir.as_ref().is_some_and(|dir| path.starts_with(dir)) {
            let exists = remove_replaced_entry(diff, target, path, stat)?;
            if !exists && stat.kind() == FileKind::Dir {
                new_dir = Some(path.to_path_buf());
            }
        }
        Ok(CopyFilterDecision::ALL)
    };
    copy_selected(diff, "/", target, "/", &options, &mut select)?;
    Ok(has_non_root_owner)
}

/// Copies the directory `diff` of a layer, with its whiteouts and opaque directories, to the new directory `name`
/// in `parent`. Returns the copy.
pub(super) fn copy_layer(
    diff: &ConfinedRootDir,
    parent: &ConfinedRootDir,
    name: &str,
    method: FileCopyMethod,
) -> io::Result<ConfinedRootDir> {
    let options = DirTreeCopyOptions {
        method,
        ..DirTreeCopyOptions::default()
    };
    // `copy_selected` omits the attributes of overlayfs.
    let mut opaque_dirs = Vec::new();
    copy_selected(diff, "/", parent, name, &options, &mut |path, stat| {
        if stat.kind() == FileKind::Dir && is_opaque(diff, path)? {
            opaque_dirs.push(path.to_path_buf());
        }
        Ok(CopyFilterDecision::ALL)
    })?;
    let copy = parent.subroot(name)?;
    for dir in opaque_dirs {
        copy.set_xattr(dir, OPAQUE_XATTR.as_ref(), b"y")?;
    }
    Ok(copy)
}

/// Returns `true` for an overlayfs whiteout, which marks a removed file.
pub(super) fn is_whiteout(stat: &FileStatMetadata) -> bool {
    stat.kind() == FileKind::CharDevice && stat.rdev == 0
}

/// Removes the existing entry at `path` in `target` if it would conflict with copying the layer's entry at
/// the same path. That is the case if only one of the two entries is a directory, or if the layer's directory
/// is opaque (hides the lower directory). Otherwise two directories are merged, and a file is overwritten by
/// the copy. Returns whether an entry remains at `path`.
fn remove_replaced_entry(
    diff: &ConfinedRootDir,
    target: &ConfinedRootDir,
    path: &Path,
    stat: &FileStatMetadata,
) -> io::Result<bool> {
    let old = match target.lstat(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        old => old?.kind(),
    };
    let stays = match (stat.kind(), old) {
        (FileKind::Dir, FileKind::Dir) => !is_opaque(diff, path)?,
        // Copying replaces a file with another file, so only conflicts with a directory need a removal.
        (FileKind::Dir, _) | (_, FileKind::Dir) => false,
        _ => true,
    };
    if !stays {
        target.remove_all(path)?;
    }
    Ok(stays)
}

pub(super) fn is_opaque(diff: &ConfinedRootDir, path: &Path) -> io::Result<bool> {
    Ok(diff.get_xattr(path, OsStr::new(OPAQUE_XATTR))?.as_deref() == Some(b"y"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn upper_layers_replace_merge_and_hide() {
        let t = TestTempDir::new();
        let dir = |name: &str| {
            let dir = t.0.join(name);
            fs::create_dir_all(&dir).unwrap();
            dir
        };
        let (one, two, out) = (dir("one"), dir("two"), dir("out"));
        for name in ["merged", "hidden", "was-dir"] {
            fs::create_dir(one.join(name)).unwrap();
            fs::write(one.join(name).join("lower"), "1").unwrap();
        }
        std::os::unix::fs::symlink("merged", one.join("was-link")).unwrap();
        fs::write(one.join("a"), "1").unwrap();
        fs::hard_link(one.join("a"), one.join("b")).unwrap();
        for name in ["merged", "hidden", "was-link"] {
            fs::create_dir(two.join(name)).unwrap();
            fs::write(two.join(name).join("upper"), "2").unwrap();
        }
        fs::set_permissions(two.join("merged"), fs::Permissions::from_mode(0o2750)).unwrap();
        fs::write(two.join("was-dir"), "2").unwrap();
        let upper = ConfinedRootDir::open(&two).unwrap();
        upper.set_xattr("hidden", OsStr::new(OPAQUE_XATTR), b"y").unwrap();
        let target = ConfinedRootDir::open(&out).unwrap();
        apply(
            &ConfinedRootDir::open(&one).unwrap(),
            &target,
            FileCopyMethod::HardLink,
        )
        .unwrap();
        apply(&upper, &target, FileCopyMethod::HardLink).unwrap();
        let names = |name: &str| {
            let mut all: Vec<String> = fs::read_dir(out.join(name))
                .unwrap()
                .map(|e| e.unwrap().file_name().into_string().unwrap())
                .collect();
            all.sort();
            all.join(" ")
        };
        assert_eq!(names("merged"), "lower upper");
        assert_eq!(names("hidden"), "upper");
        assert_eq!(names("was-link"), "upper");
        assert!(out.join("was-dir").is_file());
        let ino = |path: &Path| fs::metadata(path).unwrap().ino();
        assert_eq!(ino(&out.join("a")), ino(&one.join("b")));
        let mode = fs::metadata(out.join("merged")).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o2750);
        assert_eq!(
            target.get_xattr("hidden", OsStr::new(OPAQUE_XATTR)).unwrap(),
            None
        );
    }
}
