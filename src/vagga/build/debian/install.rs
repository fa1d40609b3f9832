//! Installs a new system from `.deb` files. Unpacks the packages in parallel worker processes, writes dpkg's
//! database, and generates the script that runs the maintainer scripts in the container.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::choice::Choice;
use super::unpack::{Unpacked, Unpacker, ADMIN_DIR};
use crate::sys::path::Root;
use crate::sys::process::{self, Fork, Namespaces, WaitOptions};
use crate::vagga::archive::Guard;
use crate::vagga::failure::{Failure, IoContext};

/// Maximum number of unpacking processes. Additional workers would only wait for disk I/O.
const MAX_WORKERS: usize = 4;

/// Directories that are symlinks into `/usr` on a merged-/usr system, which Debian requires since bookworm.
const MERGED: [&str; 3] = ["bin", "sbin", "lib"];

/// Unpacks the package `files`, given in the order of `choices`, into `root` and writes dpkg's database.
///
/// If `merged_usr` is set, `/bin` and similar directories become symlinks into `/usr`. If `preserve_owners`
/// is set, files get the owners recorded in the package. `temp_dir` must be an existing directory. The
/// calling process must be single-threaded.
pub fn unpack(
    root: &Root,
    choices: &[Choice],
    files: &[PathBuf],
    merged_usr: bool,
    owners: bool,
    scratch: &Path,
) -> Result<Vec<Unpacked>, Failure> {
    prepare(root).map_err(|e| Failure::new(format!("cannot prepare the root file system: {e}")))?;
    let mut queues = share_out(choices, worker_count());
    // Unpack `base-files` first, because it defines the modes of the standard directories and may contain the
    // merged-/usr symlinks.
    let base = choices.iter().position(|c| c.name == "base-files");
    queues.iter_mut().for_each(|q| q.retain(|nth| Some(*nth) != base));
    let mut done = BTreeMap::new();
    if let Some(file) = base.and_then(|b| files.get(b)) {
        if merged_usr {
            merge_usr(root, file, choices)?;
        }
        let first: Vec<usize> = base.into_iter().collect();
        run_workers(root, &[first], files, owners, scratch, &mut done)?;
    }
    run_workers(root, &queues, files, owners, scratch, &mut done)?;
    let unpacked: Vec<Unpacked> = done.into_values().collect();
    if unpacked.len() != choices.len() {
        return Err(Failure::new(
            "some packages were not unpacked; this is a bug in vagga, please report it",
        ));
    }
    write_database(root, choices, &unpacked)
        .map_err(|e| Failure::new(format!("cannot write the dpkg database: {e}")))?;
    Ok(unpacked)
}

fn worker_count() -> usize {
    std::thread::available_parallelism()
        .map_or(1, usize::from)
        .clamp(1, MAX_WORKERS)
}

/// Creates the directories and initial files of dpkg's database.
fn prepare(root: &Root) -> io::Result<()> {
    for dir in ["info", "triggers", "updates", "parts", "alternatives"] {
        root.mkdir_all(format!("{ADMIN_DIR}/{dir}"), 0o755)?;
    }
    root.create(format!("{ADMIN_DIR}/info/format"), 0o644)?
        .write_all(b"1\n")?;
    for file in ["available", "diversions", "statoverride", "triggers/Unincorp"] {
        root.create(format!("{ADMIN_DIR}/{file}"), 0o644)?;
    }
    Ok(())
}

/// Creates `/bin` and similar directories as symlinks into `/usr`, unless `base-files` already contains those
/// symlinks.
fn merge_usr(root: &Root, base_files: &Path, choices: &[Choice]) -> Result<(), Failure> {
    let bad = |e: io::Error| Failure::new(format!("{}: {e}", base_files.display()));
    let deb = super::deb::Deb::open(base_files).map_err(bad)?;
    let mut archive = tar::Archive::new(Guard::new(deb.data().map_err(bad)?));
    for entry in archive.entries().map_err(bad)? {
        let entry = entry.map_err(bad)?;
        let is_bin = matches!(entry.path_bytes().as_ref(), b"./bin" | b"bin");
        if is_bin && entry.header().entry_type() == tar::EntryType::Symlink {
            return Ok(());
        }
    }
    let arch = choices
        .iter()
        .map(|c| c.arch.as_str())
        .find(|a| *a != "all")
        .unwrap_or_default();
    let multilib: &[&str] = match arch {
        "amd64" => &["lib32", "lib64", "libx32"],
        "i386" => &["lib64", "libx32"],
        "arm64" | "armhf" | "armel" | "riscv64" => &[],
        _ => &["lib32", "lib64"],
    };
    for name in MERGED.iter().chain(multilib) {
        root.mkdir_all(format!("usr/{name}"), 0o755)
            .and_then(|()| root.symlink(format!("usr/{name}"), name))
            .map_err(|e| Failure::new(format!("cannot create the symlink /{name}: {e}")))?;
    }
    Ok(())
}

