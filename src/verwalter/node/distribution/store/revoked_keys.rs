//! Keeps revoked deploy keys revoked, whichever configuration is installed later.
//!
//! Nodes exchange this record in their announcements, and enforce it by deleting the keys' files, so the programs
//! that authorize logins need to read only `keys/`. While a full disk prevents saving the record, such a file is
//! renamed to `NAME.revoked` instead. That needs no space, and keeps the revocation across a restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use common::config::document::read_limited;
use verwalter_model::distribution::accept::key_file_fingerprint;
use verwalter_model::distribution::revocation::key_name;
use verwalter_model::distribution::revocation::{KeyRevocation, KeyRevocations};

use super::{list_directory, load_state, save_state};

pub const KEYS_DIR: &str = "keys";
const UNSAVED_EXTENSION: &str = "revoked";
/// Limits the size of an announcement. The oldest records are dropped first.
const MAX_RECORDS: usize = 1000;

#[derive(Debug)]
pub struct RevokedKeyList {
    file: PathBuf,
    keys_dir: PathBuf,
    records: KeyRevocations,
    /// The reason why the last change is not on the disk yet.
    error: Option<String>,
}

/// Returns the fingerprint of each key file in `dir` by the key's name. An invalid file has none.
fn read_fingerprints(dir: &Path) -> BTreeMap<String, Option<String>> {
    let read = |path: PathBuf| {
        let name = key_name(&path)?.into();
        Some((
            name,
            read_limited(&path)
                .ok()
                .and_then(|content| key_file_fingerprint(&content)),
        ))
    };
    list_directory(dir).into_iter().filter_map(read).collect()
}

fn unsaved_revocations(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let paths = list_directory(dir).into_iter();
    paths.filter(|path| path.extension() == Some(UNSAVED_EXTENSION.as_ref()))
}

impl RevokedKeyList {
    pub fn open(file: &Path, keys_dir: &Path) -> RevokedKeyList {
        let mut list = RevokedKeyList {
            file: file.into(),
            keys_dir: keys_dir.into(),
            records: load_state(file),
            error: None,
        };
        for path in unsaved_revocations(keys_dir) {
            if let Some(fingerprint) = read_limited(&path)
                .ok()
                .and_then(|content| key_file_fingerprint(&content))
            {
                let revision = list.records.get(&fingerprint).map_or(0, |record| record.revision);
                let name = path.file_stem().unwrap_or_default().to_string_lossy().into();
                list.records.insert(
                    fingerprint,
                    KeyRevocation {
                        revision,
                        is_revoked: true,
                        name,
                    },
                );
            }
        }
        if !list.records.is_empty() {
            list.enforce();
        }
        list
    }

    pub fn records(&self) -> &KeyRevocations {
        &self.records
    }

    pub fn error(&self) -> Option<&String> {
        self.error.as_ref()
    }

    pub fn is_revoked(&self, fingerprint: &str) -> bool {
        self.records
            .get(fingerprint)
            .is_some_and(|record| record.is_revoked)
    }

