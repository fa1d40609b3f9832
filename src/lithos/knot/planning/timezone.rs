//! Configures a container's time zone by mounting a zone file from the host, or by setting `TZ` if the file
//! cannot be mounted. See tzfile(5).
//!
//! `TZ` is the zone's name if the image has that zone in `/usr/share/zoneinfo`. Otherwise it is the zone's current
//! rule, such as `CET-1CEST,M3.5.0,M10.5.0/3`. The C library supports such rules, but Go and Java do not.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;

use crate::knot::planning::spec::GeneratedContainerFile;

/// The time zone database, both on the host and in images.
const ZONEINFO_DIR: &str = "/usr/share/zoneinfo";
/// The file that selects the system's time zone.
const LOCALTIME_PATH: &str = "/etc/localtime";
/// The value of `timezone` in a container file that selects the host's time zone.
const HOST_ZONE_NAME: &str = "host";
/// Maximum size of a zone file. Typical files are at most 4 kB.
const MAX_ZONE_FILE_BYTES: u64 = 64 << 10;

/// A time zone loaded from the host for a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerTimeZone {
    /// Contents of the zone file.
    pub content: Vec<u8>,
    /// The zone's name, if the image's time zone database contains it too.
    pub name_in_image: Option<String>,
}

/// The mechanism that passes a time zone to a container's programs.
#[derive(Debug, PartialEq, Eq)]
pub enum TimeZoneMechanism {
    /// A zone file mounted on `/etc/localtime`.
    File(GeneratedContainerFile),
    /// A value for the `TZ` environment variable.
    Variable(String),
}

/// Returns the path of the host file for the `timezone` setting.
pub fn zone_file_path(timezone: &str) -> PathBuf {
    match timezone {
        HOST_ZONE_NAME => LOCALTIME_PATH.into(),
        name => Path::new(ZONEINFO_DIR).join(name),
    }
}

/// Returns whether `timezone` selects the zone of a host that has none. Such a host uses UTC, like an image.
pub fn is_unset_host_zone(timezone: &str) -> bool {
    timezone == HOST_ZONE_NAME && !Path::new(LOCALTIME_PATH).exists()
}

impl ContainerTimeZone {
    /// Loads the zone named by the container file's `timezone` setting, which is untrusted. An error is a
    /// single line that names the zone file.
    pub fn load(timezone: &str, image: &ConfinedRootDir) -> Result<ContainerTimeZone, String> {
        let content = read_zone_file(timezone)
            .map_err(|e| format!("timezone: {}: {e}", zone_file_path(timezone).display()))?;
        let name = match timezone {
            HOST_ZONE_NAME => fs::read_link(LOCALTIME_PATH)
                .ok()
                .and_then(|link| zone_name_from_link(&link)),
            name => Some(name.to_string()),
        };
        let in_image = |name: &String| image.open_read(Path::new(ZONEINFO_DIR).join(name)).is_ok();
        Ok(ContainerTimeZone {
            content,
            name_in_image: name.filter(in_image),
        })
    }

    /// Chooses how to pass the zone to the container.
    ///
    /// Mounting the zone file on `/etc/localtime` is preferred, because all programs read that file and the
    /// image needs no time zone database. If the image has no `/etc/localtime` to mount on, the `TZ` variable
    /// is used. `TZ` is set to the zone's name if the image has that zone, and otherwise to the POSIX rule at
    /// the end of the zone file.
    pub fn choose_mechanism(&self, has_localtime: bool) -> Result<TimeZoneMechanism, String> {
        if has_localtime {
            return Ok(TimeZoneMechanism::File(GeneratedContainerFile {
                name: "localtime",
                target: Some(LOCALTIME_PATH.into()),
                mode: 0o644,
                content: self.content.clone(),
            }));
        }
        let value = self
            .name_in_image
            .as_deref()
            .or_else(|| posix_tz_rule(&self.content));
        value
            .map(|value| TimeZoneMechanism::Variable(value.into()))
            .ok_or_else(|| {
                format!(
                "timezone: cannot set the time zone because the image has no {LOCALTIME_PATH}; add an empty \
                 file {LOCALTIME_PATH} to the image, and lithos will mount the zone file over it"
            )
            })
    }
}

