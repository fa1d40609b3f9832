//! `pack_image`, which writes an image as a tar archive.
//!
//! The output is reproducible. Entries are sorted, and modification times are whole seconds clamped to a
//! fixed date. Owners are the numeric IDs that the container sees, and user names are omitted.
//!
//! The format is GNU tar, which stores long names in separate entries, with pax records for extended
//! attributes. Sockets are skipped.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use sys::at;
use sys::fs::{DirWalkEntry, DirWalkEvent, FileKind, walk, xattr};
use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use tar::{Builder, EntryType, Header};
use vagga_base::failure::{VaggaError, with_next_step};

use super::ids::ImageFileIdMaps;
use crate::storage::ContainerImage;
use crate::storage::metadata::read_environ;

/// Size of the name field in a tar header.
const HEADER_NAME_BYTES: usize = 100;
/// Name of the opaque whiteout, which hides a whole directory of the lower layers. The name omits the `.wh.`
/// prefix that all whiteouts have.
const OPAQUE_WHITEOUT: &[u8] = b".wh..opq";
/// Name of the GNU tar entry that holds the long name of the next entry.
const LONG_NAME_ENTRY: &str = "././@LongLink";
/// Compression level for xz, equal to the default of the `xz` program.
const XZ_LEVEL: u32 = 6;
const ZSTD_LEVEL: i32 = 9;

/// The compression format of a packed image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PackedImageCompression {
    #[default]
    None,
    Gzip,
    Bzip2,
    Xz,
    Zstd,
}

/// Writes `image` as an archive to `out`, which may be a pipe. Modification times are clamped to `epoch`, in
/// Unix seconds.
///
/// Errors have exit code 121 and leave the output incomplete.
pub fn pack(
    image: &ContainerImage,
    compression: PackedImageCompression,
    epoch: i64,
    out: &File,
) -> Result<(), VaggaError> {
    let namespace = ImageFileIdMaps::for_export(image)?;
    if read_environ(&image.dir).is_ok_and(|environ| !environ.is_empty()) {
        common::report!(
            "warning: the archive does not include the environment variables that container {:?} inherits \
             from its OCI image; if programs need them, set them wherever the archive is used",
            image.name
        );
    }
    let status = namespace.run(|| {
        let written = ConfinedRootDir::open(image.root())
            .and_then(|root| write_compressed(&root, compression, epoch, out));
        match written {
            Ok(()) => 0,
            Err(e) => {
                let message = format!("cannot pack {:?}: {e}", image.root());
                if e.kind() == io::ErrorKind::StorageFull {
                    common::report!(
                        "{message}; free some space where the archive is written, or write it elsewhere"
                    );
                } else {
                    common::report!("{}", with_next_step(&message));
                }
                1
            }
        }
    })?;
    match status {
        ChildWaitStatus::Exited(0) => Ok(()),
        _ => Err(fail(format!(
            "cannot pack container {:?}; see the error above",
            image.name
        ))),
    }
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}

fn write_compressed(
    root: &ConfinedRootDir,
    compression: PackedImageCompression,
    epoch: i64,
    out: &File,
) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(1 << 17, out);
    match compression {
        PackedImageCompression::None => write_archive(root, epoch, &mut out)?,
        PackedImageCompression::Gzip => {
            let encoder = flate2::GzBuilder::new().write(&mut out, flate2::Compression::default());
            write_archive(root, epoch, encoder)?.finish()?;
            return out.flush();
        }
        PackedImageCompression::Bzip2 => {
            let encoder = bzip2::write::BzEncoder::new(&mut out, bzip2::Compression::best());
            write_archive(root, epoch, encoder)?.finish()?;
            return out.flush();
        }
        PackedImageCompression::Xz => {
            let encoder = liblzma::write::XzEncoder::new(&mut out, XZ_LEVEL);
            write_archive(root, epoch, encoder)?.finish()?;
            return out.flush();
        }
        PackedImageCompression::Zstd => {
            let mut encoder = zstd::stream::write::Encoder::new(&mut out, ZSTD_LEVEL)?;
            encoder.include_checksum(true)?;
            write_archive(root, epoch, encoder)?.finish()?;
            return out.flush();
        }
    }
    .flush()
}

/// Writes an uncompressed tar archive of everything under `root`. Must run in a user namespace with the
/// container's UID and GID maps.
pub fn write_uncompressed(root: &ConfinedRootDir, epoch: i64, out: impl Write) -> io::Result<()> {
    write_archive(root, epoch, out).map(drop)
}

