//! Updates the tracked files of a [checkout](common::lithos_config::checkout) from the image.
//!
//! A container that pins the checkout holds a shared lock until it exits. A change of the revision needs that lock
//! exclusively, so such a container never sees the files of another release, or a part of an update.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;

use common::lithos_config::checkout::{
    CheckoutSummary, CheckoutUpdate, FileTree, FileVersion, STATE_FILE, list_files,
};
use sys::at;
use sys::fs::{FileKind, FileLock, lock, with_path_context};
use sys::path::ConfinedRootDir;

use crate::config::container::CheckoutConfig;
use crate::knot::setup::seed::VolumeSeeder;
use crate::knot::setup::state;

/// The name of a file until it is complete.
const PARTIAL_FILE: &str = ".lithos-checkout-partial";

pub struct OpenCheckout {
    pub pin: Option<FileLock>,
    pub warning: Option<String>,
}

/// Brings the volume of `seeder` to the revision of `config`. `on_creation` runs before the first update is complete.
pub fn open(
    seeder: &VolumeSeeder,
    config: &CheckoutConfig,
    on_creation: impl FnOnce() -> io::Result<()>,
) -> io::Result<OpenCheckout> {
    let base = ConfinedRootDir::open(&seeder.volume.beneath)?;
    let creation_lock = seeder.lock("create", &base)?;
    state::create_volume_dir(seeder.volume)?;
    drop(creation_lock);
    let volume = base.subroot(&seeder.volume.path)?;
    let _update_lock = seeder.lock("seed", &volume)?;
    let pin_path = seeder.lock_path("pin", &volume)?;
    let mut summary = CheckoutSummary::read(&volume)?;
    let is_current = summary.revision.as_ref() == Some(&config.revision);
    let exclusive = match is_current {
        true => None,
        false => lock(&pin_path, true, config.pin)?,
    };
    // Somebody may have resolved a conflict since the last start.
    if exclusive.is_some() || is_current && !summary.conflicts.is_empty() {
        let ids = seeder.ids;
        let checkout = Checkout {
            volume: &volume,
            source: &seeder.image.subroot(&config.source)?,
            owner: (seeder.volume.uid, seeder.volume.gid),
            state_owner: ids.outside_uid(ids.uid).zip(ids.outside_gid(ids.gid)),
        };
        summary = checkout.update(summary, &config.revision, on_creation)?;
    }
    drop(exclusive);
    for dir in &config.mount_dirs {
        create_dirs(&volume, dir)?;
    }
    for file in config.mount_files.iter().filter(|file| !volume.exists(file)) {
        let (uid, gid) = create_dirs(&volume, &file.with_file_name(""))?;
        volume.create_new(file, 0o644)?;
        volume.chown(file, uid, gid)?;
    }
    let conflicts = Vec::from_iter(summary.conflicts.iter().map(|path| format!("{path:?}"))).join(", ");
    Ok(OpenCheckout {
        pin: if config.pin {
            lock(&pin_path, false, true)?
        } else {
            None
        },
        warning: (!conflicts.is_empty()).then(|| {
            format!("the checkout has kept a service's version of {conflicts} instead of the release's")
        }),
    })
}

struct Checkout<'a> {
    volume: &'a ConfinedRootDir,
    source: &'a ConfinedRootDir,
    /// The host IDs for a new checkout.
    owner: (u32, u32),
    /// The container's user, whose `chmod -R` must not fail. A web server that switches users cannot serve the file.
    state_owner: Option<(u32, u32)>,
}

