//! Installs configuration, which is transferred as an image, by replacing directories on this node.
//!
//! Each directory comes from the newest release that contains it and is signed by one of this node's owners.
//! The new directory is written next to the target and then swapped with it atomically. The previous
//! directory is kept as `.NAME.former`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nix::errno::Errno;
use nix::fcntl::{renameat2, RenameFlags};

use super::versions::Versions;
use super::{load, store, Stock, AGAIN};
use crate::carrier::accept::{replaceable, Rules};
use crate::carrier::lines::State;
use crate::carrier::listing;
use crate::carrier::record::{Record, CONFIGURATION};
use crate::carrier::sandbox::Sandbox;
use crate::carrier::told::Running;
use crate::sys::calendar;
use crate::sys::fs::{copy_tree, CopyOptions, Time};
use crate::sys::path::Root;

/// Returns a directory's position in the installation order.
///
/// Keys and sandboxes come first because they grant permissions. The scheduler comes last because it refers
/// to the other directories.
fn rank(name: &str) -> usize {
    match name {
        "keys" => 0,
        "sandboxes" => 1,
        "scheduler" => 3,
        _ => 2,
    }
}

/// Returns the release that provides each of this node's configuration directories, indexed by directory
/// name.
pub fn counting(versions: &Versions, rules: &Rules) -> BTreeMap<String, Rc<Record>> {
    let mut found = BTreeMap::new();
    for record in versions.of(CONFIGURATION) {
        let names = record.said.directories.iter();
        let open: Vec<&String> = names
            .filter(|name| rules.directories().contains_key(*name) && !found.contains_key(*name))
            .collect();
        if !open.is_empty() && rules.is_by_owner(record) {
            found.extend(open.into_iter().map(|name| (name.clone(), Rc::clone(record))));
        }
    }
    found
}

/// Installs received configuration directories and records their versions.
#[derive(Debug)]
pub struct Installer {
    file: PathBuf,
    /// Signing time and version of the release that each directory was installed from. An older release never
    /// replaces it.
    installed: BTreeMap<String, (u64, String)>,
    /// The last installation error and the time of the next attempt.
    trouble: Option<(String, u64)>,
}

impl Installer {
    /// Creates an installer that persists its state in `file`.
    pub fn open(file: &Path) -> Installer {
        Installer {
            file: file.into(),
            installed: load(file),
            trouble: None,
        }
    }

    fn due<'a>(&self, stock: &'a Stock) -> Vec<(&'a String, &'a Rc<Record>)> {
        let is_newer = |(name, record): &(&String, &Rc<Record>)| {
            let installed = self.installed.get(*name);
            installed.is_none_or(|(signed, version)| (*signed, &**version) < record.age())
        };
        let mut due: Vec<_> = stock.counting.iter().filter(is_newer).collect();
        due.sort_by_key(|(name, _)| rank(name));
        due
    }

    /// Installs the new configuration directories once all of them are downloaded. Returns whether it
    /// attempted an installation.
    pub fn turn(&mut self, stock: &Stock, rules: &Rules, now: u64) -> bool {
        self.trouble.take_if(|(_, again)| *again <= now);
        let due = self.due(stock);
        let is_here = |(_, record): &(&String, &Rc<Record>)| stock.path(&record.image().name).is_some();
        if self.trouble.is_some() || due.is_empty() || !due.iter().all(is_here) {
            return false;
        }
        let done = due.into_iter().try_for_each(|(name, record)| {
            install(stock, rules, name, record).map_err(|why| format!("configuration {name}: {why}"))?;
            self.installed
                .insert(name.clone(), (record.said.signed, record.said.version.clone()));
            store(&self.file, &self.installed)
        });
        self.trouble = done.err().map(|why| (why, now + AGAIN));
        true
    }

    /// Returns the newest configuration version known to this node and its installation state.
    pub fn running(&self, stock: &Stock) -> Option<Running> {
        let version = stock.versions.of(CONFIGURATION).first()?.said.version.clone();
        let state = match &self.trouble {
            Some((why, _)) => State::Fails(vec![why.clone()]),
            None if self.due(stock).is_empty() => State::Runs,
            None => State::Starts,
        };
        Some(Running {
            version,
            state,
            is_observed: false,
        })
    }

    /// Returns the error of the last failed installation.
    pub fn error(&self) -> Option<&String> {
        self.trouble.as_ref().map(|(why, _)| why)
    }

    /// Returns the time at which a failed installation is retried.
    pub fn deadline(&self) -> Option<u64> {
        self.trouble.as_ref().map(|(_, again)| *again)
    }
}

fn install(stock: &Stock, rules: &Rules, name: &str, record: &Record) -> Result<(), String> {
    let image = record.image();
    let found = stock.path(&image.name).zip(rules.directories().get(name));
    let ((from, target), layout) = found.zip(stock.layouts.get(image)).ok_or(
        "cannot install the configuration because this node does not have its file list; deploy the \
             configuration again if this error persists",
    )?;
    let sandboxes = Sandbox::names()
        .into_iter()
        .filter_map(|name| Sandbox::read(&name).ok());
    let images: Vec<PathBuf> = sandboxes.map(|sandbox| sandbox.images).collect();
    replaceable(name, target, images.iter().map(PathBuf::as_path))?;
    let wanted = listing::below(&layout, name.as_ref());
    if listing::of(&from.join(name))?.as_ref() != Some(&wanted) {
        // Removing the modified copy causes it to be downloaded again.
        let _ = crate::sys::fs::remove_tree(&from);
        return Err(format!(
            "{} was modified on disk after it was received; it is discarded and fetched again",
            from.display()
        ));
    }
    if listing::of(target).ok().flatten() == Some(wanted) {
        return Ok(());
    }
    log::info!(
        "replaced {} with the configuration deployed as {}",
        target.display(),
        record.said.version
    );
    replace_directory(&from, name, target).map_err(|e| format!("{}: {e}", target.display()))
}

fn replace_directory(from: &Path, name: &str, target: &Path) -> io::Result<()> {
    let (above, last) = target
        .parent()
        .zip(target.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    std::fs::create_dir_all(above)?;
    let (parent, dir) = (Root::open(above)?, std::fs::File::open(above)?);
    let [new, former] = ["new", "former"].map(|end| format!(".{}.{end}", last.to_string_lossy()));
    parent.remove_all(&new)?;
    // Use the current time, because programs detect changed files by their modification time.
    let times = Some(Time {
        sec: calendar::now(),
        nsec: 0,
    });
    copy_tree(
        &Root::open(from)?,
        name,
        &parent,
        &new,
        &CopyOptions {
            times,
            ..CopyOptions::default()
        },
    )?;
    nix::unistd::syncfs(&dir)?;
    parent.remove_all(&former)?;
    match renameat2(&dir, &*new, &dir, last, RenameFlags::RENAME_EXCHANGE) {
        Ok(()) => parent.rename(&new, &former)?,
        Err(Errno::ENOENT) => parent.rename(&new, last)?,
        // The file system does not support `RENAME_EXCHANGE`, so the directory is briefly missing.
        Err(Errno::EINVAL | Errno::ENOSYS) => {
            parent.rename(last, &former)?;
            parent.rename(&new, last)?;
        }
        Err(e) => return Err(e.into()),
    }
    dir.sync_all()
}
