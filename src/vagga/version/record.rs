//! `.vagga/.versions`: which stamps of files have led to which versions, so that a command need not read the files of its
//! container again. A line each, the newest last:
//!
//! ```text
//! STAMP VERSION BESIDE CHECK      hex digits; BESIDE is `-` without any, CHECK the digest of the others
//! ```
//!
//! Whatever is damaged here is missing, and costs no more than the reading.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustc_serialize::hex::FromHex;

use super::stamp::Stamp;
use super::{Digest, Sink, Version};

const FILE: &str = ".versions";
/// Lines that are kept.
const MOST: usize = 200;
/// Bytes that are read.
const MAX_SIZE: u64 = 1 << 20;
/// Ticks of clocks of file systems are not longer.
const TICK: Duration = Duration::from_secs(2);

/// What is known of a container whose files were read before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    /// Its version.
    pub version: Version,
    /// See [`Digest::others`].
    pub others: Option<String>,
}

/// The lines of the file that are whole.
#[derive(Default)]
pub struct Records(Vec<String>);

impl Records {
    /// Reads the file of a project.
    pub fn read(vagga_dir: &Path) -> Records {
        let path = vagga_dir.join(FILE);
        let small = fs::symlink_metadata(&path).is_ok_and(|m| m.is_file() && m.len() <= MAX_SIZE);
        let text = match small {
            true => fs::read(&path).unwrap_or_default(),
            false => Vec::new(),
        };
        let text = String::from_utf8_lossy(&text);
        let whole = text.lines().filter(|line| {
            let parts = line.rsplit_once(' ');
            parts.is_some_and(|(rest, found)| found == check(rest))
        });
        Records(whole.map(String::from).collect())
    }

    /// What a stamp has led to.
    pub fn find(&self, stamp: &Stamp) -> Option<Known> {
        let stamp = stamp.hex();
        let line = self.0.iter().rev().find(|line| line.starts_with(&stamp))?;
        let words: Vec<&str> = line.split(' ').collect();
        let [_, version, others, _] = *words.as_slice() else {
            return None;
        };
        Some(Known {
            version: Version(version.from_hex().ok()?.try_into().ok()?),
            others: Some(others).filter(|o| *o != "-").map(String::from),
        })
    }
}

/// Adds a line, unless files may have changed since the stamp was taken at `begun`. What cannot be written is read again.
pub fn add(vagga_dir: &Path, stamp: &Stamp, begun: SystemTime, known: &Known) {
    if let Err(e) = try_add(vagga_dir, stamp, begun, known) {
        log::info!("cannot cache the version in {vagga_dir:?}: {e}");
    }
}

fn try_add(vagga_dir: &Path, stamp: &Stamp, begun: SystemTime, known: &Known) -> io::Result<()> {
    // Most that is too young is so by our own clock, too.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    if stamp.latest.sec >= now.saturating_sub(TICK).as_secs() as i64 {
        return Ok(());
    }
    let temporary: PathBuf = vagga_dir.join(format!("{FILE}.{}", std::process::id()));
    let mut file = File::options().write(true).create_new(true).open(&temporary)?;
    let written = (|| {
        // By the clock of the file system, which may be that of another machine.
        let since = begun.elapsed().unwrap_or(Duration::MAX).saturating_add(TICK);
        let safe = file
            .metadata()?
            .mtime()
            .saturating_sub_unsigned(since.as_secs() + 1);
        if stamp.latest.sec >= safe {
            return Ok(false);
        }
        let others = known.others.as_deref().unwrap_or("-");
        let line = format!("{} {} {others}", stamp.hex(), known.version.hex());
        let mut all = Records::read(vagga_dir).0;
        all.push(format!("{line} {}", check(&line)));
        let old = all.len().saturating_sub(MOST);
        all.drain(..old);
        file.write_all((all.join("\n") + "\n").as_bytes())?;
        fs::rename(&temporary, vagga_dir.join(FILE)).map(|()| true)
    })();
    if !matches!(written, Ok(true)) {
        fs::remove_file(&temporary)?;
    }
    written.map(drop)
}

fn check(line: &str) -> String {
    let mut digest = Digest::new();
    digest.contents(line.as_bytes());
    digest.finish().short()
}