/// Distributes the packages among `workers` queues. Each package, largest first, goes to the queue with the
/// least work.
fn share_out(choices: &[Choice], workers: usize) -> Vec<Vec<usize>> {
    let mut by_size: Vec<usize> = (0..choices.len()).collect();
    let size = |nth: &usize| choices.get(*nth).map_or(0, |c| c.size);
    by_size.sort_by_key(|nth| std::cmp::Reverse(size(nth)));
    let mut queues: Vec<(u64, Vec<usize>)> = vec![(0, Vec::new()); workers];
    for nth in by_size {
        if let Some((load, queue)) = queues.iter_mut().min_by_key(|(load, _)| *load) {
            // Add a fixed overhead for each package, regardless of its size.
            *load += size(&nth) + 20_000;
            queue.push(nth);
        }
    }
    queues.into_iter().map(|(_, queue)| queue).collect()
}

/// The result that an unpacking worker writes to a file for its parent process.
#[derive(Serialize, Deserialize)]
enum Report {
    Done(Vec<(usize, Unpacked)>),
    Failed(String),
}

fn run_workers(
    root: &Root,
    queues: &[Vec<usize>],
    files: &[PathBuf],
    owners: bool,
    scratch: &Path,
    done: &mut BTreeMap<usize, Unpacked>,
) -> Result<(), Failure> {
    let mut running = Vec::new();
    for (nth, queue) in queues.iter().enumerate().filter(|(_, q)| !q.is_empty()) {
        let path = scratch.join(format!("unpack.{nth}"));
        let report = File::create_new(&path).at("create", &path)?;
        let mut reader = File::open(&path).at("open", &path)?;
        fs::remove_file(&path).at("remove", &path)?;
        match process::fork(Namespaces::empty()).map_err(|e| {
            Failure::new(format!(
                "cannot start a process to unpack packages: {e}; check the process limit (`ulimit \
                 -u`) and free memory"
            ))
        })? {
            Fork::Child => process::exit_now(worker(root, queue, files, owners, report)),
            Fork::Parent(child) => running.push((child.pid, move || {
                let mut text = Vec::new();
                reader.read_to_end(&mut text).map(|_| text)
            })),
        }
    }
    let mut result = Ok(());
    for (pid, read) in running {
        let outcome = process::wait(Some(pid), WaitOptions::default())
            .map_err(|e| {
                Failure::new(format!(
                    "cannot wait for a process that unpacks packages: {e}; run the build again"
                ))
            })
            .and_then(|_| collect(read, done));
        result = result.and(outcome);
    }
    result
}

fn collect(
    mut read: impl FnMut() -> io::Result<Vec<u8>>,
    done: &mut BTreeMap<usize, Unpacked>,
) -> Result<(), Failure> {
    let text = read().map_err(|e| {
        Failure::new(format!(
            "cannot read the result of a process that unpacks packages: {e}; run the build again"
        ))
    })?;
    match serde_json::from_slice(&text) {
        Ok(Report::Done(list)) => {
            done.extend(list);
            Ok(())
        }
        Ok(Report::Failed(why)) => Err(Failure::new(why)),
        Err(_) => Err(Failure::new(
            "a process that unpacks packages was killed; check whether the host is out of memory",
        )),
    }
}

/// Runs in a forked worker. Unpacks the packages in `queue`, writes the result to `report` and returns the
/// exit code.
fn worker(root: &Root, queue: &[usize], files: &[PathBuf], owners: bool, mut report: File) -> i32 {
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    let _ = process::set_parent_death_signal(libc::SIGKILL);
    let unpacker = Unpacker::new(root, owners);
    let outcome: Result<Vec<(usize, Unpacked)>, Failure> = queue
        .iter()
        .filter_map(|nth| Some((*nth, files.get(*nth)?)))
        .map(|(nth, file)| Ok((nth, unpacker.unpack(file)?)))
        .collect();
    let failed = outcome.is_err();
    let outcome = outcome.map_or_else(|e| Report::Failed(e.message), Report::Done);
    let written = serde_json::to_vec(&outcome)
        .map_err(io::Error::from)
        .and_then(|text| report.write_all(&text));
    i32::from(failed || written.is_err())
}

