//! Unpacks and lists tar streams.

use std::borrow::Cow;
use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::io::{self, Cursor, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use tar::{Archive, Entry, EntryType, Header};

use super::entry_hook::{ArchiveEntryHook, ArchiveEntryKind, HookedContentReader, PassthroughArchiveHook};
use super::guard::TarHeaderSizeGuard;
use super::pax::PaxRecords;
use super::sparse::{SparseFileHeader, SparseFileReader, SparsePaxRecords};
use super::writer::{ArchiveEntryMetadata, ArchiveEntryWriter, normalize};
use super::{ArchiveError, ArchiveUnpackSummary};

/// Size of a tar block. Headers are one block, and contents are padded to whole blocks.
const BLOCK_BYTES: usize = 512;
/// Prefix of the pax records that hold extended attributes (star, GNU tar, bsdtar).
const XATTR_RECORD_PREFIX: &[u8] = b"SCHILY.xattr.";

/// Unpacks an uncompressed tar stream (ustar, GNU or pax) through `writer`.
///
/// Fails if the archive is corrupt, a name escapes the destination, or a file system operation fails. The
/// error names the entry.
pub fn unpack_tar(
    stream: impl Read,
    writer: ArchiveEntryWriter,
) -> Result<ArchiveUnpackSummary, ArchiveError> {
    unpack_tar_with(stream, writer, &mut PassthroughArchiveHook)
}

/// Like [`unpack_tar`], but lets `hook` redirect or skip each entry.
pub fn unpack_tar_with(
    stream: impl Read,
    mut writer: ArchiveEntryWriter,
    hook: &mut dyn ArchiveEntryHook,
) -> Result<ArchiveUnpackSummary, ArchiveError> {
    let (mut archive, records) = open(stream)?;
    for entry in archive.entries()? {
        unpack_entry(entry?, &records.take(), &mut writer, hook, &|owner| owner)?;
    }
    // Read past the end marker, so that the checksum of the compressed stream is verified.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    writer.finish()
}

/// Translates the UID and GID of an entry.
type OwnerMapping<'a> = dyn Fn((u32, u32)) -> (u32, u32) + 'a;

/// The destination of the top-level entry `name` and of everything below it.
pub struct ArchivePart<'a> {
    pub name: &'a str,
    pub writer: ArchiveEntryWriter<'a>,
    pub map_owner: Box<OwnerMapping<'a>>,
}