/// Name resolution files that a build copies from the host.
const HOST_RESOLVER_FILES: [&str; 2] = ["etc/resolv.conf", "etc/hosts"];

/// Writes a cached build layer as an OCI layer tar stream and returns `out`. Overlayfs deletion markers
/// become OCI whiteouts. Must run in a user namespace with the container's UID and GID maps.
pub fn write_layer<W: Write>(root: &ConfinedRootDir, epoch: i64, out: W) -> io::Result<W> {
    write_entries(root, epoch, true, out)
}

/// Writes an uncompressed archive of everything under `root` and returns `out`.
fn write_archive<W: Write>(root: &ConfinedRootDir, epoch: i64, out: W) -> io::Result<W> {
    write_entries(root, epoch, false, out)
}

fn write_entries<W: Write>(root: &ConfinedRootDir, epoch: i64, whiteouts: bool, out: W) -> io::Result<W> {
    let mut packer = ImageTarWriter {
        whiteouts,
        tar: Builder::new(out),
        epoch,
        hard_links: HashMap::new(),
    };
    walk(root, &mut |visit| match visit.event {
        DirWalkEvent::LeaveDir => Ok(()),
        _ => packer
            .append_entry(visit)
            .map_err(|e| io::Error::new(e.kind(), format!("{:?}: {e}", visit.path))),
    })?;
    packer.tar.into_inner()
}

struct ImageTarWriter<W: Write> {
    /// Whether the tree is an overlayfs upper directory, whose deletion markers are converted to whiteouts.
    whiteouts: bool,
    tar: Builder<W>,
    epoch: i64,
    /// The first archived name of each hard-linked file, by device and inode number.
    hard_links: HashMap<(u64, u64), Vec<u8>>,
}

impl<W: Write> ImageTarWriter<W> {
    fn append_entry(&mut self, visit: &DirWalkEntry<'_>) -> io::Result<()> {
        let stat = &visit.stat;
        let mut name = [b"./", visit.path.as_os_str().as_bytes()].concat();
        if stat.kind() == FileKind::Dir && name.last() != Some(&b'/') {
            name.push(b'/');
        }
        if self.whiteouts && stat.kind() == FileKind::CharDevice && stat.rdev == 0 {
            return self.append_whiteout(
                visit.path.parent().unwrap_or(Path::new("")),
                visit.name.as_bytes(),
            );
        }
        let mut header = self.header(visit);
        if stat.kind() != FileKind::Dir && stat.nlink > 1 {
            let first_name = self
                .hard_links
                .entry((stat.dev, stat.ino))
                .or_insert_with(|| name.clone())
                .clone();
            if first_name != name {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return self.append(&mut header, &name, &first_name, &mut io::empty());
            }
        }
        match stat.kind() {
            FileKind::Dir => {
                let dir = visit.open()?;
                self.append_xattrs(&xattr::portable(dir.as_fd())?)?;
                self.append(&mut header, &name, b"", &mut io::empty())?;
                if self.whiteouts && is_opaque(&dir)? {
                    self.append_whiteout(visit.path, OPAQUE_WHITEOUT)
                } else {
                    Ok(())
                }
            }
            FileKind::File => {
                let file = visit.open()?;
                self.append_xattrs(&xattr::portable(file.as_fd())?)?;
                let size = if self.is_host_resolver_file(visit.path) {
                    0
                } else {
                    stat.size
                };
                header.set_size(size);
                let mut data = ExactSizeFileReader {
                    file: File::from(file),
                    remaining: size,
                };
                self.append(&mut header, &name, b"", &mut data)
            }
            FileKind::Symlink => {
                let target = at::read_link(visit.dir, visit.name)?;
                self.append(&mut header, &name, target.as_bytes(), &mut io::empty())
            }
            FileKind::Socket | FileKind::Unknown => {
                log::warn!(
                    "skipping {:?}: unsupported file type {:?}; a tar archive cannot store it, and the \
                     other files are still packed",
                    visit.path,
                    stat.kind()
                );
                Ok(())
            }
            _ => self.append(&mut header, &name, b"", &mut io::empty()),
        }
    }

    /// Returns `true` if a build layer is being archived and `path` is `/etc/resolv.conf` or `/etc/hosts`.
    /// These files must be archived as empty. vagga clears them at the end of a build, but earlier layers
    /// still contain copies of the build host's files.
    fn is_host_resolver_file(&self, path: &Path) -> bool {
        self.whiteouts && HOST_RESOLVER_FILES.iter().any(|file| path == Path::new(file))
    }

