//! Extracts zip archives.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ::zip::extra_fields::ExtraField;
use ::zip::read::ZipFile;
use sys::calendar::UtcDateTime;
use zip::{DateTime, HasZipMetadata, ZipArchive};

use super::writer::{ArchiveEntryMetadata, ArchiveEntryWriter};
use super::{ArchiveError, ArchiveUnpackSummary};

/// Maximum length of a symlink target (`PATH_MAX`).
const MAX_LINK_TARGET_BYTES: u64 = 4096;
const S_IFMT: u32 = 0o170000;
const S_IFLNK: u32 = 0o120000;
/// The "host system" value of zip entries that were created on Windows. See the "version made by" field in
/// the zip specification.
const HOST_SYSTEM_FAT: u8 = 0;

/// Unpacks a zip file through `writer`. The `subdir` option, which selects the directory to unpack, must
/// match the entry names exactly, without path normalization.
///
/// Fails if the archive is corrupt or encrypted, uses an unsupported compression method, or has paths that
/// escape the destination.
pub fn unpack_zip(file: File, mut writer: ArchiveEntryWriter) -> Result<ArchiveUnpackSummary, ArchiveError> {
    let mut archive = ZipArchive::new(BufferedSeekReader::new(file)?).map_err(|e| {
        ArchiveError::new(format!(
            "cannot read the zip archive: {e}; check that the file is a complete zip archive"
        ))
    })?;
    for index in 0..archive.len() {
        let raw = archive.by_index_raw(index).map_err(|e| {
            ArchiveError::new(format!(
                "cannot read zip entry {index}: {e}; the archive may be corrupt, so download or create it \
                 again"
            ))
        })?;
        let (name, encrypted) = (entry_path(&raw), raw.encrypted());
        drop(raw);
        if encrypted {
            return Err(ArchiveError::entry(
                &name,
                &"is encrypted, which is not supported; use an archive without a password",
            ));
        }
        if let Some(target) = writer.resolve_entry_path(&name)? {
            let entry = archive
                .by_index(index)
                .map_err(|e| ArchiveError::entry(&name, &e))?;
            unpack_entry(entry, &name, target, &mut writer)?;
        }
    }
    writer.finish()
}

const READ_BUFFER_BYTES: usize = 64 * 1024;

/// A buffered file reader that keeps its buffer across short seeks, because the zip reader seeks often.
struct BufferedSeekReader {
    file: File,
    size: u64,
    position: u64,
    buffer_start: u64,
    buffer: Vec<u8>,
}

impl BufferedSeekReader {
    fn new(file: File) -> io::Result<BufferedSeekReader> {
        Ok(BufferedSeekReader {
            size: file.metadata()?.len(),
            file,
            position: 0,
            buffer_start: 0,
            buffer: Vec::new(),
        })
    }

    /// Returns the buffered bytes from the current position onwards.
    fn buffered(&self) -> &[u8] {
        let skip = self
            .position
            .checked_sub(self.buffer_start)
            .and_then(|n| usize::try_from(n).ok());
        skip.and_then(|n| self.buffer.get(n..)).unwrap_or_default()
    }
}

impl Read for BufferedSeekReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.buffered().is_empty() {
            self.buffer.resize(READ_BUFFER_BYTES, 0);
            self.buffer_start = self.position;
            let n = self.file.read_at(&mut self.buffer, self.position);
            self.buffer.truncate(n.as_ref().copied().unwrap_or(0));
            n?;
        }
        let n = self.buffered().read(buf)?;
        self.position += n as u64;
        Ok(n)
    }
}

impl Seek for BufferedSeekReader {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = match target {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::End(distance) => self.size.checked_add_signed(distance),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
        };
        self.position = position.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
        Ok(self.position)
    }
}

/// Returns the path of a zip entry. A name that is valid UTF-8 is used as is, regardless of the entry's
/// encoding flag. Other names are decoded from the legacy code page.
///
/// Backslashes are converted because some Windows programs (PowerShell 5, .NET before 4.6.1) use them as path
/// separators.
fn entry_path<R: Read>(entry: &ZipFile<'_, R>) -> PathBuf {
    let created_on_windows = entry.get_metadata().system as u8 == HOST_SYSTEM_FAT;
    match std::str::from_utf8(entry.name_raw()) {
        Ok(name) if created_on_windows && !name.contains('/') => name.replace('\\', "/").into(),
        Err(_) if let Ok(name) = entry.name() => PathBuf::from(&*name),
        _ => PathBuf::from(OsStr::from_bytes(entry.name_raw())),
    }
}

fn unpack_entry<R: Read>(
    mut entry: ZipFile<'_, R>,
    name: &Path,
    target: PathBuf,
    writer: &mut ArchiveEntryWriter,
) -> Result<(), ArchiveError> {
    let is_link = entry.unix_mode().is_some_and(|mode| mode & S_IFMT == S_IFLNK);
    // Zip programs that do not support Unix permissions store a mode of zero. Treat that as no mode.
    let mode = entry.unix_mode().filter(|mode| mode & 0o777 != 0);
    let mtime = mtime(&entry);
    let meta = |default| ArchiveEntryMetadata {
        mode: mode.unwrap_or(default) & 0o7777,
        owner: (0, 0),
        mtime,
    };
    if entry.is_dir() {
        return writer.write_dir(&target, meta(0o755));
    }
    if target.as_os_str().is_empty() {
        return Err(ArchiveError::entry(name, &"is not a directory"));
    }
    if is_link {
        let mut text = Vec::new();
        (&mut entry)
            .take(MAX_LINK_TARGET_BYTES)
            .read_to_end(&mut text)
            .map_err(|e| ArchiveError::io(name, &e))?;
        let text = PathBuf::from(OsString::from_vec(text));
        return writer.symlink(&target, &text, meta(0o777));
    }
    let size = entry.size();
    writer.write_file(&target, meta(0o644), size, &mut entry)
}

/// Returns the modification time in seconds since the Unix epoch. Uses the extended timestamp if present,
/// otherwise the MS-DOS time, which has no time zone and is read as UTC.
fn mtime<R: Read>(entry: &ZipFile<'_, R>) -> Option<i64> {
    let exact = entry.extra_data_fields().find_map(|field| match field {
        ExtraField::ExtendedTimestamp(times) => times.mod_time(),
        _ => None,
    });
    match exact {
        Some(seconds) => Some(i64::from(seconds)),
        None => entry.last_modified().map(|time| to_unix_seconds(&time)),
    }
}

/// Converts `time`, read as UTC, to seconds since the Unix epoch.
fn to_unix_seconds(time: &DateTime) -> i64 {
    let date = UtcDateTime {
        year: time.year().into(),
        month: time.month(),
        day: time.day(),
        hour: time.hour(),
        minute: time.minute(),
        second: time.second(),
    };
    date.to_seconds()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_dos_times_to_unix_seconds() {
        for (year, month, day, expected) in [
            (1980, 1, 1, 315_532_800),
            (2000, 2, 29, 951_782_400),
            (2024, 12, 31, 1_735_603_200),
        ] {
            let time = DateTime::from_date_and_time(year, month, day, 1, 2, 4).unwrap();
            assert_eq!(to_unix_seconds(&time), expected + 3724);
        }
    }
}