/// Writes dpkg's `status` and trigger files, and apt's list of automatically installed packages.
fn write_database(root: &Root, choices: &[Choice], unpacked: &[Unpacked]) -> io::Result<()> {
    let mut status = String::new();
    let mut interests: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for package in unpacked {
        status.push_str(&package.status);
        status.push('\n');
        for (trigger, awaited) in &package.interests {
            let how = if *awaited { "" } else { "/noawait" };
            interests
                .entry(trigger)
                .or_default()
                .push(format!("{}{how}", package.info_name));
        }
    }
    root.create(format!("{ADMIN_DIR}/status"), 0o644)?
        .write_all(status.as_bytes())?;
    let mut files = String::new();
    for (trigger, packages) in &interests {
        if trigger.starts_with('/') {
            packages
                .iter()
                .for_each(|p| files.push_str(&format!("{trigger} {p}\n")));
        } else if !trigger.contains('/') {
            let list: String = packages.iter().map(|p| format!("{p}\n")).collect();
            root.create(format!("{ADMIN_DIR}/triggers/{trigger}"), 0o644)?
                .write_all(list.as_bytes())?;
        }
    }
    root.create(format!("{ADMIN_DIR}/triggers/File"), 0o644)?
        .write_all(files.as_bytes())?;
    let automatic: String = choices
        .iter()
        .filter(|c| c.automatic)
        .map(|c| {
            format!(
                "Package: {}\nArchitecture: {}\nAuto-Installed: 1\n\n",
                c.name, c.arch
            )
        })
        .collect();
    root.mkdir_all("var/lib/apt", 0o755)?;
    root.create("var/lib/apt/extended_states", 0o644)?
        .write_all(automatic.as_bytes())
}

/// A shell snippet that creates `/etc/passwd` and `/etc/group` in the same way as `base-passwd`.
const USERS: &str = "for name in passwd group; do\n\
     [ -e /etc/$name ] || cp /usr/share/base-passwd/$name.master /etc/$name\n\
     done\n";

/// Generates the shell script that completes the installation inside the container. The script runs each
/// package's `preinst` in the order of `unpacked`, then has dpkg configure all packages.
///
/// Unlike with dpkg, the files are already unpacked when `preinst` runs. This does not matter for a first
/// installation, where such scripts only check for older versions, create users and register diversions for
/// files installed later.
pub fn configure_script(choices: &[Choice], unpacked: &[Unpacked]) -> String {
    let mut script = String::from(
        "set -e\n\
         [ -e /bin/sh ] || ln -s dash /bin/sh\n\
         export DPKG_ROOT= DPKG_ADMINDIR=/var/lib/dpkg DPKG_FORCE= DPKG_MAINTSCRIPT_NAME=preinst \
         DPKG_MAINTSCRIPT_PACKAGE_REFCOUNT=1\n\
         DPKG_RUNNING_VERSION=$(/usr/bin/dpkg-query --admindir=/var/lib/dpkg -W -f '${Version}' dpkg)\n\
         export DPKG_RUNNING_VERSION\n\
         preinst() {\n\
         DPKG_MAINTSCRIPT_PACKAGE=$1 DPKG_MAINTSCRIPT_ARCH=$2 \"/var/lib/dpkg/info/$3.preinst\" install || {\n\
         echo \"the preinst script of package $1 failed\" >&2; exit 1; }\n\
         }\n",
    );
    for (choice, package) in choices.iter().zip(unpacked) {
        if package.preinst {
            script.push_str(&format!(
                "preinst {} {} {}\n",
                choice.name, choice.arch, package.info_name
            ));
        }
        // Before 2020, `base-passwd` created the users that other packages need only when it was configured.
        if choice.name == "base-passwd" {
            script.push_str(USERS);
        }
    }
    script.push_str("exec /usr/bin/dpkg --force-confold --configure --pending\n");
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(name: &str, size: u64) -> Choice {
        Choice {
            name: name.into(),
            version: "1".into(),
            arch: "amd64".into(),
            archive: 0,
            filename: String::new(),
            size,
            sha256: String::new(),
            automatic: false,
        }
    }

    #[test]
    fn work_is_dealt_out_evenly() {
        let choices = [
            choice("a", 5_000_000),
            choice("b", 3_000_000),
            choice("c", 2_100_000),
            choice("d", 10),
        ];
        let queues = share_out(&choices, 2);
        assert_eq!(queues, [vec![0, 3], vec![1, 2]]);
        assert_eq!(share_out(&[], 2), [vec![], Vec::<usize>::new()]);
    }

    #[test]
    fn script_runs_preinsts_in_order() {
        let choices = [choice("base-passwd", 1), choice("x", 1), choice("libc6", 1)];
        let with = |name: &str, preinst| Unpacked {
            info_name: name.into(),
            preinst,
            ..Unpacked::default()
        };
        let unpacked = [
            with("base-passwd", true),
            with("x", false),
            with("libc6:amd64", true),
        ];
        let script = configure_script(&choices, &unpacked);
        assert!(script.contains(&format!(
            "preinst base-passwd amd64 base-passwd\n{USERS}preinst libc6 amd64 libc6:amd64\nexec /usr/bin/dpkg"
        )));
    }
}