/// Reads the zone file. A zone name is resolved beneath `ZONEINFO_DIR`. The host's `/etc/localtime` is
/// trusted and may link anywhere.
fn read_zone_file(timezone: &str) -> io::Result<Vec<u8>> {
    let (dir, path) = match timezone {
        HOST_ZONE_NAME => ("/", LOCALTIME_PATH),
        name => (ZONEINFO_DIR, name),
    };
    let mut content = Vec::new();
    let file = ConfinedRootDir::open(dir)?.open_read(path)?;
    file.take(MAX_ZONE_FILE_BYTES + 1).read_to_end(&mut content)?;
    if content.starts_with(b"TZif") && content.len() as u64 <= MAX_ZONE_FILE_BYTES {
        Ok(content)
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "is not a time zone file; use a zone name such as Europe/Berlin, or reinstall tzdata on the \
             host",
        ))
    }
}

/// Extracts a zone name such as `Europe/Berlin` from the target of the `/etc/localtime` symlink. See
/// localtime(5).
fn zone_name_from_link(link: &Path) -> Option<String> {
    let (_, name) = link.to_str()?.split_once("/zoneinfo/")?;
    Some(name.to_string())
}

/// Returns the POSIX TZ rule in the zone file's footer, such as `CET-1CEST,M3.5.0,M10.5.0/3`. The rule
/// describes current and future times.
///
/// Since format version 2, the footer is the last line, enclosed in newlines (RFC 8536, section 3.3).
fn posix_tz_rule(content: &[u8]) -> Option<&str> {
    let content = content.strip_suffix(b"\n")?;
    let start = content.iter().rposition(|b| *b == b'\n')? + 1;
    let rule = std::str::from_utf8(content.get(start..)?).ok()?;
    (!rule.is_empty() && rule.bytes().all(|b| b.is_ascii_graphic())).then_some(rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(content: &[u8], name_in_image: Option<&str>) -> ContainerTimeZone {
        ContainerTimeZone {
            content: content.to_vec(),
            name_in_image: name_in_image.map(Into::into),
        }
    }

    #[test]
    fn prefers_file_then_name_then_posix_rule() {
        let berlin = b"TZif2\0\n\0\nCET-1CEST,M3.5.0,M10.5.0/3\n";
        let chosen = |zone: &ContainerTimeZone, mountable| match zone.choose_mechanism(mountable) {
            Ok(TimeZoneMechanism::File(file)) => file.target.unwrap().display().to_string(),
            Ok(TimeZoneMechanism::Variable(value)) => value,
            Err(reason) => reason,
        };
        assert_eq!(chosen(&zone(berlin, Some("Europe/Berlin")), true), LOCALTIME_PATH);
        assert_eq!(
            chosen(&zone(berlin, Some("Europe/Berlin")), false),
            "Europe/Berlin"
        );
        assert_eq!(chosen(&zone(berlin, None), false), "CET-1CEST,M3.5.0,M10.5.0/3");
        for without in [
            &b"TZif\0\0"[..],
            b"TZif2\0\n\n",
            b"TZif2\0\n\x01\xff\n",
            b"\n",
            b"",
        ] {
            let error = chosen(&zone(without, None), false);
            assert!(error.contains("empty file /etc/localtime"), "{error}");
        }
    }

    #[test]
    fn zone_names_cannot_escape_zoneinfo_dir() {
        let read = |name| read_zone_file(name).unwrap_err().kind();
        assert_eq!(read("../../../etc/passwd"), io::ErrorKind::NotFound);
        assert!(read("/").to_string().contains("directory") || !Path::new(ZONEINFO_DIR).exists());
        assert_eq!(
            zone_name_from_link(Path::new("../usr/share/zoneinfo/Asia/Tokyo")).unwrap(),
            "Asia/Tokyo"
        );
        assert_eq!(zone_name_from_link(Path::new("/etc/zone")), None);
    }
}
