//! The `vagga pack_image` command, which writes an image as a tar archive.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;

use sys::fs::FileLock;
use vagga_base::failure::exit;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::images::build;
use vagga_project::images::files::pack::{PackedImageCompression, pack};
use vagga_project::storage::ContainerImage;

use super::{
    BuiltinCommand, BuiltinCommandHandler, CONTAINER, ParsedVaggaArgs, ProjectStorage, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject, flag, names,
};
use crate::globals;
use crate::table::{NO_BUILD, NO_IMAGE_DOWNLOAD, NO_VERSION_CHECK};

const FILE: VaggaCliOptionSpec = flag(&["-f", "--file"], "Write the archive to a file instead of stdout")
    .takes("FILE")
    .once();
const GZIP: VaggaCliOptionSpec = flag(&["-z", "--gzip"], "Compress with gzip");
const BZIP2: VaggaCliOptionSpec = flag(&["-j", "--bzip2"], "Compress with bzip2");
const XZ: VaggaCliOptionSpec = flag(&["-J", "--xz"], "Compress with xz");
const ZSTD: VaggaCliOptionSpec = flag(&["--zstd"], "Compress with zstd");

const COMPRESSIONS: &[(VaggaCliOptionSpec, PackedImageCompression)] = &[
    (GZIP, PackedImageCompression::Gzip),
    (BZIP2, PackedImageCompression::Bzip2),
    (XZ, PackedImageCompression::Xz),
    (ZSTD, PackedImageCompression::Zstd),
];

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "pack_image",
    "Write a container's image as a tar archive",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga pack_image --zstd --file app.tar.zst app"])
.flags(&[
    FILE,
    GZIP,
    BZIP2,
    XZ,
    ZSTD,
    NO_IMAGE_DOWNLOAD,
    NO_BUILD,
    NO_VERSION_CHECK,
])
.positionals(&[CONTAINER]);

fn run(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let file = parsed.last(FILE.key);
    if file.is_none() && io::stdout().is_terminal() {
        return Err(
            VaggaError::new("pack_image: cannot write the archive to a terminal")
                .with_exit(exit::USAGE)
                .with_hint("name a file with --file, or redirect stdout"),
        );
    }
    let compression = compression(parsed);
    let container = parsed.positional(0);
    let (image, _image_guard) =
        image_to_pack(project, &globals::with_build_mode(globals, parsed), container)?;
    if compression != PackedImageCompression::None {
        common::report!("Packing and compressing the image of {container}, this may take a while...");
    }
    let epoch = image.max_mtime(project.settings.source_date_epoch);
    match file {
        Some(path) => write_atomically(Path::new(path), |out| pack(&image, compression, epoch, out))?,
        None => {
            let out = io::stdout().as_fd().try_clone_to_owned();
            let out = out.map_err(|e| VaggaError::new(format!("cannot use stdout: {e}")))?;
            pack(&image, compression, epoch, &File::from(out))?;
        }
    }
    Ok(0)
}

/// Returns the compression selected by the last compression flag.
fn compression(parsed: &ParsedVaggaArgs) -> PackedImageCompression {
    let find_flag = |key| COMPRESSIONS.iter().find(|(flag, _)| flag.key == key);
    let mut options = parsed.options.iter().rev();
    options
        .find_map(|(key, _)| find_flag(*key))
        .map(|(_, c)| *c)
        .unwrap_or_default()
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