impl Checkout<'_> {
    fn update(
        &self,
        mut summary: CheckoutSummary,
        revision: &str,
        on_creation: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<CheckoutSummary> {
        let mut tree = FileTree::new();
        for path in list_files(self.source)? {
            tree.extend(FileVersion::read(self.source, &path)?.map(|version| (path, version)));
        }
        let update = CheckoutUpdate::plan(self.volume, &tree, ..)?;
        // A conflicting file keeps the version on which the service's is based, so the next release finds it again.
        tree.retain(|path, _| !update.conflicts.contains(path));
        let is_new = summary.revision.is_none();
        if is_new && !tree.keys().any(|path| self.volume.exists(path)) {
            // A volume inside the checkout may have created the directory for another user.
            self.volume.chown(".", self.owner.0, self.owner.1)?;
        }
        let is_repeated = summary.revision.as_deref() == Some(revision);
        if !is_new && !is_repeated {
            summary.revision = Some(String::new());
        }
        let others = update.old_trees.iter().filter(|old| **old != tree);
        self.save(&summary, &Vec::from_iter(others.chain([&tree])))?;

        for path in &update.removed {
            self.volume.unlink(path)?;
        }
        for (path, version) in tree.iter().filter(|(path, _)| update.written.contains(*path)) {
            self.write(path, version)
                .map_err(|e| with_path_context(e, "update", path))?;
        }
        // This comes last, so that a directory whose files were all renamed keeps its owner.
        let parents = update.removed.iter().flat_map(|path| path.ancestors().skip(1));
        for dir in BTreeSet::from_iter(parents).into_iter().rev() {
            let _ = self.volume.rmdir(dir);
        }
        if is_new {
            on_creation()?;
        }

        for path in &update.conflicts {
            let base = update.old_trees.iter().find_map(|old| old.get(path));
            if let Some(base) = base.filter(|_| self.source.exists(path)) {
                tree.insert(path.clone(), base.clone());
            }
        }
        // A file that the release has removed is now untracked, so only the first update finds its conflict.
        summary
            .conflicts
            .retain(|path| is_repeated && !self.source.exists(path) && self.volume.exists(path));
        summary.conflicts.extend(update.conflicts);
        summary.revision = Some(revision.into());
        self.save(&summary, &[&tree])?;
        Ok(summary)
    }

    /// A replaced file keeps its owner and permissions, and a new one gets the owner of its directory. Its time is the
    /// current one, so that caches notice the change.
    fn write(&self, path: &Path, version: &FileVersion) -> io::Result<()> {
        let mut owner = create_dirs(self.volume, &path.with_file_name(""))?;
        let mut mode = 0o644;
        match self.volume.lstat(path) {
            Ok(old) if old.kind() == FileKind::File => {
                owner = (old.uid, old.gid);
                mode = old.mode & 0o666;
            }
            Ok(old) if old.kind() == FileKind::Dir => self.remove_empty_dirs(path)?,
            _ => {}
        }
        self.volume.remove_all(PARTIAL_FILE)?;
        if self.source.lstat(path)?.kind() == FileKind::Symlink {
            self.volume.symlink(self.source.read_link(path)?, PARTIAL_FILE)?;
        } else {
            let mut file = self.volume.create_new(PARTIAL_FILE, 0o600)?;
            io::copy(&mut self.source.open_read(path)?, &mut file)?;
            let execute_bits = if version.is_executable { 0o111 } else { 0 };
            self.volume.chmod(PARTIAL_FILE, mode | execute_bits)?;
            // After a power cut, a truncated file would count as changed by a service. A new file is empty at worst.
            if self.volume.exists(path) {
                file.sync_data()?;
            }
        }
        self.volume.chown(PARTIAL_FILE, owner.0, owner.1)?;
        self.volume.rename(PARTIAL_FILE, path)
    }

    /// Fails if a file has appeared since the update was planned.
    fn remove_empty_dirs(&self, dir: &Path) -> io::Result<()> {
        for entry in self.volume.read_dir(dir)? {
            self.remove_empty_dirs(&dir.join(entry.name))?;
        }
        self.volume.rmdir(dir)
    }

    /// Flushes the volume, and then replaces the state file.
    fn save(&self, summary: &CheckoutSummary, trees: &[&FileTree]) -> io::Result<()> {
        self.volume.remove_all(PARTIAL_FILE)?;
        let mut file = self.volume.create_new(PARTIAL_FILE, 0o600)?;
        file.write_all(summary.encode(trees)?.as_bytes())?;
        let (uid, gid) = self.state_owner.unwrap_or(self.owner);
        self.volume.chown(PARTIAL_FILE, uid, gid)?;
        nix::unistd::syncfs(&file)?;
        self.volume.rename(PARTIAL_FILE, STATE_FILE)?;
        std::fs::File::from(at::open_dir(self.volume.as_fd(), ".".as_ref())?).sync_all()
    }
}

