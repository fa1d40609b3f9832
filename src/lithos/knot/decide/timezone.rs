//! The time zone of a container: a zone file of the host (tzfile(5)), or a variable where it cannot be
//! mounted.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::lithos::knot::decide::design::Generated;
use crate::sys::path::Root;

/// Where zones are, on the host and in images.
const ZONES: &str = "/usr/share/zoneinfo";
/// The zone that holds.
const LOCAL: &str = "/etc/localtime";
/// What container files call the host's zone.
const HOST: &str = "host";
/// Largest zone file that is taken, bytes; usual ones have at most 4 kB.
const LARGEST: u64 = 64 << 10;

/// A zone as it was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zone {
    /// Its file.
    pub content: Vec<u8>,
    /// Its name, if the image has a zone of this name, too.
    pub known: Option<String>,
}

/// How programs learn of the zone.
#[derive(Debug, PartialEq, Eq)]
pub enum Told {
    /// By this file.
    File(Generated),
    /// By this value of `TZ`.
    Variable(String),
}

/// The file of the host that is read for `timezone`.
pub fn source(timezone: &str) -> PathBuf {
    match timezone {
        HOST => LOCAL.into(),
        name => Path::new(ZONES).join(name),
    }
}

impl Zone {
    /// Looks up what a container file, which is not trusted, calls `timezone`. Errors: one line that names
    /// the file.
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

    /// By a file wherever possible: all programs look there, and nothing else has to be in the image. Else by
    /// name, or, for an image that has no zones, by the rule that the zone file ends with.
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

/// Beneath the directory of zones; `/etc/localtime` is the operator's, and may lead anywhere.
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

/// `Europe/Berlin` of a link to the zone, see localtime(5).
fn name_in(link: &Path) -> Option<String> {
    let (_, name) = link.to_str()?.split_once("/zoneinfo/")?;
    Some(name.to_string())
}

/// `CET-1CEST,M3.5.0,M10.5.0/3`: the last line, between two line ends, since version 2 (RFC 8536, section
/// 3.3). It holds for now and the future.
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
