//! Implements `lithos_clean`, which lists and deletes images that no configuration refers to.
//!
//! If the images in use cannot be determined for an image directory, the tool reports the reason and skips
//! the whole directory. Images of running containers always count as in use.

mod candidates;
pub(super) mod flags;
mod image_dir;
mod protected;
mod retention;
mod usage;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use common::cli::output::{print, print_stderr};
use sys::calendar::UtcDateTime;
use sys::error_hint::with_os_error_hint;
use sys::fs::lock_file;
use sys::path::ConfinedRootDir;

use self::flags::{ImageCleanupAction, ImageCleanupOptions, TOOL};
use self::image_dir::ImageDirKeepList;
use self::protected::CleanupProtectedPaths;
use crate::image::base::base_image_name;

/// Temporary name of an image while it is being deleted.
const PENDING_DELETE_NAME: &str = ".deleting";

/// Runs `lithos_clean` and returns its exit code.
pub fn main() -> i32 {
    TOOL.main(|options| run(&options))
}

/// Processes every image directory and returns the exit code: 0 on success, 1 if a directory was skipped
/// because of an error, and 2 if a directory could not be listed or cleaned.
fn run(options: &ImageCleanupOptions) -> Result<i32, String> {
    if options.actions.iter().any(|action| *action != options.action()) {
        return Ok(TOOL.usage_error("only one of --used, --unused and --delete-unused can be given"));
    }
    let (image_dirs, protected) = usage::scan_image_dirs(&options.master, Some(&options.retention))?;
    let mut exit = 0;
    let is_selected = |image_dir: &&ImageDirKeepList| {
        options.only.is_empty() || options.only.iter().any(|name| image_dir.dir.join(name).exists())
    };
    for image_dir in image_dirs.iter().filter(is_selected) {
        exit = exit.max(match image_dir.should_clean(!options.only.is_empty()) {
            Ok(true) => clean(options, image_dir, &protected),
            Ok(false) => 0,
            Err(reason) => {
                let reason = with_os_error_hint(&reason);
                print_stderr(&format!("skipping {:?}: {reason}\n", image_dir.dir));
                1
            }
        });
    }
    Ok(exit)
}

fn clean(
    options: &ImageCleanupOptions,
    image_dir: &ImageDirKeepList,
    protected: &CleanupProtectedPaths,
) -> i32 {
    let result = match options.action() {
        ImageCleanupAction::ListUsed => image_dir
            .used
            .iter()
            .try_for_each(|image| print_path(&image_dir.dir.join(image))),
        ImageCleanupAction::ListUnused | ImageCleanupAction::Delete => {
            list_or_delete_unused(options, image_dir, protected)
        }
    };
    match result.and_then(|()| list_or_delete_logs(options, image_dir)) {
        Ok(()) => 0,
        Err(e) => {
            print_stderr(&format!("{:?}: {e}\n", image_dir.dir));
            2
        }
    }
}