    /// Appends a whiteout, which marks `name` in a lower layer as deleted (OCI image specification, "Layer").
    fn append_whiteout(&mut self, dir: &Path, name: &[u8]) -> io::Result<()> {
        let mut file_name = b".wh.".to_vec();
        file_name.extend_from_slice(name);
        let path = Path::new(".").join(dir).join(OsStr::from_bytes(&file_name));
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(0);
        self.append(&mut header, path.as_os_str().as_bytes(), b"", &mut io::empty())
    }

    fn header(&self, visit: &DirWalkEntry<'_>) -> Header {
        let stat = &visit.stat;
        let mut header = Header::new_gnu();
        header.set_entry_type(match stat.kind() {
            FileKind::Dir => EntryType::Directory,
            FileKind::Symlink => EntryType::Symlink,
            FileKind::Fifo => EntryType::Fifo,
            FileKind::CharDevice => EntryType::Char,
            FileKind::BlockDevice => EntryType::Block,
            _ => EntryType::Regular,
        });
        header.set_mode(stat.permissions());
        header.set_uid(stat.uid.into());
        header.set_gid(stat.gid.into());
        header.set_mtime(u64::try_from(stat.mtime.sec.min(self.epoch)).unwrap_or(0));
        header.set_size(if stat.kind() == FileKind::File {
            stat.size
        } else {
            0
        });
        if matches!(stat.kind(), FileKind::CharDevice | FileKind::BlockDevice) {
            // These calls cannot fail: GNU headers have both fields, and device numbers fit in them.
            let _ = header.set_device_major(nix::sys::stat::major(stat.rdev) as u32);
            let _ = header.set_device_minor(nix::sys::stat::minor(stat.rdev) as u32);
        }
        header
    }

    fn append(
        &mut self,
        header: &mut Header,
        name: &[u8],
        link: &[u8],
        data: &mut dyn Read,
    ) -> io::Result<()> {
        self.append_long_name(EntryType::GNULongName, name)?;
        self.append_long_name(EntryType::GNULongLink, link)?;
        if let Some(fields) = header.as_gnu_mut() {
            copy_truncated(&mut fields.name, name);
            copy_truncated(&mut fields.linkname, link);
        }
        header.set_cksum();
        self.tar.append(header, data)
    }

    /// Appends a GNU long-name entry if `name` does not fit in a tar header.
    fn append_long_name(&mut self, kind: EntryType, name: &[u8]) -> io::Result<()> {
        if name.len() <= HEADER_NAME_BYTES {
            return Ok(());
        }
        let text = [name, b"\0"].concat();
        self.append_extension_entry(kind, LONG_NAME_ENTRY.as_bytes(), &text)
    }

    /// Appends extended attributes as pax records. Each record starts with its length, including the length
    /// field itself.
    fn append_xattrs(&mut self, append_xattrs: &[(Vec<u8>, Vec<u8>)]) -> io::Result<()> {
        let mut text = Vec::new();
        for (name, value) in append_xattrs {
            let rest = [b" SCHILY.xattr.", name.as_slice(), b"=", value, b"\n"].concat();
            let mut length = rest.len();
            while length != rest.len() + length.to_string().len() {
                length = rest.len() + length.to_string().len();
            }
            text.extend(length.to_string().bytes());
            text.extend(rest);
        }
        if text.is_empty() {
            Ok(())
        } else {
            self.append_extension_entry(EntryType::XHeader, b"././@PaxHeader", &text)
        }
    }

    fn append_extension_entry(&mut self, kind: EntryType, name: &[u8], text: &[u8]) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(text.len() as u64);
        if let Some(fields) = header.as_gnu_mut() {
            copy_truncated(&mut fields.name, name);
        }
        header.set_cksum();
        self.tar.append(&header, text)
    }
}

/// Returns `true` if overlayfs marks `dir` as opaque, which hides its contents in lower layers.
fn is_opaque(dir: &OwnedFd) -> io::Result<bool> {
    let value = xattr::get(dir.as_fd(), OsStr::new("user.overlay.opaque"))?;
    Ok(value.as_deref() == Some(b"y"))
}

/// Copies `text` into `field`, truncating it if necessary.
fn copy_truncated(field: &mut [u8], text: &[u8]) {
    for (to, from) in field.iter_mut().zip(text) {
        *to = *from;
    }
}

