//! The `vagga _pack_image` command, which writes an image as a tar archive.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;

use super::{flag, names, BuiltIn, Failure, Flag, Globals, Parsed, Project, Storage, Work, CONTAINER};
use crate::sys::fs::Lock;
use crate::vagga::build;
use crate::vagga::cli::globals;
use crate::vagga::cli::table::{NO_BUILD, NO_IMAGE_DOWNLOAD, NO_VERSION_CHECK};
use crate::vagga::failure::exit;
use crate::vagga::image::pack::{pack, Compression};
use crate::vagga::options::BuildMode;
use crate::vagga::storage::Image;

const FILE: Flag = flag(&["-f", "--file"], "Write the archive to a file instead of stdout")
    .takes("FILE")
    .once();
const GZIP: Flag = flag(&["-z", "--gzip"], "Compress with gzip");
const BZIP2: Flag = flag(&["-j", "--bzip2"], "Compress with bzip2");
const XZ: Flag = flag(&["-J", "--xz"], "Compress with xz");
const ZSTD: Flag = flag(&["--zstd"], "Compress with zstd");

const COMPRESSIONS: &[(Flag, Compression)] = &[
    (GZIP, Compression::Gzip),
    (BZIP2, Compression::Bzip2),
    (XZ, Compression::Xz),
    (ZSTD, Compression::Zstd),
];

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_pack_image",
    "Write a container's image as a tar archive",
    Work::Project(run),
)
.examples(&["vagga _pack_image --zstd --file app.tar.zst app"])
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

fn run(project: &Project, globals: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let file = parsed.last(FILE.key);
    if file.is_none() && io::stdout().is_terminal() {
        return Err(
            Failure::new("_pack_image: cannot write the archive to a terminal")
                .with_exit(exit::USAGE)
                .with_hint("name a file with --file, or redirect stdout"),
        );
    }
    let compression = compression(parsed);
    let container = parsed.word(0);
    let (image, _used) = current(project, &globals::with_build_mode(globals, parsed), container)?;
    if compression != Compression::None {
        crate::tell!("Packing and compressing the image of {container}, this may take a while...");
    }
    let epoch = image.time_limit(project.settings.source_date_epoch);
    match file {
        Some(path) => into_file(Path::new(path), |out| pack(&image, compression, epoch, out))?,
        None => {
            let out = io::stdout().as_fd().try_clone_to_owned();
            let out = out.map_err(|e| Failure::new(format!("cannot use stdout: {e}")))?;
            pack(&image, compression, epoch, &File::from(out))?;
        }
    }
    Ok(0)
}

/// Returns the compression selected by the last compression flag.
fn compression(parsed: &Parsed) -> Compression {
    let of = |key| COMPRESSIONS.iter().find(|(flag, _)| flag.key == key);
    let mut given = parsed.options.iter().rev();
    given
        .find_map(|(key, _)| of(*key))
        .map(|(_, c)| *c)
        .unwrap_or_default()
}

/// Returns the image to pack, together with a lock that prevents its removal.
///
/// An outdated image is built locally and not downloaded, unless the options select another build mode. A
/// previously downloaded image is accepted.
pub fn current(
    project: &Project,
    globals: &Globals,
    container: &str,
) -> Result<(Image, Option<Lock>), Failure> {
    names::check_container(&project.config, container)?;
    let storage = Storage::open(project)?;
    let mode = match globals.build_mode {
        BuildMode::Normal => BuildMode::NoImageDownload,
        mode => mode,
    };
    let image = build::ensure(project, &storage, container, mode, false)?;
    let used = storage.use_image(&image);
    Ok((image, used))
}

/// Calls `write` with a temporary file and renames that file to `path` once it is complete. An existing pipe
/// or device is written to directly.
fn into_file(path: &Path, write: impl FnOnce(&File) -> Result<(), Failure>) -> Result<(), Failure> {
    let cant = |path: &Path, e: io::Error| Failure::new(format!("cannot write {path:?}: {e}"));
    if fs::metadata(path).is_ok_and(|meta| !meta.is_file() && !meta.is_dir()) {
        let file = OpenOptions::new().write(true).open(path);
        return write(&file.map_err(|e| cant(path, e))?);
    }
    let Some(name) = path.file_name() else {
        return Err(Failure::new(format!(
            "cannot write {path:?}: the path has no file name; pass a path such as image.tar to --file"
        )));
    };
    let mut temporary = std::ffi::OsString::from(".");
    temporary.push(name);
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = path.with_file_name(temporary);
    let file = OpenOptions::new().write(true).create_new(true).open(&temporary);
    let file = file.map_err(|e| cant(&temporary, e))?;
    let done = write(&file).and_then(|()| {
        let renamed = file.sync_all().and_then(|()| fs::rename(&temporary, path));
        renamed.map_err(|e| cant(path, e))
    });
    if done.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vagga::storage::tests::Temp;

    #[test]
    fn files_appear_whole_or_not_at_all() {
        let t = Temp::new("into");
        let path = t.0.join("x.tar");
        fs::write(&path, "old").unwrap();
        let failed = into_file(&path, |mut out| {
            io::Write::write_all(&mut out, b"half").unwrap();
            Err(Failure::new("no"))
        });
        assert!(failed.is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        into_file(&path, |mut out| {
            io::Write::write_all(&mut out, b"new").unwrap();
            Ok(())
        })
        .unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&t.0).unwrap().count(), 1);
        into_file(Path::new("/dev/null"), |_| Ok(())).unwrap();
        assert!(into_file(&t.0, |_| Ok(())).is_err());
    }
}
