//! Writes and reads the tar streams of `vagga cp`. A container's stream is untrusted.
//!
//! Unlike the unpacker of images, this one works among a user's files. It replaces a file only with a complete copy,
//! keeps the modes of existing directories, and creates no devices or setuid files.

use std::ffi::OsStr;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Component, Path, PathBuf};

use sys::fs::{FileKind, FileTimestamp};
use sys::path::ConfinedRootDir;
use tar::{Archive, Builder, Entries, Entry, EntryType, Header};
use vagga_base::archive::TarHeaderSizeGuard;

/// The name with which `pack` omits the directory itself, so that `tar` keeps the mode of the destination.
pub const WITHOUT_TOP_ENTRY: &str = "";

#[derive(Clone, Copy)]
pub struct FileOwner {
    pub uid: u32,
    pub gid: u32,
}

/// Returns the name that a file has until its copy is complete.
pub fn temporary_name() -> String {
    format!(".vagga-cp-{}~", std::process::id())
}

pub fn pack(root: &ConfinedRootDir, path: &Path, name: &OsStr, output: impl Write) -> io::Result<()> {
    // The list comes first, because a mount can place the destination inside the source.
    let mut files = Vec::new();
    let mut pending = vec![(
        path.to_path_buf(),
        PathBuf::from(name),
        root.lstat(path).map_err(at(path))?.kind(),
    )];
    while let Some((path, name, kind)) = pending.pop() {
        if kind == FileKind::Dir {
            let entries = root.read_dir(&path).map_err(at(&path))?;
            pending.extend(
                entries
                    .iter()
                    .map(|entry| (path.join(&entry.name), name.join(&entry.name), entry.kind)),
            );
        }
        if name.as_os_str() != WITHOUT_TOP_ENTRY {
            files.push((path, name));
        }
    }
    let mut builder = Builder::new(BufWriter::new(output));
    for (path, name) in files {
        append(&mut builder, root, &path, &name).map_err(at(&path))?;
    }
    builder.into_inner()?.flush()
}

fn append(
    builder: &mut Builder<impl Write>,
    root: &ConfinedRootDir,
    path: &Path,
    name: &Path,
) -> io::Result<()> {
    let stat = root.lstat(path)?;
    let mut header = Header::new_gnu();
    header.set_mode(stat.mode & 0o777);
    header.set_uid(stat.uid.into());
    header.set_gid(stat.gid.into());
    header.set_mtime(stat.mtime.sec.try_into().unwrap_or(0));
    header.set_size(0);
    match stat.kind() {
        FileKind::Dir => {
            header.set_entry_type(EntryType::Directory);
            builder.append_data(&mut header, name, io::empty())
        }
        FileKind::Symlink => {
            header.set_entry_type(EntryType::Symlink);
            builder.append_link(&mut header, name, root.read_link(path)?)
        }
        FileKind::File => {
            header.set_entry_type(EntryType::Regular);
            header.set_size(stat.size);
            let mut content = root.open_read(path)?.take(stat.size);
            builder.append_data(&mut header, name, &mut content)?;
            match content.limit() {
                0 => Ok(()),
                _ => Err(io::Error::other("the file has shrunk during the copy; try again")),
            }
        }
        _ => {
            report_skipped(path);
            Ok(())
        }
    }
}

/// Unpacks an archive of one file or directory. `target` gets whether it is a directory, and returns its new path.
pub fn unpack_as(
    root: &ConfinedRootDir,
    target: impl FnOnce(bool) -> io::Result<PathBuf>,
    owner: Option<FileOwner>,
    input: impl Read,
) -> io::Result<()> {
    let mut archive = Archive::new(TarHeaderSizeGuard::new(input));
    let mut entries = archive.entries()?;
    let mut top = entries.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let kind = top.header().entry_type();
    if !(kind.is_dir() || kind.is_file() || kind.is_symlink()) {
        return Err(io::Error::other("the source is not a file, directory or symlink"));
    }
    let target = target(kind.is_dir())?;
    let prefix = relative_name(&top.path()?, "".as_ref())?;
    let mut writer = EntryWriter {
        root,
        prefix: &prefix,
        owner,
        new_dirs: Vec::new(),
    };
    writer.write(&mut top, &target).map_err(at(&target))?;
    if kind.is_dir() {
        unpack_entries(&root.subroot(&target)?, &prefix, owner, entries)?;
    }
    writer.finish()?;
    drain(archive)
}

pub fn unpack_into(dir: &ConfinedRootDir, owner: Option<FileOwner>, input: impl Read) -> io::Result<()> {
    let mut archive = Archive::new(TarHeaderSizeGuard::new(input));
    unpack_entries(dir, "".as_ref(), owner, archive.entries()?)?;
    drain(archive)
}

