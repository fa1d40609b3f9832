//! Finds the keyrings that sign the Debian and Ubuntu archives, either on the host or bundled with vagga.

use std::fs;
use std::path::{Path, PathBuf};

use super::fingerprint::fingerprints;
use super::mirror::Family;
use crate::vagga::signature::{armor, Keyring};

/// The bundled Debian archive keyring. See `assets/keyrings/README.md` for the origin of the keyrings.
const DEBIAN: &[u8] = include_bytes!("../../../../assets/keyrings/debian-archive-keyring.gpg");
const UBUNTU: &[u8] = include_bytes!("../../../../assets/keyrings/ubuntu-archive-keyring.gpg");

/// Returns the archive keyring that is bundled with vagga.
pub fn shipped(family: Family) -> &'static [u8] {
    match family {
        Family::Debian => DEBIAN,
        Family::Ubuntu => UBUNTU,
    }
}

/// Returns the keyrings to try, in order: the host's keyring, which may be newer, then the bundled one.
pub fn all(family: Family) -> Vec<Keyring> {
    let in_packages: &[&str] = match family {
        Family::Debian => &[
            "/usr/share/keyrings/debian-archive-keyring.pgp",
            "/usr/share/keyrings/debian-archive-keyring.gpg",
        ],
        Family::Ubuntu => &["/usr/share/keyrings/ubuntu-archive-keyring.gpg"],
    };
    let host = in_packages.iter().map(PathBuf::from).find(|p| p.is_file());
    let parts = || trusted_parts(Path::new("/etc/apt/trusted.gpg.d"), family);
    let host = host.map(|file| Keyring::Files(vec![file])).or_else(parts);
    host.into_iter()
        .chain([Keyring::Shipped(shipped(family))])
        .collect()
}

/// Returns the distribution's key files in `dir`, which is the host's `trusted.gpg.d`.
fn trusted_parts(dir: &Path, family: Family) -> Option<Keyring> {
    let prefix = format!("{}-", family.id());
    let mut files: Vec<PathBuf> = fs::read_dir(dir)
        .ok()?
        .filter_map(|e| Some(e.ok()?.path()))
        .filter(|p| {
            p.file_name()
                .is_some_and(|n| n.to_string_lossy().starts_with(&prefix))
        })
        .collect();
    files.sort();
    (!files.is_empty()).then_some(Keyring::Files(files))
}

/// Returns whether the `signed-by` value of an apt source refers to the distribution's official keys. A
/// keyring matches if it has the official file name or contains one of the bundled keys.
pub fn are_own(family: Family, signed_by: &str) -> bool {
    let name = format!("/{}-archive-", family.id());
    if signed_by.contains(&name) {
        return true;
    }
    let mut files = signed_by
        .split([' ', '\t', '\n', ','])
        .filter(|word| word.starts_with('/'));
    let own = fingerprints(shipped(family));
    files.any(|file| {
        let bytes = fs::read(file).unwrap_or_default();
        let binary = match armor::is_armored(&bytes) {
            true => armor::dearmor(&bytes).unwrap_or_default(),
            false => bytes,
        };
        fingerprints(&binary).iter().any(|key| own.contains(key))
    })
}

#[cfg(test)]
mod tests {
    use super::super::fingerprint::matches;
    use super::*;

    #[test]
    fn both_distributions_can_be_verified_without_the_host() {
        let has = |family, key| matches(&fingerprints(shipped(family)), key);
        // Debian Stable Release Key (13/trixie).
        assert!(has(Family::Debian, "41587F7DB8C774BCCF131416762F67A0B2C39DE4"));
        // Ubuntu Archive Automatic Signing Key (2012) and (2018).
        assert!(has(Family::Ubuntu, "790BC7277767219C42C86F933B4FE6ACC0B21F32"));
        assert!(has(Family::Ubuntu, "F6ECB3762474EDA9D21B7022871920D1991BC93C"));
    }

    #[test]
    fn keys_are_known_by_name_or_content() {
        let debian = "/usr/share/keyrings/debian-archive-trixie-stable.gpg";
        assert!(are_own(Family::Debian, debian) && !are_own(Family::Ubuntu, debian));
        assert!(!are_own(
            Family::Ubuntu,
            "/usr/share/keyrings/builder-archive-keyring.gpg"
        ));
        let copy = std::env::temp_dir().join(format!("vagga-company-{}.gpg", std::process::id()));
        fs::write(&copy, DEBIAN).unwrap();
        let named = copy.display().to_string();
        assert!(are_own(Family::Debian, &named) && !are_own(Family::Ubuntu, &named));
        fs::remove_file(&copy).unwrap();
    }
}
