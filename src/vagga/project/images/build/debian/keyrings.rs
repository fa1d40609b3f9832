//! Finds the keyrings that sign the Debian and Ubuntu archives, either on the host or bundled with vagga.

use std::fs;
use std::path::{Path, PathBuf};

use vagga_base::signature::{OpenPgpKeyring, armor};

use super::fingerprint::fingerprints;
use super::mirror::AptDistroFamily;

/// The bundled Debian archive keyring. See `assets/keyrings/README.md` for the origin of the keyrings.
const DEBIAN_KEYRING: &[u8] = include_bytes!("../../../../../../assets/keyrings/debian-archive-keyring.gpg");
const UBUNTU_KEYRING: &[u8] = include_bytes!("../../../../../../assets/keyrings/ubuntu-archive-keyring.gpg");

/// Returns the archive keyring that is bundled with vagga.
pub fn bundled(family: AptDistroFamily) -> &'static [u8] {
    match family {
        AptDistroFamily::Debian => DEBIAN_KEYRING,
        AptDistroFamily::Ubuntu => UBUNTU_KEYRING,
    }
}

/// Returns the keyrings to try, in order: the host's keyring, which may be newer, then the bundled one.
pub fn candidates(family: AptDistroFamily) -> Vec<OpenPgpKeyring> {
    let packaged_paths: &[&str] = match family {
        AptDistroFamily::Debian => &[
            "/usr/share/keyrings/debian-archive-keyring.pgp",
            "/usr/share/keyrings/debian-archive-keyring.gpg",
        ],
        AptDistroFamily::Ubuntu => &["/usr/share/keyrings/ubuntu-archive-keyring.gpg"],
    };
    let host = packaged_paths.iter().map(PathBuf::from).find(|p| p.is_file());
    let from_trusted_dir = || keys_in_trusted_dir(Path::new("/etc/apt/trusted.gpg.d"), family);
    let host = host
        .map(|file| OpenPgpKeyring::Files(vec![file]))
        .or_else(from_trusted_dir);
    host.into_iter()
        .chain([OpenPgpKeyring::Shipped(bundled(family))])
        .collect()
}

/// Returns the distribution's key files in `dir`, which is the host's `trusted.gpg.d`.
fn keys_in_trusted_dir(dir: &Path, family: AptDistroFamily) -> Option<OpenPgpKeyring> {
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
    (!files.is_empty()).then_some(OpenPgpKeyring::Files(files))
}

/// Returns whether the `signed-by` value of an apt source refers to the distribution's official keys. A
/// keyring matches if it has the official file name or contains one of the bundled keys.
pub fn is_official_keyring(family: AptDistroFamily, signed_by: &str) -> bool {
    let name = format!("/{}-archive-", family.id());
    if signed_by.contains(&name) {
        return true;
    }
    let mut files = signed_by
        .split([' ', '\t', '\n', ','])
        .filter(|word| word.starts_with('/'));
    let official = fingerprints(bundled(family));
    files.any(|file| {
        let bytes = fs::read(file).unwrap_or_default();
        let binary = if armor::is_armored(&bytes) {
            armor::dearmor(&bytes).unwrap_or_default()
        } else {
            bytes
        };
        fingerprints(&binary).iter().any(|key| official.contains(key))
    })
}

#[cfg(test)]
mod tests {
    use super::super::fingerprint::matches;
    use super::*;

    #[test]
    fn bundled_keyrings_contain_official_keys() {
        let has = |family, key| matches(&fingerprints(bundled(family)), key);
        // The fingerprint of the Debian Stable Release Key (13/trixie).
        assert!(has(
            AptDistroFamily::Debian,
            "41587F7DB8C774BCCF131416762F67A0B2C39DE4"
        ));
        // Ubuntu Archive Automatic Signing Key (2012) and (2018).
        assert!(has(
            AptDistroFamily::Ubuntu,
            "790BC7277767219C42C86F933B4FE6ACC0B21F32"
        ));
        assert!(has(
            AptDistroFamily::Ubuntu,
            "F6ECB3762474EDA9D21B7022871920D1991BC93C"
        ));
    }

    #[test]
    fn recognizes_official_keyring_by_name_or_content() {
        let debian = "/usr/share/keyrings/debian-archive-trixie-stable.gpg";
        assert!(
            is_official_keyring(AptDistroFamily::Debian, debian)
                && !is_official_keyring(AptDistroFamily::Ubuntu, debian)
        );
        assert!(!is_official_keyring(
            AptDistroFamily::Ubuntu,
            "/usr/share/keyrings/builder-archive-keyring.gpg"
        ));
        let copy = std::env::temp_dir().join(format!("vagga-company-{}.gpg", std::process::id()));
        fs::write(&copy, DEBIAN_KEYRING).unwrap();
        let copy_path = copy.display().to_string();
        assert!(
            is_official_keyring(AptDistroFamily::Debian, &copy_path)
                && !is_official_keyring(AptDistroFamily::Ubuntu, &copy_path)
        );
        fs::remove_file(&copy).unwrap();
    }
}