fn list_or_delete_unused(
    options: &ImageCleanupOptions,
    image_dir: &ImageDirKeepList,
    protected: &CleanupProtectedPaths,
) -> Result<(), String> {
    let root = ConfinedRootDir::open(&image_dir.dir)
        .map_err(|e| format!("cannot open the directory: {e}; check image-dir in the sandbox file"))?;
    // verwalter and a timer can both start `lithos_clean`, and all deletions share `PENDING_DELETE_NAME`.
    // NFS cannot lock a directory, so a failure to lock is ignored.
    let _lock = (options.action() == ImageCleanupAction::Delete)
        .then(|| File::open(&image_dir.dir).and_then(lock_file));
    let since = options
        .keep_recent
        .and_then(|age| SystemTime::now().checked_sub(age));
    let list = |since| {
        candidates::list(&root, image_dir.levels, image_dir.image_files, since).map_err(|e| {
            format!(
                "cannot list the directory: {e}; check its permissions and image-dir-levels in the sandbox \
             file"
            )
        })
    };
    // A base image stays for as long as any image refers to it, so that no image is left incomplete.
    let base_of = |image: &PathBuf| base_image_name(&root.subroot(image).ok()?, image).ok()?;
    let base_images = || list(None).map(|all| Vec::from_iter(all.iter().filter_map(base_of)));
    let (mut images, referenced) = (list(since)?, base_images()?);
    images.retain(|image| !referenced.contains(image));
    let is_unused = |image: &&PathBuf| !image_dir.uses(image) && !protected.protects(&image_dir.dir, image);
    let is_selected = |image: &&PathBuf| options.only.is_empty() || options.only.contains(image);
    for image in images.iter().filter(is_selected).filter(is_unused) {
        match options.action() {
            // Deletion is slow, so an image may have come back into use since the initial scan.
            ImageCleanupAction::Delete
                if !is_still_unused(options, image_dir, image)? || base_images()?.contains(image) => {}
            ImageCleanupAction::Delete => {
                delete(&root, image_dir, image).map_err(|e| format!("cannot delete {image:?}: {e}"))?;
                report_deleted(options, &image_dir.dir.join(image))?;
            }
            _ => print_path(&image_dir.dir.join(image))?,
        }
    }
    Ok(())
}

fn is_still_unused(
    options: &ImageCleanupOptions,
    image_dir: &ImageDirKeepList,
    image: &Path,
) -> Result<bool, String> {
    let (image_dirs, protected) = usage::scan_image_dirs(&options.master, None)?;
    let current = image_dirs.iter().find(|current| current.dir == image_dir.dir);
    let is_unused = |current: &ImageDirKeepList| {
        current.should_clean(!options.only.is_empty()) == Ok(true) && !current.uses(image)
    };
    Ok(current.is_some_and(is_unused) && !protected.protects(&image_dir.dir, image))
}

/// Deletes an image and its signature file. The signature is deleted first. If the image were deleted first
/// and the process were then interrupted, no later run would find the leftover signature.
fn delete(root: &ConfinedRootDir, image_dir: &ImageDirKeepList, image: &Path) -> io::Result<()> {
    let signature = image.with_added_extension("sig");
    if !image_dir.uses(&signature) {
        match root.unlink(&signature) {
            Err(e) if !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => return Err(e),
            _ => {}
        }
    }
    // Rename the image first, so that a killed process never leaves a partial image under the original name.
    // The next deletion removes any leftovers.
    match root
        .remove_all(PENDING_DELETE_NAME)
        .and_then(|()| root.rename(image, PENDING_DELETE_NAME))
    {
        Ok(()) => root.remove_all(PENDING_DELETE_NAME),
        Err(_) => root.remove_all(image),
    }
}

/// Lists or deletes the rotated deployment history files that are no longer needed. A file is not needed if
/// the retention policy keeps none of the versions in it.
fn list_or_delete_logs(options: &ImageCleanupOptions, image_dir: &ImageDirKeepList) -> Result<(), String> {
    if !options.clean_logs || options.action() == ImageCleanupAction::ListUsed {
        return Ok(());
    }
    for log in &image_dir.unneeded_logs {
        match options.action() {
            ImageCleanupAction::Delete => match std::fs::remove_file(log) {
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => return Err(format!("cannot delete {log:?}: {e}")),
                Ok(()) => report_deleted(options, log)?,
            },
            _ => print_path(log)?,
        }
    }
    Ok(())
}

fn report_deleted(options: &ImageCleanupOptions, path: &Path) -> Result<(), String> {
    if options.verbose {
        print_line(&format!("{} Deleted {path:?}\n", UtcDateTime::now()))
    } else {
        Ok(())
    }
}

fn print_path(path: &Path) -> Result<(), String> {
    print_line(&format!("{path:?}\n"))
}

fn print_line(text: &str) -> Result<(), String> {
    print(text).map_err(|e| format!("cannot print the results for this image directory to stdout: {e}"))
}