    /// Adopts the records that are newer than this node's, and repeats a failed update of the disk. Returns whether
    /// a key file may have been deleted.
    pub fn merge<'a>(&mut self, records: impl IntoIterator<Item = (&'a String, &'a KeyRevocation)>) -> bool {
        let mut has_changed = false;
        for (fingerprint, record) in records {
            if self.records.get(fingerprint).is_none_or(|own| own < record) {
                self.records.insert(fingerprint.clone(), record.clone());
                has_changed = true;
            }
        }
        if !has_changed && self.error.is_none() {
            return false;
        }
        let mut newest_first = Vec::from_iter(std::mem::take(&mut self.records));
        newest_first.sort_by(|(_, a), (_, b)| b.cmp(a));
        self.records.extend(newest_first.into_iter().take(MAX_RECORDS));
        self.enforce();
        true
    }

    /// Saves the records, and removes the revoked keys from the installed ones.
    pub fn enforce(&mut self) {
        let (saved, dir) = (save_state(&self.file, &self.records), &self.keys_dir);
        let removed = if saved.is_ok() {
            self.delete_revoked_files(dir)
                .and_then(|()| unsaved_revocations(dir).try_for_each(fs::remove_file))
        } else {
            self.remove_revoked_files(dir, |path| {
                fs::rename(path, path.with_extension(UNSAVED_EXTENSION)).or_else(|_| fs::remove_file(path))
            })
        };
        let removed = removed.map_err(|e| format!("cannot delete a revoked key in {}: {e}", dir.display()));
        self.error = removed.and(saved).err();
    }

    /// Records a request of an owner, which overrides this node's record of the key.
    pub fn set(&mut self, fingerprint: &String, mut record: KeyRevocation) {
        if let Some(own) = self.records.get(fingerprint) {
            // A revocation wins a tie.
            record.revision = record
                .revision
                .max(own.revision.saturating_add((!record.is_revoked).into()));
        }
        self.merge([(fingerprint, &record)]);
    }

    /// Returns the revocations that result from replacing the installed keys with the directory `incoming`. A file
    /// that has become invalid revokes nothing, so that a typo can be corrected.
    pub fn revocations_by(&self, incoming: &Path, revision: u64) -> KeyRevocations {
        let new = read_fingerprints(incoming);
        let revoke = |(name, fingerprint): (String, Option<String>)| {
            let is_kept = new.get(&name) == Some(&None) || new.values().any(|other| *other == fingerprint);
            let record = KeyRevocation {
                revision,
                is_revoked: true,
                name,
            };
            Some((fingerprint.filter(|_| !is_kept)?, record))
        };
        read_fingerprints(&self.keys_dir)
            .into_iter()
            .filter_map(revoke)
            .collect()
    }

    pub fn delete_revoked_files(&self, dir: &Path) -> io::Result<()> {
        self.remove_revoked_files(dir, |path| fs::remove_file(path))
    }

    fn remove_revoked_files(&self, dir: &Path, remove: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        for (name, fingerprint) in read_fingerprints(dir) {
            if fingerprint.is_some_and(|fingerprint| self.is_revoked(&fingerprint)) {
                remove(&dir.join(format!("{name}.yaml")))?;
                fs::File::open(dir)?.sync_all()?;
                log::info!("removed the revoked deploy key {name} in {}", dir.display());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use common::secrets::openssh;
    use sys::testing::TestTempDir;
    use verwalter_model::testing::keys;

    use super::*;

    fn write_keys(dir: &Path, files: &[(&str, Option<usize>)]) {
        let _ = fs::remove_dir_all(dir);
        fs::create_dir(dir).unwrap();
        for (name, key) in files {
            let line = key.map_or("typo".into(), |key| {
                openssh::public_key_line(keys()[key].public())
            });
            fs::write(dir.join(format!("{name}.yaml")), format!("key: {line}\n")).unwrap();
        }
    }

    fn record(revision: u64, is_revoked: bool) -> KeyRevocation {
        KeyRevocation {
            revision,
            is_revoked,
            name: "ci".into(),
        }
    }

    #[test]
    fn removing_or_replacing_a_key_revokes_it_but_renaming_or_a_typo_does_not() {
        let dir = TestTempDir::new();
        let (installed, incoming) = (dir.0.join("keys"), dir.0.join("incoming"));
        write_keys(&installed, &[("ci", Some(0))]);
        let list = RevokedKeyList::open(&dir.0.join("list"), &installed);
        for (files, is_revoked) in [
            (vec![], true),
            (vec![("ci", Some(1))], true),
            (vec![("other", None)], true),
            (vec![("ci", None)], false),
            (vec![("renamed", Some(0))], false),
        ] {
            write_keys(&incoming, &files);
            assert_eq!(
                list.revocations_by(&incoming, 1).len(),
                usize::from(is_revoked),
                "{files:?}"
            );
        }
    }

    #[test]
    fn a_revocation_takes_effect_although_it_cannot_be_saved_and_ends_only_by_a_later_record() {
        let dir = TestTempDir::new();
        let (file, installed) = (dir.0.join("full/list"), dir.0.join("keys"));
        write_keys(
            &installed,
            &[("ci", Some(0)), ("copy", Some(0)), ("ada", Some(1))],
        );
        let (mut list, ci) = (
            RevokedKeyList::open(&file, &installed),
            openssh::fingerprint(keys()[0].public()),
        );
        list.set(&ci, record(5, true));
        assert_eq!(Vec::from_iter(read_fingerprints(&installed).into_keys()), ["ada"]);
        assert!(list.error().is_some());

        assert!(RevokedKeyList::open(&file, &installed).is_revoked(&ci));

        fs::create_dir(dir.0.join("full")).unwrap();
        list.merge([(&ci, &record(5, false))]);
        assert_eq!((list.error(), list_directory(&installed).len()), (None, 1));
        let mut list = RevokedKeyList::open(&file, &installed);
        assert!(list.is_revoked(&ci));

        list.set(&ci, record(5, false));
        assert!(!list.merge([(&ci, &record(5, true))]) && !list.is_revoked(&ci));
        list.set(&ci, record(5, true));
        assert!(list.is_revoked(&ci));
    }
}