/// A reader that yields exactly the number of bytes declared in a file's tar header. Reading fails if the
/// file is shorter.
struct ExactSizeFileReader {
    file: File,
    remaining: u64,
}

impl Read for ExactSizeFileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let max_len = usize::try_from(self.remaining).map_or(buffer.len(), |left| left.min(buffer.len()));
        if max_len == 0 {
            return Ok(0);
        }
        match self.file.read(buffer.get_mut(..max_len).unwrap_or_default())? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file was truncated while it was being read; stop the processes that modify the image \
                 and pack it again",
            )),
            n => {
                self.remaining -= n as u64;
                Ok(n)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
    use std::path::Path;

    use sys::testing::TestTempDir;
    use vagga_base::archive::{ArchiveEntryWriter, ArchiveUnpackOptions, unpack_tar};

    use super::*;

    fn create_sample_tree(dir: &Path) {
        let deep = dir.join("n".repeat(90)).join("m".repeat(90));
        fs::create_dir_all(&deep).unwrap();
        fs::write(deep.join("file"), vec![7; 100_000]).unwrap();
        fs::hard_link(deep.join("file"), dir.join("again")).unwrap();
        symlink("t".repeat(300), dir.join("link")).unwrap();
        fs::set_permissions(dir.join("again"), fs::Permissions::from_mode(0o4751)).unwrap();
        let root = ConfinedRootDir::open(dir).unwrap();
        let name = std::ffi::OsStr::new("user.test");
        // Ignore errors, because some file systems do not support extended attributes.
        let _ = root.set_xattr("again", name, &[b'='; 90]);
        let _ = root.set_xattr(".", name, b"top");
        root.chmod(".", 0o1751).unwrap();
        root.mknod("pipe", libc::S_IFIFO | 0o640, 0).unwrap();
    }

    #[test]
    fn archive_is_reproducible_and_round_trips() {
        let t = TestTempDir::new();
        let (from, to) = (t.0.join("from"), t.0.join("to"));
        for dir in [&from, &to] {
            fs::create_dir(dir).unwrap();
        }
        create_sample_tree(&from);
        let root = ConfinedRootDir::open(&from).unwrap();
        let bytes = write_archive(&root, 1000, Vec::new()).unwrap();
        assert_eq!(write_archive(&root, 1000, Vec::new()).unwrap(), bytes);
        let options = ArchiveUnpackOptions {
            apply_root_metadata: true,
            ..ArchiveUnpackOptions::default()
        };
        let target = ConfinedRootDir::open(&to).unwrap();
        let writer = ArchiveEntryWriter::new(&target, Path::new("/"), &options).unwrap();
        unpack_tar(bytes.as_slice(), writer).unwrap();
        assert_eq!(write_archive(&target, 1000, Vec::new()).unwrap(), bytes);
        let hard_link = fs::metadata(to.join("again")).unwrap();
        assert_eq!(
            (hard_link.mode() & 0o7777, hard_link.nlink(), hard_link.mtime()),
            (0o4751, 2, 1000)
        );
        assert_eq!(
            fs::read_link(to.join("link")).unwrap(),
            fs::read_link(from.join("link")).unwrap()
        );
    }

    #[test]
    fn every_compression_format_round_trips() {
        let t = TestTempDir::new();
        fs::write(t.0.join("f"), "text").unwrap();
        let root = ConfinedRootDir::open(&t.0).unwrap();
        let plain = write_archive(&root, 0, Vec::new()).unwrap();
        for (compression, magic) in [
            (PackedImageCompression::Gzip, &b"\x1f\x8b"[..]),
            (PackedImageCompression::Bzip2, b"BZh"),
            (PackedImageCompression::Xz, b"\xfd7zXZ"),
            (PackedImageCompression::Zstd, b"\x28\xb5\x2f\xfd"),
        ] {
            let path = std::env::temp_dir().join(format!("vagga-pack-{}", std::process::id()));
            write_compressed(&root, compression, 0, &File::create(&path).unwrap()).unwrap();
            let packed = fs::read(&path).unwrap();
            fs::remove_file(&path).unwrap();
            assert!(packed.starts_with(magic), "{compression:?}");
            let mut unpacked = Vec::new();
            let mut reader = vagga_base::archive::decompress(io::Cursor::new(packed)).unwrap();
            reader.read_to_end(&mut unpacked).unwrap();
            assert_eq!(unpacked, plain);
        }
    }
}
