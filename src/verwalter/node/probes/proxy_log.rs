//! Follows the access log that Caddy writes for all applications together.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

use sys::fs::replace;
use verwalter_model::application::request_log::PROXY_LOG;

/// systemd deletes /run/verwalter whenever the daemon stops, so the file is outside that directory.
const POSITION_FILE: &str = "/run/verwalter-requests-position";

pub struct ProxyLogFollower {
    path: PathBuf,
    /// Has the inode and the offset of the next line, so that a restarted daemon continues there.
    position_file: PathBuf,
    file: Option<BufReader<File>>,
}

impl Default for ProxyLogFollower {
    fn default() -> ProxyLogFollower {
        ProxyLogFollower::new(PROXY_LOG.into(), POSITION_FILE.into())
    }
}

impl ProxyLogFollower {
    fn new(path: PathBuf, position_file: PathBuf) -> ProxyLogFollower {
        let saved = fs::read(&position_file)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<(u64, u64)>(&bytes).ok());
        let start = match saved {
            Some((inode, offset)) if path.metadata().is_ok_and(|file| file.ino() == inode) => {
                SeekFrom::Start(offset)
            }
            Some(_) => SeekFrom::Start(0),
            // The existing lines are from before the boot.
            None => SeekFrom::End(0),
        };
        let mut follower = ProxyLogFollower {
            path,
            position_file,
            file: None,
        };
        follower.file = follower.open(start).ok();
        follower
    }

    fn open(&self, start: SeekFrom) -> io::Result<BufReader<File>> {
        // The directory belongs to Caddy's user.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let mut file = OpenOptions::new()
            .read(true)
            .custom_flags(flags)
            .open(&self.path)?;
        file.seek(start)?;
        Ok(BufReader::new(file))
    }

    /// Passes each new line to `visit`, with its newline.
    pub fn read_new_lines(&mut self, mut visit: impl FnMut(&str)) -> io::Result<()> {
        let current = fs::metadata(&self.path)?;
        let is_same_file = match &mut self.file {
            Some(file) => {
                file.get_ref().metadata()?.ino() == current.ino() && file.stream_position()? <= current.len()
            }
            None => false,
        };
        if !is_same_file {
            self.read_to_end(&mut visit)?;
            self.file = Some(self.open(SeekFrom::Start(0))?);
        }
        self.read_to_end(&mut visit)
    }

    fn read_to_end(&mut self, visit: &mut impl FnMut(&str)) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        let (start, metadata, mut line) = (file.stream_position()?, file.get_ref().metadata()?, Vec::new());
        let mut offset = start;
        // The size limits the work, even if Caddy keeps writing.
        while offset < metadata.len() && file.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            visit(std::str::from_utf8(&line).unwrap_or_default());
            offset += line.len() as u64;
            line.clear();
        }
        file.seek(SeekFrom::Start(offset))?;
        if offset > start {
            // Without the position, a restart only skips some lines.
            let _ = replace(
                &self.position_file,
                format!("[{}, {offset}]", metadata.ino()).as_bytes(),
                0o600,
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn each_new_line_is_read_once_across_rotation_truncation_and_restart() {
        let dir = TestTempDir::new();
        let (path, mut lines) = (dir.0.join("log"), String::new());
        let append = |text: &str| {
            let mut file = OpenOptions::new().append(true).create(true).open(&path).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        };
        let start = || ProxyLogFollower::new(path.clone(), dir.0.join("position"));
        let mut read =
            |follower: &mut ProxyLogFollower| follower.read_new_lines(|line| lines += line).unwrap();
        append("old\n");
        let mut follower = start();
        append("par");
        read(&mut follower);
        append("tial\n");
        fs::rename(&path, dir.0.join("old")).unwrap();
        append("rotated\n");
        read(&mut follower);
        fs::write(&path, "cut\n").unwrap();
        read(&mut follower);
        append("restarted\n");
        read(&mut start());
        assert_eq!(lines, "partial\nrotated\ncut\nrestarted\n");
    }
}
