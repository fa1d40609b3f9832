//! The unique identifier of a node, as described in machine-id(5).

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use rustc_serialize::hex::FromHex;

/// Standard location of the machine ID file.
pub const MACHINE_ID_PATH: &str = "/etc/machine-id";
const ID_BYTES: usize = 16;

/// The 16-byte identifier of a node, formatted as 32 lowercase hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MachineId([u8; ID_BYTES]);

impl MachineId {
    /// Creates an ID from the raw bytes used in packets. Returns `None` unless `bytes` is 16 bytes long.
    pub fn from_bytes(bytes: &[u8]) -> Option<MachineId> {
        bytes.try_into().ok().map(MachineId)
    }

    pub fn as_bytes(&self) -> &[u8; ID_BYTES] {
        &self.0
    }

    /// Reads the ID of this node from a file such as [`MACHINE_ID_PATH`].
    ///
    /// An error includes the path and explains how to create the file.
    pub fn read(path: &Path) -> Result<MachineId, String> {
        let text = std::fs::read_to_string(path).map_err(|e| e.to_string());
        let id = text.and_then(|text| text.trim_end().parse());
        id.map_err(|e| {
            format!(
                "{}: {e}; to create this file, run systemd-machine-id-setup as root",
                path.display()
            )
        })
    }
}

impl FromStr for MachineId {
    type Err = String;

    fn from_str(text: &str) -> Result<MachineId, String> {
        // `from_hex` skips whitespace.
        let bytes = text.from_hex().ok().filter(|_| text.len() == 2 * ID_BYTES);
        bytes
            .and_then(|bytes| MachineId::from_bytes(&bytes))
            .ok_or_else(|| format!("{text:?} is not a machine ID: expected 32 hexadecimal digits"))
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl serde::Serialize for MachineId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for MachineId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<MachineId, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn parses_32_hex_digits_with_optional_newline() {
        let t = TestTempDir::new();
        let path = t.0.join("machine-id");
        let text = "0f1e2d3c4b5a69788796A5B4c3d2e1f0";
        for written in [text.to_string(), format!("{text}\n")] {
            std::fs::write(&path, written).unwrap();
            let id = MachineId::read(&path).unwrap();
            assert_eq!(id.to_string(), text.to_lowercase());
            assert_eq!(MachineId::from_bytes(id.as_bytes()), Some(id));
        }
        for invalid in ["", "0f1e", "uninitialized", "0f1e2d3c4b5a69788796a5b4c3d2e1fé"] {
            std::fs::write(&path, invalid).unwrap();
            let error = MachineId::read(&path).unwrap_err();
            assert!(
                error.contains("machine-id: ") && error.contains("32 hexadecimal"),
                "{error}"
            );
        }
    }
}
