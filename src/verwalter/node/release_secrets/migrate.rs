//! Finds the secrets in the images of releases that do not record them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use common::application::process::ReleaseProcesses;
use common::secrets::SecretFingerprints;
use common::secrets::credential_names::may_be_secret;

const MAX_FILE_BYTES: u64 = 256 << 10;
/// Reaches `/home/node/app/api/.env`.
const MAX_DEPTH: u32 = 5;
const SKIPPED_DIRS: [&str; 3] = ["node_modules", "vendor", "site-packages"];

/// A release of 0.17 does not record the secrets with which its images were built, so their `.env` files are read.
pub fn add_built_secrets(
    processes: &mut ReleaseProcesses,
    image_dir: &Path,
    fingerprints: &SecretFingerprints,
) {
    // Such a release precedes every retirement of a key.
    let fingerprints = SecretFingerprints {
        key: fingerprints.key.clone(),
        ..SecretFingerprints::default()
    };
    let mut texts = BTreeMap::new();
    for process in processes
        .values_mut()
        .filter(|process| process.built_secrets.is_empty())
    {
        for image in process.base_image.iter().chain([&process.image]) {
            let text: &String = texts
                .entry(image.clone())
                .or_insert_with(|| read_env_files(&image_dir.join(image), MAX_DEPTH));
            let secrets =
                secrets_in(text).map(|(name, value)| (name.into(), fingerprints.of_plaintext(value)));
            process.built_secrets.extend(secrets);
        }
    }
}

/// Concatenates the files named `.env` below `dir`, without following a symlink.
fn read_env_files(dir: &Path, depth: u32) -> String {
    let mut entries = Vec::from_iter(fs::read_dir(dir).into_iter().flatten().flatten());
    entries.sort_by_key(fs::DirEntry::file_name);
    let read = |entry: &fs::DirEntry| {
        let (kind, name) = (entry.file_type()?, entry.file_name());
        if kind.is_file() && name == ".env" {
            Ok(io::read_to_string(File::open(entry.path())?.take(MAX_FILE_BYTES))? + "\n")
        } else if kind.is_dir() && depth > 1 && SKIPPED_DIRS.iter().all(|skipped| name != *skipped) {
            Ok(read_env_files(&entry.path(), depth - 1))
        } else {
            io::Result::Ok(String::new())
        }
    };
    entries.iter().flat_map(read).collect()
}

fn secrets_in(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(|line| line.trim().trim_start_matches("export "));
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        let value = match value.chars().next()? {
            quote @ ('"' | '\'') => value.split(quote).nth(1)?,
            _ => value.split(" #").next()?.trim(),
        };
        // A reference follows another variable, which is compared itself.
        (may_be_secret(name, value) && !value.contains("${")).then_some((name.trim(), value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_without_a_record_gets_the_secrets_of_its_env_file() {
        let images = sys::fs::LockedTempDir::new(&std::env::temp_dir(), "images").unwrap();
        for (dir, text) in [("app", "API_KEY=leaked"), ("app/vendor/x", "TOKEN=sample")] {
            let dir = images.path().join("shop.1").join(dir);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join(".env"), text).unwrap();
        }
        let processes = serde_json::json!({"web": {"image": "shop.2", "base_image": "shop.1"}});
        let mut processes: ReleaseProcesses = serde_json::from_value(processes).unwrap();
        let fingerprints = SecretFingerprints::default();
        add_built_secrets(&mut processes, images.path(), &fingerprints);
        let expected = [("API_KEY".into(), fingerprints.of_plaintext("leaked"))];
        assert_eq!(processes["web"].built_secrets, expected.into());
    }

    #[test]
    fn quotes_comments_and_ordinary_settings_are_left_out() {
        let text = "# OLD_KEY=x\nLOG_LEVEL=info\nexport API_KEY='a b' # note\nTOKEN=t # note\nURL=pg://u:${TOKEN}@db\n";
        assert_eq!(
            Vec::from_iter(secrets_in(text)),
            [("API_KEY", "a b"), ("TOKEN", "t")]
        );
    }
}