/// Creates the missing directories of `path`, each for the owner of its parent. Returns the owner of `path`.
fn create_dirs(volume: &ConfinedRootDir, path: &Path) -> io::Result<(u32, u32)> {
    match volume.stat(Path::new(".").join(path)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && path.file_name().is_some() => {
            let (uid, gid) = create_dirs(volume, &path.with_file_name(""))?;
            volume.mkdir(path, 0o755)?;
            volume.chown(path, uid, gid)?;
            Ok((uid, gid))
        }
        stat => stat.map(|stat| (stat.uid, stat.gid)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::path::PathBuf;

    use sys::testing::TestTempDir;

    use super::*;

    /// A text that starts with `->` is a symlink.
    fn write_files(dir: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match text.strip_prefix("->") {
                Some(target) => symlink(target, path).unwrap(),
                None => fs::write(path, text).unwrap(),
            }
        }
    }

    fn try_release(volume: &Path, files: &[(&str, &str)], is_interrupted: bool) -> io::Result<Vec<PathBuf>> {
        let image = TestTempDir::new();
        write_files(&image.0, files);
        let volume = ConfinedRootDir::open(volume)?;
        let stat = volume.stat(".")?;
        let checkout = Checkout {
            volume: &volume,
            source: &ConfinedRootDir::open(&image.0)?,
            owner: (stat.uid, stat.gid),
            state_owner: None,
        };
        let revision = format!("{files:?}");
        let mut summary = CheckoutSummary::read(&volume)?;
        summary.revision.take_if(|_| is_interrupted);
        let interrupt = || match is_interrupted {
            true => Err(io::ErrorKind::Interrupted.into()),
            false => Ok(()),
        };
        Ok(Vec::from_iter(
            checkout.update(summary, &revision, interrupt)?.conflicts,
        ))
    }

    fn release(volume: &TestTempDir, files: &[(&str, &str)]) -> Vec<PathBuf> {
        try_release(&volume.0, files, false).unwrap()
    }

    fn contents(volume: &TestTempDir) -> String {
        let mut paths = list_files(&ConfinedRootDir::open(&volume.0).unwrap()).unwrap();
        paths.retain(|path| path != Path::new(STATE_FILE));
        paths.sort();
        let describe = |path: &PathBuf| match fs::read_link(volume.0.join(path)) {
            Ok(target) => format!("{}->{}", path.display(), target.display()),
            Err(_) => format!(
                "{}={}",
                path.display(),
                fs::read_to_string(volume.0.join(path)).unwrap()
            ),
        };
        Vec::from_iter(paths.iter().map(describe)).join(" ")
    }

    #[test]
    fn a_release_and_its_rollback_change_only_tracked_files() {
        let volume = TestTempDir::new();
        let first = [
            ("a", "1"),
            ("conf", "1"),
            ("dir/x", "1"),
            ("link", "->a"),
            ("old/b", "1"),
            ("up/keep", ""),
        ];
        let second = [
            ("a", "2"),
            ("conf", "1"),
            ("dir", "2"),
            ("link/y", "2"),
            ("new/b", "1"),
        ];
        release(&volume, &first);
        write_files(&volume.0, &[("conf", "mine"), ("up/photo", "p")]);
        fs::set_permissions(volume.0.join("a"), fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(release(&volume, &second), [""; 0].map(PathBuf::from));
        assert_eq!(
            contents(&volume),
            "a=2 conf=mine dir=2 link/y=2 new/b=1 up/photo=p"
        );
        assert_eq!(
            fs::metadata(volume.0.join("a")).unwrap().permissions().mode() & 0o777,
            0o666
        );
        assert!(!volume.0.join("old").exists());
        assert_eq!(release(&volume, &first), [""; 0].map(PathBuf::from));
        assert_eq!(
            contents(&volume),
            "a=1 conf=mine dir/x=1 link->a old/b=1 up/keep= up/photo=p"
        );
    }

    #[test]
    fn a_conflict_keeps_the_services_file_until_it_is_resolved() {
        let volume = TestTempDir::new();
        release(&volume, &[("changed", "1"), ("removed", "1")]);
        let own = [
            ("changed", "s"),
            ("removed", "s"),
            ("added", "s"),
            ("link", "->dir"),
            ("dir/x", "s"),
        ];
        write_files(&volume.0, &own);
        let second = [("changed", "2"), ("added", "2"), ("link/x", "2"), ("dir", "2")];
        let conflicts = ["added", "changed", "dir", "link/x", "removed"].map(PathBuf::from);
        assert_eq!(release(&volume, &second), conflicts);
        assert_eq!(contents(&volume), "added=s changed=s dir/x=s link->dir removed=s");
        fs::remove_file(volume.0.join("added")).unwrap();
        assert_eq!(release(&volume, &second), conflicts[1..]);
        assert_eq!(contents(&volume), "added=2 changed=s dir/x=s link->dir removed=s");
    }

    #[test]
    fn any_release_can_follow_an_interrupted_update() {
        let first = [("a", "1"), ("old", "1")];
        let second = [("a", "2"), ("new", "2")];
        for (next, expected) in [(first, "a=1 old=1"), (second, "a=2 new=2")] {
            let volume = TestTempDir::new();
            release(&volume, &first);
            try_release(&volume.0, &second, true).unwrap_err();
            // The update had not reached this file.
            write_files(&volume.0, &[("old", "1")]);
            assert_eq!(release(&volume, &next), [""; 0].map(PathBuf::from));
            assert_eq!(contents(&volume), expected);
        }
    }
}
