//! Stores the last valid configuration as JSON. A daemon falls back to it if its configuration files are
//! invalid at startup.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sys::fs::replace;

/// Writes `value` to `path` unless the file already contains it. If the write fails, the old file is removed
/// so that the next start does not use an outdated value.
///
/// Fails if the directory is missing or read-only, or if the disk is full.
pub fn write(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_vec(value)?;
    match std::fs::read(path) {
        Ok(old) if old == text => Ok(()),
        _ => replace(path, &text, 0o600).inspect_err(|_| drop(std::fs::remove_file(path))),
    }
}

/// Reads the stored value, or returns `None` if the file does not exist. Fails if the file cannot be read or
/// parsed.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match std::fs::read(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_last_written_value_and_rejects_corrupt_file() {
        let t = sys::testing::TestTempDir::new();
        let path = t.0.join("good.json");
        assert_eq!(read::<Vec<u8>>(&path).unwrap(), None);
        write(&path, &[1, 2]).unwrap();
        write(&path, &[3]).unwrap();
        assert_eq!(read::<Vec<u8>>(&path).unwrap(), Some(vec![3]));
        std::fs::write(&path, "{").unwrap();
        assert!(read::<Vec<u8>>(&path).is_err());
        assert!(write(&t.0.join("none/good.json"), &1).is_err());
    }
}
