//! Configuration that has arrived, as an image, replaces directories of this machine.
//!
//! For each directory the newest record counts that has it and that an owner of this machine has signed. A directory is written
//! beside its place and exchanged with it in one step; the former one stays as `.NAME.former`.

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

/// Who may do something comes before what they do, and the scheduler after all that it names.
fn rank(name: &str) -> usize {
    match name {
        "keys" => 0,
        "sandboxes" => 1,
        "scheduler" => 3,
        _ => 2,
    }
}

/// By the name of a directory of this machine the record that counts for it.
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

/// See the module.
#[derive(Debug)]
pub struct Installer {
    file: PathBuf,
    /// By directory the [age](Record::age) of the record that it is from. Nothing older replaces it.
    installed: BTreeMap<String, (u64, String)>,
    /// What is wrong, and when it is tried again.
    trouble: Option<(String, u64)>,
}

impl Installer {
    /// Remembers in a file what it has done.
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

    /// Puts in place what is new, as soon as all of it is here. True: something has changed.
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

    /// The newest configuration that this machine knows, and whether it is in force.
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

    /// Why something is not in place.
    pub fn error(&self) -> Option<&String> {
        self.trouble.as_ref().map(|(why, _)| why)
    }

    /// When that is tried again.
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
        // Without it, it comes again.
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
    // Programs find out by the time that a file is another one.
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
        // A file system that cannot exchange has no directory for a moment.
        Err(Errno::EINVAL | Errno::ENOSYS) => {
            parent.rename(last, &former)?;
            parent.rename(&new, last)?;
        }
        Err(e) => return Err(e.into()),
    }
    dir.sync_all()
}