/// Unpacks one stream into several destinations, and skips the entries that belong to none of `parts`.
pub fn unpack_tar_parts(stream: impl Read, mut parts: Vec<ArchivePart>) -> Result<(), ArchiveError> {
    let (mut archive, records) = open(stream)?;
    for entry in archive.entries()? {
        let (entry, pax) = (entry?, records.take());
        let name = normalize(&entry_path(&entry, &pax))?;
        if let Some(part) = parts.iter_mut().find(|part| name.starts_with(part.name)) {
            unpack_entry(
                entry,
                &pax,
                &mut part.writer,
                &mut PassthroughArchiveHook,
                &part.map_owner,
            )?;
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    parts
        .into_iter()
        .try_for_each(|part| part.writer.finish().map(drop))
}

/// Calls `visit` with the name of each entry, without any leading `/` or `./`.
///
/// Fails if the archive is corrupt, a name contains `..`, or `visit` fails.
pub fn for_each_name(
    stream: impl Read,
    mut visit: impl FnMut(&Path) -> Result<(), ArchiveError>,
) -> Result<(), ArchiveError> {
    let (mut archive, records) = open(stream)?;
    for entry in archive.entries()? {
        visit(&normalize(&entry_path(&entry?, &records.take()))?)?;
    }
    Ok(())
}

/// Returns whether an uncompressed stream starts with the header of a tar entry.
pub fn is_tar(mut stream: impl Read) -> bool {
    let mut block = [0; BLOCK_BYTES];
    stream.read_exact(&mut block).is_ok() && block != [0; BLOCK_BYTES] && check_header(&block).is_ok()
}

/// Validates the first header and opens the archive with a limit on the size of extension headers. The cell
/// receives the pax records of each entry.
fn open<R: Read>(mut stream: R) -> Result<(Archive<impl Read>, Rc<Cell<PaxRecords>>), ArchiveError> {
    let mut first = Vec::with_capacity(BLOCK_BYTES);
    (&mut stream).take(BLOCK_BYTES as u64).read_to_end(&mut first)?;
    check_header(&first)?;
    let guard = TarHeaderSizeGuard::new(Cursor::new(first).chain(stream));
    let records = Rc::clone(&guard.entry_records);
    Ok((Archive::new(guard), records))
}

/// Verifies the checksum of the first header, to reject data that is not a tar archive. Empty or all-zero
/// input counts as an empty archive.
fn check_header(block: &[u8]) -> Result<(), ArchiveError> {
    if block.iter().all(|byte| *byte == 0) {
        return Ok(());
    }
    let header: Option<&[u8; BLOCK_BYTES]> = block.try_into().ok();
    let checksum_matches = header
        .map(|block| Header::from_byte_slice(block))
        .is_some_and(|header| {
            let sum = block.iter().enumerate().map(|(at, byte)| match at {
                148..156 => u32::from(b' '),
                _ => u32::from(*byte),
            });
            header.cksum().is_ok_and(|cksum| cksum == sum.sum::<u32>())
        });
    match checksum_matches {
        true => Ok(()),
        false if block.starts_with(b"PK") => Err(ArchiveError::new(
            "this is a zip archive, not a tar archive; use !Unzip",
        )),
        false => Err(ArchiveError::new(
            "not a tar archive, or unsupported compression (supported: gzip, xz, bzip2, zstd and plain \
             tar); check that the URL or path names the archive itself",
        )),
    }
}

fn unpack_entry(
    mut entry: Entry<impl Read>,
    pax: &PaxRecords,
    writer: &mut ArchiveEntryWriter,
    hook: &mut dyn ArchiveEntryHook,
    map_owner: &OwnerMapping,
) -> Result<(), ArchiveError> {
    let kind = entry.header().entry_type();
    if matches!(kind, EntryType::XGlobalHeader | EntryType::XHeader) || kind.as_byte() == VOLUME_LABEL {
        return Ok(());
    }
    let name = entry_path(&entry, pax);
    let records = read_pax_records(pax).map_err(|e| ArchiveError::io(&name, &e))?;
    let name = records.sparse.as_ref().map_or(name, |sparse| sparse.name.clone());
    let Some(target) = writer.resolve_entry_path(&name)? else {
        return Ok(());
    };
    let mut meta = read_metadata(&entry).map_err(|e| ArchiveError::entry(&name, &e))?;
    meta.owner = map_owner(meta.owner);
    let link = pax
        .get(b"linkpath")
        .map(Cow::from)
        .or_else(|| entry.link_name_bytes())
        .map(path);
    let entry_kind = classify_entry(
        kind,
        link.as_deref(),
        entry.size() == 0 && name.as_os_str().as_bytes().ends_with(b"/"),
    );
    let Some(target) = hook.target_path(target, &entry_kind, &meta)? else {
        return Ok(());
    };
    match (kind, link) {
        (EntryType::Directory, _) => writer.write_dir(&target, meta),
        _ if kind.as_byte() == DUMP_DIR => writer.write_dir(&target, meta),
        // Some tools write the top directory as an empty file without a name.
        (EntryType::Regular, _) if name.as_os_str().is_empty() && entry.size() == 0 => return Ok(()),
        _ if target.as_os_str().is_empty() => Err(ArchiveError::entry(&name, &"is not a directory")),
        (EntryType::Symlink, Some(link)) => writer.symlink(&target, &link, meta),
        (EntryType::Link, Some(link)) => return writer.hard_link(&target, &link),
        (EntryType::Symlink | EntryType::Link, None) => Err(ArchiveError::entry(
            &name,
            &"the link has no target; the archive is corrupt, so download or create it again",
        )),
        (EntryType::Fifo, _) => writer.fifo(&target, meta),
        (EntryType::Char | EntryType::Block, _) => {
            return writer.skip_device(&target);
        }
        _ if kind.as_byte() == MULTI_VOLUME_CONTINUATION => Err(ArchiveError::entry(
            &name,
            &"the file is continued from another volume; multi-volume archives are not supported, so \
              recreate it as a single archive",
        )),
        // POSIX: unknown types are treated as regular files. Old archives mark directories by a trailing
        // slash only.
        _ if entry.size() == 0 && name.as_os_str().as_bytes().ends_with(b"/") => {
            writer.write_dir(&target, meta)
        }
        _ => match records.sparse {
            Some(sparse) => SparseFileReader::new(&mut entry, sparse.size)
                .map_err(|e| ArchiveError::io(&name, &e))
                .and_then(|inner| {
                    writer.write_file(
                        &target,
                        meta,
                        sparse.size,
                        &mut HookedContentReader { inner, hook },
                    )
                }),
            None => {
                let size = entry.size();
                writer.write_file(
                    &target,
                    meta,
                    size,
                    &mut HookedContentReader {
                        inner: &mut entry,
                        hook,
                    },
                )
            }
        },
    }?;
    for (attribute, value) in &records.attributes {
        writer.set_xattr(&target, attribute, value)?;
    }
    Ok(())
}

/// Classifies a tar entry. `dir_like` is true for an empty entry whose name ends with a slash.
fn classify_entry(kind: EntryType, link: Option<&Path>, dir_like: bool) -> ArchiveEntryKind {
    let link = link.unwrap_or(Path::new("")).to_owned();
    match kind {
        EntryType::Directory => ArchiveEntryKind::Dir,
        EntryType::Symlink => ArchiveEntryKind::Symlink(link),
        EntryType::Link => ArchiveEntryKind::HardLink(link),
        EntryType::Fifo | EntryType::Char | EntryType::Block => ArchiveEntryKind::Special,
        _ if kind.as_byte() == DUMP_DIR || dir_like => ArchiveEntryKind::Dir,
        _ => ArchiveEntryKind::File,
    }
}

/// GNU tar entry type for the archive's label, which is not a file.
const VOLUME_LABEL: u8 = b'V';
/// GNU tar entry type for a directory in an incremental backup. The entry's data is a list of the file names
/// in the directory.
const DUMP_DIR: u8 = b'D';
/// GNU tar entry type for the continuation of a file from a previous volume.
const MULTI_VOLUME_CONTINUATION: u8 = b'M';

/// The pax records of an entry that the `tar` crate does not apply itself.
#[derive(Default)]
struct ExtraPaxRecords {
    sparse: Option<SparseFileHeader>,
    attributes: Vec<(OsString, Vec<u8>)>,
}

fn read_pax_records(pax: &PaxRecords) -> io::Result<ExtraPaxRecords> {
    let mut extra = ExtraPaxRecords::default();
    let mut sparse = SparsePaxRecords::default();
    for (key, value) in pax.iter() {
        if let Some(name) = key.strip_prefix(XATTR_RECORD_PREFIX) {
            // Keep only file capabilities and `user.*` attributes. Other extended attributes are specific to
            // the host that created the archive.
            if name == b"security.capability" || name.starts_with(b"user.") {
                let name = OsStr::from_bytes(name).to_owned();
                extra.attributes.push((name, value.to_owned()));
            }
        } else if let Some(key) = key.strip_prefix(b"GNU.sparse.") {
            sparse.add(key, value);
        }
    }
    extra.sparse = sparse.finish()?;
    Ok(extra)
}

fn entry_path(entry: &Entry<impl Read>, pax: &PaxRecords) -> PathBuf {
    path(pax.get(b"path").map_or_else(|| entry.path_bytes(), Cow::from))
}

fn path(bytes: Cow<'_, [u8]>) -> PathBuf {
    Path::new(OsStr::from_bytes(&bytes)).to_owned()
}

/// Reads the mode, owner and modification time of an entry. As in GNU tar, owner fields that old archives
/// leave blank count as 0.
fn read_metadata(entry: &Entry<impl Read>) -> std::io::Result<ArchiveEntryMetadata> {
    let header = entry.header();
    let id = |id: u64| {
        u32::try_from(id).map_err(|_| {
            std::io::Error::other(format!(
                "owner {id} is out of range; user and group IDs must fit in 32 bits, so recreate the \
             archive with other owners"
            ))
        })
    };
    Ok(ArchiveEntryMetadata {
        mode: header.mode()? & 0o7777,
        owner: (id(header.uid().unwrap_or(0))?, id(header.gid().unwrap_or(0))?),
        mtime: header.mtime().ok().and_then(|time| i64::try_from(time).ok()),
    })
}
