//! Reads a sandbox's complete deployment history, oldest line first.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use super::{DeploymentHistoryProcessMap, MAX_ROTATED_FILES, parse};

/// Maximum length of a line in the deployment history. A longer line is truncated and then counts as corrupt.
/// No real processes file produces such a long line.
const MAX_LINE_BYTES: usize = 16 << 20;

/// The parsed content of a line in the deployment history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ParsedDeploymentHistoryLine {
    /// A configuration that differs from the previous one. Holds its start time in seconds since the Unix
    /// epoch, and its images.
    Version(i64, BTreeSet<String>),
    /// A corrupt line, with its 1-based line number.
    Corrupt(usize),
}

/// A line of the deployment history that is either a new version or corrupt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeploymentHistoryRecord {
    /// The number of the history file that contains the line: 0 is `SANDBOX.log` and `n` is `SANDBOX.log.n`.
    pub file: u32,
    pub content: ParsedDeploymentHistoryLine,
}

/// The deployment history of a sandbox. Lines that repeat the previous configuration are omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeploymentHistory {
    /// The records, oldest first.
    pub records: Vec<DeploymentHistoryRecord>,
    /// The numbers of the existing history files, newest first. 0 is `SANDBOX.log` and `n` is
    /// `SANDBOX.log.n`.
    pub files: Vec<u32>,
}

/// Reads the deployment history of `sandbox` from `dir`. If there are no history files, the result's `files`
/// is empty.
///
/// Fails if a file cannot be read. The error message includes the file name.
pub fn read(dir: &Path, sandbox: &str) -> io::Result<DeploymentHistory> {
    let mut history = DeploymentHistory::default();
    let mut last = None;
    for n in (0..=MAX_ROTATED_FILES).rev() {
        let name = match n {
            0 => format!("{sandbox}.log"),
            n => format!("{sandbox}.log.{n}"),
        };
        match File::open(dir.join(&name)) {
            Ok(file) => {
                history.files.insert(0, n);
                let lines = read_file(n, file, &mut last, &mut history.records);
                lines.map_err(|e| io::Error::new(e.kind(), format!("{name}: {e}")))?;
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(io::Error::new(e.kind(), format!("{name}: {e}"))),
        }
    }
    Ok(history)
}

fn read_file(
    number: u32,
    file: File,
    last: &mut Option<DeploymentHistoryProcessMap>,
    records: &mut Vec<DeploymentHistoryRecord>,
) -> io::Result<()> {
    let mut reader = BufReader::new(file);
    let mut line = Vec::new();
    let mut count = 0;
    while next_line(&mut reader, &mut line)? {
        count += 1;
        if let Some(content) = parse_if_changed(&line, count, last) {
            records.push(DeploymentHistoryRecord {
                file: number,
                content,
            });
        }
    }
    Ok(())
}

/// Reads the next line into `line` and returns `false` at EOF. An overlong line is truncated, so it fails to
/// parse.
fn next_line(reader: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    let mut has_data = false;
    loop {
        let buffer = reader.fill_buf()?;
        if buffer.is_empty() {
            return Ok(has_data);
        }
        has_data = true;
        let end = buffer.iter().position(|b| *b == b'\n');
        let part = buffer.get(..end.unwrap_or(buffer.len())).unwrap_or_default();
        if line.len() < MAX_LINE_BYTES {
            line.extend_from_slice(part);
        }
        let used = part.len() + usize::from(end.is_some());
        reader.consume(used);
        if end.is_some() {
            return Ok(true);
        }
    }
}

fn parse_if_changed(
    line: &[u8],
    number: usize,
    last: &mut Option<DeploymentHistoryProcessMap>,
) -> Option<ParsedDeploymentHistoryLine> {
    let parsed = std::str::from_utf8(line).ok().and_then(parse);
    let Some((date, entries)) = parsed else {
        return Some(ParsedDeploymentHistoryLine::Corrupt(number));
    };
    if last.as_ref() == Some(&entries) {
        return None;
    }
    let images = entries.values().map(|e| e.image.clone()).collect();
    *last = Some(entries);
    Some(ParsedDeploymentHistoryLine::Version(date.to_seconds(), images))
}

#[cfg(test)]
mod tests {
    use sys::calendar::UtcDateTime;

    use super::*;

    fn line(second: i64, image: &str) -> String {
        let date = UtcDateTime::from_seconds(second);
        format!(
            "{date} {{\"w\":{{\"instances\":1,\"image\":\"{image}\",\"config\":\"/c\",\"kind\":\"Daemon\"}}}}\n"
        )
    }

    fn version(file: u32, second: i64, image: &str) -> DeploymentHistoryRecord {
        DeploymentHistoryRecord {
            file,
            content: ParsedDeploymentHistoryLine::Version(second, BTreeSet::from([image.to_string()])),
        }
    }

    #[test]
    fn reads_oldest_first_and_skips_repeated_lines() {
        let dir = std::env::temp_dir().join(format!("lithos-history-read-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        assert_eq!(read(&dir, "app").unwrap(), DeploymentHistory::default());
        std::fs::write(dir.join("app.log.100"), line(1, "a") + &line(2, "a")).unwrap();
        std::fs::write(dir.join("app.log.2"), line(3, "b") + "broken\n").unwrap();
        std::fs::write(dir.join("app.log"), line(4, "b") + &line(5, "a") + "half").unwrap();
        std::fs::write(dir.join("apple.log"), line(9, "z")).unwrap();
        let history = read(&dir, "app").unwrap();
        assert_eq!(history.files, [0, 2, 100]);
        let corrupt = |file, n| DeploymentHistoryRecord {
            file,
            content: ParsedDeploymentHistoryLine::Corrupt(n),
        };
        assert_eq!(
            history.records,
            [
                version(100, 1, "a"),
                version(2, 3, "b"),
                corrupt(2, 2),
                version(0, 5, "a"),
                corrupt(0, 3)
            ]
        );
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn directory_in_place_of_file_is_an_error() {
        let dir = std::env::temp_dir().join(format!("lithos-history-dir-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("app.log.1")).unwrap();
        assert!(
            read(&dir, "app")
                .unwrap_err()
                .to_string()
                .starts_with("app.log.1: ")
        );
        std::fs::remove_dir_all(dir).unwrap();
    }
}
