//! Stores the signed release manifests in `STORAGE/carry/versions/APPLICATION/VERSION`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::list;
use crate::carrier::accept::MOST_KEPT;
use crate::carrier::lines::Role;
use crate::carrier::record::Record;
use crate::sys::fs::replace;

/// The signed manifests of all releases known to this node.
#[derive(Debug)]
pub struct Versions {
    dir: PathBuf,
    /// Manifests, indexed by `APPLICATION/VERSION`.
    records: BTreeMap<String, Rc<Record>>,
    marks: BTreeMap<String, String>,
    /// Names and precedence keys of the pruned or rejected manifests, which must not be fetched again.
    declined: BTreeSet<(String, String)>,
}

impl Versions {
    /// Loads the manifests in `dir`. Unreadable ones are skipped and later fetched from peers again.
    pub fn open(dir: &Path) -> Versions {
        let mut versions = Versions {
            dir: dir.into(),
            records: BTreeMap::new(),
            marks: BTreeMap::new(),
            declined: BTreeSet::new(),
        };
        for path in list(dir).iter().flat_map(|application| list(application)) {
            let read = fs::read_to_string(&path).map_err(|e| e.to_string());
            match read.and_then(|text| Record::read(&text)) {
                Ok(record) if dir.join(record.name()) == path => versions.know(record),
                Ok(_) => log::warn!(
                    "ignoring {}: the release name in the file does not match the file name; the \
                         file is damaged or was renamed, so delete it",
                    path.display()
                ),
                Err(why) => log::warn!(
                    "ignoring the unreadable release manifest {} (delete the file if it is damaged): {why}",
                    path.display()
                ),
            }
        }
        versions
    }

    fn know(&mut self, record: Record) {
        self.marks.insert(record.name(), record.mark());
        self.records.insert(record.name(), Rc::new(record));
    }

    /// Saves `release`, replacing any release with the same name. Fails if it cannot be written to disk.
    pub fn add(&mut self, record: Record) -> Result<(), String> {
        let path = self.dir.join(record.name());
        let dir = path.parent().unwrap_or(&path);
        let kept = fs::create_dir_all(dir).and_then(|()| replace(&path, record.text.as_bytes(), 0o600));
        kept.map_err(|e| format!("{}: {e}", path.display()))?;
        self.know(record);
        Ok(())
    }

    /// Looks up a release by its name, `APPLICATION/VERSION`.
    pub fn get(&self, name: &str) -> Option<&Rc<Record>> {
        self.records.get(name)
    }

    /// Returns all known releases.
    pub fn all(&self) -> impl Iterator<Item = &Rc<Record>> {
        self.records.values()
    }

    /// Returns the precedence key of each release, indexed by release name.
    pub fn marks(&self) -> &BTreeMap<String, String> {
        &self.marks
    }

    /// Returns the applications that have at least one release.
    pub fn applications(&self) -> BTreeSet<&str> {
        self.all().map(|record| &*record.said.application).collect()
    }

    /// Returns the releases of `application`, newest first.
    pub fn of(&self, application: &str) -> Vec<&Rc<Record>> {
        let from = self
            .records
            .range(format!("{application}/")..)
            .map(|(_, record)| record);
        let mut own: Vec<_> = from
            .take_while(|record| record.said.application == application)
            .collect();
        own.sort_by(|a, b| b.age().cmp(&a.age()));
        own
    }

    /// Returns the release of `application` that the variables of `role` refer to.
    pub fn of_role(&self, application: &str, role: &Role) -> Option<&Rc<Record>> {
        let mut fitting = self.of(application);
        fitting.retain(|record| role.images.contains(&record.image().name));
        let named = fitting
            .iter()
            .find(|record| role.version.as_ref() == Some(&record.said.version));
        named.or(fitting.first()).copied()
    }

    /// Returns whether a manifest that a peer has announced should be fetched.
    pub fn wants(&self, name: &str, mark: &str) -> bool {
        self.marks.get(name).is_none_or(|ours| **ours > *mark)
            && !self.declined.contains(&(name.into(), mark.into()))
    }

    /// Marks `release` as unwanted, so that it is not fetched again.
    pub fn decline(&mut self, record: &Record) {
        self.declined.insert((record.name(), record.mark()));
    }

    /// Allows all declined manifests to be fetched again.
    pub fn reconsider(&mut self) {
        self.declined.clear();
    }

    /// Deletes the oldest releases of each application, except those for which `must_keep` returns true.
    pub fn prune(&mut self, stays: impl Fn(&Record) -> bool) {
        let applications = self.applications().into_iter();
        let old = applications.flat_map(|application| self.of(application).into_iter().skip(MOST_KEPT));
        let old: Vec<Rc<Record>> = old.filter(|record| !stays(record)).cloned().collect();
        for record in old {
            self.decline(&record);
            self.records.remove(&record.name());
            self.marks.remove(&record.name());
            // If the removal fails, the file is pruned again after the next restart.
            let _ = fs::remove_file(self.dir.join(record.name()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::carrier::record::tests::{keys, said};
    use crate::sys::fs::tests::Temp;

    #[test]
    fn what_was_forgotten_is_not_fetched_again_and_again() {
        let t = Temp::new();
        let mut versions = Versions::open(&t.0);
        let key = keys().remove(0);
        let record = |number: u64| {
            let mut said = said(&format!("v{number}"));
            said.signed = number;
            Record::new(said, &key).unwrap()
        };
        (1..=23).for_each(|number| versions.add(record(number)).unwrap());
        versions.prune(|record| record.said.version == "v2");
        let wants =
            |versions: &Versions, number| versions.wants(&record(number).name(), &record(number).mark());
        assert!(!wants(&versions, 1) && !wants(&versions, 2) && wants(&versions, 24));
        versions.reconsider();
        assert!(wants(&versions, 1));
        let versions = Versions::open(&t.0);
        let left: Vec<u64> = versions
            .of("shop")
            .iter()
            .map(|record| record.said.signed)
            .collect();
        assert_eq!((left.len(), left[0], &left[19..]), (21, 23, &[4, 2][..]));
        let mut role = Role::of([&said("v1").variables]);
        assert_eq!(versions.of_role("shop", &role).unwrap().said.version, "v23");
        role.version = Some("v7".into());
        assert_eq!(versions.of_role("shop", &role).unwrap().said.version, "v7");
        assert!(versions.of_role("shop", &Role::default()).is_none());
    }
}