/// Reads the padding after the last entry, so that the sender's last write succeeds.
fn drain(archive: Archive<impl Read>) -> io::Result<()> {
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

fn unpack_entries(
    root: &ConfinedRootDir,
    prefix: &Path,
    owner: Option<FileOwner>,
    entries: Entries<'_, impl Read>,
) -> io::Result<()> {
    let mut writer = EntryWriter {
        root,
        prefix,
        owner,
        new_dirs: Vec::new(),
    };
    for entry in entries {
        let mut entry = entry?;
        let path = relative_name(&entry.path()?, prefix)?;
        if let Some(parent) = path.parent() {
            root.mkdir_all(Path::new("/").join(parent), 0o755)
                .and_then(|()| writer.write(&mut entry, &path))
                .map_err(at(&path))?;
        }
    }
    writer.finish()
}

fn relative_name(name: &Path, prefix: &Path) -> io::Result<PathBuf> {
    let plain = PathBuf::from_iter(
        name.components()
            .filter(|part| !matches!(part, Component::CurDir | Component::RootDir)),
    );
    match plain.strip_prefix(prefix) {
        Ok(rest) if !rest.iter().any(|part| part == "..") => Ok(rest.into()),
        _ => Err(io::Error::other(format!(
            "the archive's entry {name:?} is outside the source"
        ))),
    }
}

struct EntryWriter<'a> {
    root: &'a ConfinedRootDir,
    /// The name of the archive's top entry.
    prefix: &'a Path,
    owner: Option<FileOwner>,
    /// These directories get their modes last, because a mode may forbid writing.
    new_dirs: Vec<(PathBuf, u32)>,
}

impl EntryWriter<'_> {
    fn write(&mut self, entry: &mut Entry<'_, impl Read>, path: &Path) -> io::Result<()> {
        let root = self.root;
        let mode = entry.header().mode()? & 0o777;
        match entry.header().entry_type() {
            EntryType::Directory if root.lstat(path).is_ok_and(|stat| stat.kind() == FileKind::Dir) => Ok(()),
            EntryType::Directory => {
                root.mkdir(path, mode | 0o700)?;
                self.new_dirs.push((path.into(), mode));
                self.set_owner(path)
            }
            EntryType::Regular | EntryType::GNUSparse | EntryType::Symlink | EntryType::Link => {
                let temporary = path.with_file_name(temporary_name());
                let result = self
                    .create(entry, &temporary, mode)
                    .and_then(|()| root.rename(&temporary, path));
                // After a successful rename, the name is gone.
                let _ = root.unlink(&temporary);
                result
            }
            EntryType::XGlobalHeader => Ok(()),
            _ => {
                report_skipped(path);
                Ok(())
            }
        }
    }

    fn create(&self, entry: &mut Entry<'_, impl Read>, path: &Path, mode: u32) -> io::Result<()> {
        let root = self.root;
        let link = entry.link_name()?.map(PathBuf::from).unwrap_or_default();
        match entry.header().entry_type() {
            EntryType::Link => return root.hard_link(relative_name(&link, self.prefix)?, path),
            EntryType::Symlink => root.symlink(link, path)?,
            _ => {
                if io::copy(entry, &mut root.create_new(path, 0o600)?)? != entry.size() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                root.chmod(path, mode)?;
            }
        }
        let time = FileTimestamp {
            sec: entry.header().mtime()?.try_into().unwrap_or(0),
            nsec: 0,
        };
        root.set_times(path, time, time)?;
        self.set_owner(path)
    }

    fn set_owner(&self, path: &Path) -> io::Result<()> {
        self.owner
            .map_or(Ok(()), |owner| self.root.chown(path, owner.uid, owner.gid))
    }

    fn finish(self) -> io::Result<()> {
        self.new_dirs
            .iter()
            .rev()
            .try_for_each(|(path, mode)| self.root.chmod(path, *mode).map_err(at(path)))
    }
}

fn report_skipped(path: &Path) {
    log::warn!("skipping {path:?}, which is a socket, pipe or device");
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error + '_ {
    move |e| io::Error::new(e.kind(), format!("{path:?}: {e}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    /// Each entry has a type, a name and a link target. A file contains `new`.
    fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = Builder::new(Vec::new());
        for (kind, name, link) in entries {
            let content = if kind.is_file() { "new" } else { "" };
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(link).unwrap();
            header.set_entry_type(*kind);
            header.set_mode(0o755);
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, content.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn an_archive_reaches_nothing_outside_the_target() {
        use EntryType::{Directory, Link, Regular, Symlink};
        let top = (Directory, "top", "");
        for (entries, succeeds) in [
            (vec![top, (Regular, "top/../kept", "")], false),
            (vec![top, (Regular, "kept", "")], false),
            (vec![top, (Link, "top/link", "kept")], false),
            (vec![(Link, "top", "top/kept")], false),
            (
                vec![top, (Symlink, "top/up", ".."), (Regular, "top/up/kept", "")],
                true,
            ),
            (vec![(Symlink, "top", "."), (Regular, "top/kept", "")], true),
        ] {
            let dir = TestTempDir::new();
            fs::write(dir.0.join("kept"), "old").unwrap();
            let root = ConfinedRootDir::open(&dir.0).unwrap();
            let result = unpack_as(&root, |_| Ok("copy".into()), None, &archive(&entries)[..]);
            assert_eq!(result.is_ok(), succeeds, "{entries:?}: {result:?}");
            assert_eq!(fs::read(dir.0.join("kept")).unwrap(), b"old", "{entries:?}");
        }
    }

    #[test]
    fn an_interrupted_copy_keeps_the_old_file() {
        let dir = TestTempDir::new();
        fs::write(dir.0.join("kept"), "old").unwrap();
        let root = ConfinedRootDir::open(&dir.0).unwrap();
        let bytes = archive(&[(EntryType::Regular, "file", "")]);
        assert!(unpack_as(&root, |_| Ok("kept".into()), None, &bytes[..513]).is_err());
        assert_eq!(fs::read(dir.0.join("kept")).unwrap(), b"old");
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 1);
    }
}
