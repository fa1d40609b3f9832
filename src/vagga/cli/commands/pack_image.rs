//! The `vagga pack_image` command, which writes an image as a tar archive.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use common::cli::{flag, option, options};
use sys::fs::FileLock;
use vagga_base::failure::exit;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::images::build;
use vagga_project::images::files::pack::{PackedImageCompression, pack};
use vagga_project::storage::ContainerImage;

use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
};
use crate::globals;

options! {
    struct Options {
        /// Write the archive to a file instead of stdout
        file: Option<PathBuf> = option(&["-f", "--file"], "FILE").once(),
        compression: Option<Compression>,
        build_mode: Option<ContainerRebuildPolicy>,
        container: String = CONTAINER,
    }
}

options! {
    enum Compression {
        /// Compress with gzip
        Gzip = flag(&["-z", "--gzip"]),
        /// Compress with bzip2
        Bzip2 = flag(&["-j", "--bzip2"]),
        /// Compress with xz
        Xz = flag(&["-J", "--xz"]),
        /// Compress with zstd
        Zstd = flag(&["--zstd"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "pack_image",
    "Write a container's image as a tar archive",
    &Handler::Project(run),
)
.examples(&["vagga pack_image --zstd --file app.tar.zst app"]);

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    if options.file.is_none() && io::stdout().is_terminal() {
        return Err(
            VaggaError::new("pack_image: cannot write the archive to a terminal")
                .with_exit(exit::USAGE)
                .with_hint("name a file with --file, or redirect stdout"),
        );
    }
    let compression = match options.compression {
        None => PackedImageCompression::None,
        Some(Compression::Gzip) => PackedImageCompression::Gzip,
        Some(Compression::Bzip2) => PackedImageCompression::Bzip2,
        Some(Compression::Xz) => PackedImageCompression::Xz,
        Some(Compression::Zstd) => PackedImageCompression::Zstd,
    };
    let container = &options.container;
    let (image, _image_guard) = image_to_pack(
        project,
        &globals::with_build_mode(globals, options.build_mode),
        container,
    )?;
    if compression != PackedImageCompression::None {
        common::report!("Packing and compressing the image of {container}, this may take a while...");
    }
    let epoch = image.max_mtime(project.settings.source_date_epoch);
    match &options.file {
        Some(path) => write_atomically(path, |out| pack(&image, compression, epoch, out))?,
        None => {
            let out = io::stdout().as_fd().try_clone_to_owned();
            let out = out.map_err(|e| VaggaError::new(format!("cannot use stdout: {e}")))?;
            pack(&image, compression, epoch, &File::from(out))?;
        }
    }
    Ok(0)
}

/// Returns the image to pack, together with a lock that prevents its removal.
///
/// If the image is outdated, it is built locally and not downloaded from the image cache, unless an option
/// such as `--no-build` overrides this. An up-to-date image that was downloaded earlier is used as is.
pub fn image_to_pack(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    container: &str,
) -> Result<(ContainerImage, Option<FileLock>), VaggaError> {
    names::check_container(&project.config, container)?;
    let storage = ProjectStorage::open(project)?;
    let mode = match globals.build_mode {
        ContainerRebuildPolicy::Normal => ContainerRebuildPolicy::NoImageDownload,
        mode => mode,
    };
    let image = build::ensure_for_export(project, &storage, container, mode)?;
    let guard = storage.use_image(&image);
    Ok((image, guard))
}

/// Calls `write` with a temporary file and renames that file to `path` once it is complete. If `path` is an
/// existing pipe or device, `write` writes to it directly.
fn write_atomically(
    path: &Path,
    write: impl FnOnce(&File) -> Result<(), VaggaError>,
) -> Result<(), VaggaError> {
    let write_error = |path: &Path, e: io::Error| VaggaError::new(format!("cannot write {path:?}: {e}"));
    if fs::metadata(path).is_ok_and(|meta| !meta.is_file() && !meta.is_dir()) {
        let file = OpenOptions::new().write(true).open(path);
        return write(&file.map_err(|e| write_error(path, e))?);
    }
    let Some(name) = path.file_name() else {
        return Err(VaggaError::new(format!(
            "cannot write {path:?}: the path has no file name; pass a path such as image.tar to --file"
        )));
    };
    let mut temporary = std::ffi::OsString::from(".");
    temporary.push(name);
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = path.with_file_name(temporary);
    let file = OpenOptions::new().write(true).create_new(true).open(&temporary);
    let file = file.map_err(|e| write_error(&temporary, e))?;
    let result = write(&file).and_then(|()| {
        let renamed = file.sync_all().and_then(|()| fs::rename(&temporary, path));
        renamed.map_err(|e| write_error(path, e))
    });
    if result.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    result
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn output_file_is_replaced_atomically() {
        let t = TestTempDir::new();
        let path = t.0.join("x.tar");
        fs::write(&path, "old").unwrap();
        let failed = write_atomically(&path, |mut out| {
            io::Write::write_all(&mut out, b"half").unwrap();
            Err(VaggaError::new("no"))
        });
        assert!(failed.is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        write_atomically(&path, |mut out| {
            io::Write::write_all(&mut out, b"new").unwrap();
            Ok(())
        })
        .unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&t.0).unwrap().count(), 1);
        write_atomically(Path::new("/dev/null"), |_| Ok(())).unwrap();
        assert!(write_atomically(&t.0, |_| Ok(())).is_err());
    }
}
