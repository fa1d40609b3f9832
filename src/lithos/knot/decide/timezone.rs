//! Configures a container's time zone by mounting a zone file from the host, or by setting `TZ` if the file
//! cannot be mounted. See tzfile(5).

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::lithos::knot::decide::design::Generated;
use crate::sys::path::Root;

/// The time zone database, both on the host and in images.
const ZONES: &str = "/usr/share/zoneinfo";
/// The file that selects the system's time zone.
const LOCAL: &str = "/etc/localtime";
/// The value of `timezone` in a container file that selects the host's time zone.
const HOST: &str = "host";
/// Maximum size of a zone file. Typical files are at most 4 kB.
const LARGEST: u64 = 64 << 10;

/// A time zone loaded from the host for a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zone {
    /// Contents of the zone file.
    pub content: Vec<u8>,
    /// The zone's name, if the image's time zone database contains it too.
    pub known: Option<String>,
}

/// The mechanism that passes a time zone to a container's programs.
#[derive(Debug, PartialEq, Eq)]
pub enum Told {
    /// A zone file mounted on `/etc/localtime`.
    File(Generated),
    /// A value for the `TZ` environment variable.
    Variable(String),
}

/// Returns the path of the host file for the `timezone` setting.
pub fn source(timezone: &str) -> PathBuf {
    match timezone {
        HOST => LOCAL.into(),
        name => Path::new(ZONES).join(name),
    }
}

impl Zone {
    /// Loads the zone named by the container file's `timezone` setting, which is untrusted. An error is a
    /// single line that names the zone file.
    pub fn find(timezone: &str, image: &Root) -> Result<Zone, String> {
        let content = read(timezone).map_err(|e| format!("timezone: {}: {e}", source(timezone).display()))?;
        let name = match timezone {
            HOST => fs::read_link(LOCAL).ok().and_then(|link| name_in(&link)),
            name => Some(name.to_string()),
        };
        let in_image = |name: &String| image.open_read(Path::new(ZONES).join(name)).is_ok();
        Ok(Zone {
            content,
            known: name.filter(in_image),
        })
    }

    /// Chooses how to pass the zone to the container.
    ///
    /// Mounting `/etc/localtime` is preferred, because all programs read it and it needs no zone database in
    /// the image. Otherwise `TZ` is set to the zone's name or, if the image lacks that zone, to the POSIX
    /// rule at the end of the zone file.
    pub fn told(&self, has_localtime: bool) -> Result<Told, String> {
        if has_localtime {
            return Ok(Told::File(Generated {
                name: "localtime",
                target: Some(LOCAL.into()),
                mode: 0o644,
                content: self.content.clone(),
            }));
        }
        let value = self.known.as_deref().or_else(|| rule(&self.content));
        value.map(|value| Told::Variable(value.into())).ok_or_else(|| {
            format!(
                "timezone: the image has no {LOCAL}, and the configured zone cannot be passed in TZ; \
                 add an empty file {LOCAL} to the image, and lithos will mount the zone file over it"
            )
        })
    }
}

/// Reads the zone file. A zone name is resolved beneath `ZONEINFO_DIR`. The host's `/etc/localtime` is
/// trusted and may link anywhere.
fn read(timezone: &str) -> io::Result<Vec<u8>> {
    let (dir, path) = match timezone {
        HOST => ("/", LOCAL),
        name => (ZONES, name),
    };
    let mut content = Vec::new();
    let file = Root::open(dir)?.open_read(path)?;
    file.take(LARGEST + 1).read_to_end(&mut content)?;
    match content.starts_with(b"TZif") && content.len() as u64 <= LARGEST {
        true => Ok(content),
        false => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "is not a time zone file; use a zone name such as Europe/Berlin, or reinstall tzdata on the \
             host",
        )),
    }
}

/// Extracts a zone name such as `Europe/Berlin` from the target of the `/etc/localtime` symlink. See
/// localtime(5).
fn name_in(link: &Path) -> Option<String> {
    let (_, name) = link.to_str()?.split_once("/zoneinfo/")?;
    Some(name.to_string())
}

/// Returns the POSIX TZ rule in the zone file's footer, such as `CET-1CEST,M3.5.0,M10.5.0/3`. The rule
/// describes current and future times.
///
/// Since format version 2, the footer is the last line, enclosed in newlines (RFC 8536, section 3.3).
fn rule(content: &[u8]) -> Option<&str> {
    let content = content.strip_suffix(b"\n")?;
    let start = content.iter().rposition(|b| *b == b'\n')? + 1;
    let rule = std::str::from_utf8(content.get(start..)?).ok()?;
    (!rule.is_empty() && rule.bytes().all(|b| b.is_ascii_graphic())).then_some(rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(content: &[u8], known: Option<&str>) -> Zone {
        Zone {
            content: content.to_vec(),
            known: known.map(Into::into),
        }
    }

    #[test]
    fn programs_are_told_in_the_way_that_works() {
        let berlin = b"TZif2\0\n\0\nCET-1CEST,M3.5.0,M10.5.0/3\n";
        let told = |zone: &Zone, mountable| match zone.told(mountable) {
            Ok(Told::File(file)) => file.target.unwrap().display().to_string(),
            Ok(Told::Variable(value)) => value,
            Err(why) => why,
        };
        assert_eq!(told(&zone(berlin, Some("Europe/Berlin")), true), LOCAL);
        assert_eq!(told(&zone(berlin, Some("Europe/Berlin")), false), "Europe/Berlin");
        assert_eq!(told(&zone(berlin, None), false), "CET-1CEST,M3.5.0,M10.5.0/3");
        for without in [
            &b"TZif\0\0"[..],
            b"TZif2\0\n\n",
            b"TZif2\0\n\x01\xff\n",
            b"\n",
            b"",
        ] {
            let error = told(&zone(without, None), false);
            assert!(error.contains("empty file /etc/localtime"), "{error}");
        }
    }

    #[test]
    fn names_cannot_lead_out_of_the_zones() {
        let read = |name| read(name).unwrap_err().kind();
        assert_eq!(read("../../../etc/passwd"), io::ErrorKind::NotFound);
        assert!(read("/").to_string().contains("directory") || !Path::new(ZONES).exists());
        assert_eq!(
            name_in(Path::new("../usr/share/zoneinfo/Asia/Tokyo")).unwrap(),
            "Asia/Tokyo"
        );
        assert_eq!(name_in(Path::new("/etc/zone")), None);
    }
}
