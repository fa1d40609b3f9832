//! Installs a new system from `.deb` files. Unpacks the packages in parallel worker processes, writes dpkg's
//! database, and generates the script that runs the maintainer scripts in the container.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::path::ConfinedRootDir;
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
use vagga_base::archive::TarHeaderSizeGuard;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::selection::SelectedDebianPackage;
use super::unpack::{DPKG_ADMIN_DIR, DebPackageUnpacker, UnpackedDebPackage};

/// Maximum number of unpacking processes. Additional workers would only wait for disk I/O.
const MAX_WORKERS: usize = 4;

/// Directories that are symlinks into `/usr` on a merged-/usr system, which Debian requires since bookworm.
const MERGED_USR_DIRS: [&str; 3] = ["bin", "sbin", "lib"];

/// Unpacks the `.deb` files in `files` into `root` and writes dpkg's database. `choices` describes the same
/// packages in the same order.
///
/// If `merged_usr` is set, `/bin` and similar directories become symlinks into `/usr`. If `preserve_owners`
/// is set, files get the owners recorded in the package. `temp_dir` must be an existing directory. The
/// calling process must be single-threaded.
pub fn unpack(
    root: &ConfinedRootDir,
    choices: &[SelectedDebianPackage],
    files: &[PathBuf],
    merged_usr: bool,
    preserve_owners: bool,
    temp_dir: &Path,
) -> Result<Vec<UnpackedDebPackage>, VaggaError> {
    create_dpkg_layout(root).map_err(|e| {
        VaggaError::new(format!(
            "cannot create dpkg's directories and files in the new image: \
            {e}; check the free disk space"
        ))
    })?;
    let mut queues = distribute_packages(choices, worker_count());
    // Unpack `base-files` first, because it defines the modes of the standard directories and may contain the
    // merged-/usr symlinks.
    let base = choices.iter().position(|c| c.name == "base-files");
    queues
        .iter_mut()
        .for_each(|q| q.retain(|index| Some(*index) != base));
    let mut results = BTreeMap::new();
    if let Some(file) = base.and_then(|b| files.get(b)) {
        if merged_usr {
            merge_usr(root, file, choices)?;
        }
        let first: Vec<usize> = base.into_iter().collect();
        run_workers(root, &[first], files, preserve_owners, temp_dir, &mut results)?;
    }
    run_workers(root, &queues, files, preserve_owners, temp_dir, &mut results)?;
    let unpacked: Vec<UnpackedDebPackage> = results.into_values().collect();
    if unpacked.len() != choices.len() {
        return Err(VaggaError::new(
            "some packages were not unpacked; this is a bug in vagga, please report it",
        ));
    }
    write_database(root, choices, &unpacked).map_err(|e| {
        VaggaError::new(format!(
            "cannot write the dpkg database in the new image: {e}; check \
            the free disk space"
        ))
    })?;
    Ok(unpacked)
}

fn worker_count() -> usize {
    std::thread::available_parallelism()
        .map_or(1, usize::from)
        .clamp(1, MAX_WORKERS)
}

/// Creates the directories and initial files of dpkg's database.
fn create_dpkg_layout(root: &ConfinedRootDir) -> io::Result<()> {
    for dir in ["info", "triggers", "updates", "parts", "alternatives"] {
        root.mkdir_all(format!("{DPKG_ADMIN_DIR}/{dir}"), 0o755)?;
    }
    root.create(format!("{DPKG_ADMIN_DIR}/info/format"), 0o644)?
        .write_all(b"1\n")?;
    for file in ["available", "diversions", "statoverride", "triggers/Unincorp"] {
        root.create(format!("{DPKG_ADMIN_DIR}/{file}"), 0o644)?;
    }
    Ok(())
}

/// Creates `/bin` and similar directories as symlinks into `/usr`, unless `base-files` already contains those
/// symlinks.
fn merge_usr(
    root: &ConfinedRootDir,
    base_files: &Path,
    choices: &[SelectedDebianPackage],
) -> Result<(), VaggaError> {
    let read_error = |e: io::Error| VaggaError::new(format!("cannot read {}: {e}", base_files.display()));
    let deb = super::deb::DebPackageFile::open(base_files).map_err(read_error)?;
    let mut archive = tar::Archive::new(TarHeaderSizeGuard::new(deb.data().map_err(read_error)?));
    for entry in archive.entries().map_err(read_error)? {
        let entry = entry.map_err(read_error)?;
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
    for name in MERGED_USR_DIRS.iter().chain(multilib) {
        root.mkdir_all(format!("usr/{name}"), 0o755)
            .and_then(|()| root.symlink(format!("usr/{name}"), name))
            .map_err(|e| {
                VaggaError::new(format!(
                    "cannot create the symlink /{name} -> usr/{name} in the new image: {e}; if an earlier \
                     step creates /{name}, move that step after this one"
                ))
            })?;
    }
    Ok(())
}

/// Distributes the packages among `workers` unpacking processes, and returns each process's queue of package
/// indexes. The packages are assigned largest first, each to the queue with the least work so far.
fn distribute_packages(choices: &[SelectedDebianPackage], workers: usize) -> Vec<Vec<usize>> {
    let mut by_size: Vec<usize> = (0..choices.len()).collect();
    let size = |index: &usize| choices.get(*index).map_or(0, |c| c.size);
    by_size.sort_by_key(|index| std::cmp::Reverse(size(index)));
    let mut queues: Vec<(u64, Vec<usize>)> = vec![(0, Vec::new()); workers];
    for index in by_size {
        if let Some((load, queue)) = queues.iter_mut().min_by_key(|(load, _)| *load) {
            // Estimate the work for a package as its size plus a fixed overhead.
            *load += size(&index) + 20_000;
            queue.push(index);
        }
    }
    queues.into_iter().map(|(_, queue)| queue).collect()
}

/// The result that a process which unpacks packages writes to a file for its parent process.
#[derive(Serialize, Deserialize)]
enum UnpackWorkerReport {
    Done(Vec<(usize, UnpackedDebPackage)>),
    Failed(String),
}

fn run_workers(
    root: &ConfinedRootDir,
    queues: &[Vec<usize>],
    files: &[PathBuf],
    preserve_owners: bool,
    temp_dir: &Path,
    results: &mut BTreeMap<usize, UnpackedDebPackage>,
) -> Result<(), VaggaError> {
    let mut running = Vec::new();
    for (index, queue) in queues.iter().enumerate().filter(|(_, q)| !q.is_empty()) {
        let path = temp_dir.join(format!("unpack.{index}"));
        let report = File::create_new(&path).with_path("create", &path)?;
        let mut reader = File::open(&path).with_path("open", &path)?;
        fs::remove_file(&path).with_path("remove", &path)?;
        match process::fork(NamespaceFlags::empty()).map_err(|e| {
            VaggaError::new(format!(
                "cannot start a process to unpack packages: {e}; check the process limit (`ulimit \
                 -u`) and free memory"
            ))
        })? {
            ForkParentOrChild::Child => {
                process::exit_now(worker(root, queue, files, preserve_owners, report))
            }
            ForkParentOrChild::Parent(child) => running.push((child.pid, move || {
                let mut text = Vec::new();
                reader.read_to_end(&mut text).map(|_| text)
            })),
        }
    }
    let mut result = Ok(());
    for (pid, read) in running {
        let outcome = process::wait(Some(pid), ChildWaitOptions::default())
            .map_err(|e| {
                VaggaError::new(format!(
                    "internal error: cannot wait for a process that unpacks packages: {e}; please report \
                     this bug"
                ))
            })
            .and_then(|_| collect_report(read, results));
        result = result.and(outcome);
    }
    result
}

fn collect_report(
    mut read: impl FnMut() -> io::Result<Vec<u8>>,
    results: &mut BTreeMap<usize, UnpackedDebPackage>,
) -> Result<(), VaggaError> {
    let text = read().map_err(|e| {
        VaggaError::new(format!(
            "internal error: cannot read the result of a process that unpacks packages: {e}; please report \
             this bug"
        ))
    })?;
    match serde_json::from_slice(&text) {
        Ok(UnpackWorkerReport::Done(list)) => {
            results.extend(list);
            Ok(())
        }
        Ok(UnpackWorkerReport::Failed(message)) => Err(VaggaError::new(message)),
        Err(_) => Err(VaggaError::new(
            "a process that unpacks packages was killed; check whether the host is out of memory",
        )),
    }
}

/// Runs in a forked process that unpacks packages. Unpacks the `files` whose indexes are in `queue`, writes
/// the result to the file `report` and returns the exit code.
fn worker(
    root: &ConfinedRootDir,
    queue: &[usize],
    files: &[PathBuf],
    preserve_owners: bool,
    mut report: File,
) -> i32 {
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    let _ = process::set_parent_death_signal(libc::SIGKILL);
    let unpacker = DebPackageUnpacker::new(root, preserve_owners);
    let outcome: Result<Vec<(usize, UnpackedDebPackage)>, VaggaError> = queue
        .iter()
        .filter_map(|index| Some((*index, files.get(*index)?)))
        .map(|(index, file)| Ok((index, unpacker.unpack(file)?)))
        .collect();
    let failed = outcome.is_err();
    let outcome = outcome.map_or_else(
        |e| UnpackWorkerReport::Failed(e.message),
        UnpackWorkerReport::Done,
    );
    let written = serde_json::to_vec(&outcome)
        .map_err(io::Error::from)
        .and_then(|text| report.write_all(&text));
    i32::from(failed || written.is_err())
}

/// Writes dpkg's `status` and trigger files, and apt's list of automatically installed packages.
fn write_database(
    root: &ConfinedRootDir,
    choices: &[SelectedDebianPackage],
    unpacked: &[UnpackedDebPackage],
) -> io::Result<()> {
    let mut status = String::new();
    let mut interests: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for package in unpacked {
        status.push_str(&package.status);
        status.push('\n');
        for (trigger, awaited) in &package.interests {
            let suffix = if *awaited { "" } else { "/noawait" };
            interests
                .entry(trigger)
                .or_default()
                .push(format!("{}{suffix}", package.info_name));
        }
    }
    root.create(format!("{DPKG_ADMIN_DIR}/status"), 0o644)?
        .write_all(status.as_bytes())?;
    let mut files = String::new();
    for (trigger, packages) in &interests {
        if trigger.starts_with('/') {
            packages
                .iter()
                .for_each(|p| files.push_str(&format!("{trigger} {p}\n")));
        } else if !trigger.contains('/') {
            let list: String = packages.iter().map(|p| format!("{p}\n")).collect();
            root.create(format!("{DPKG_ADMIN_DIR}/triggers/{trigger}"), 0o644)?
                .write_all(list.as_bytes())?;
        }
    }
    root.create(format!("{DPKG_ADMIN_DIR}/triggers/File"), 0o644)?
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
const CREATE_USERS_SCRIPT: &str = "for name in passwd group; do\n\
     [ -e /etc/$name ] || cp /usr/share/base-passwd/$name.master /etc/$name\n\
     done\n";

/// Generates the shell script that completes the installation inside the container. The script runs each
/// package's `preinst` in the order of `unpacked`, then has dpkg configure all packages.
///
/// dpkg normally runs `preinst` before unpacking a package, but here the files are already unpacked. This is
/// harmless for a first installation, where `preinst` scripts only check for older versions, create users,
/// and register diversions for files that are installed later.
pub fn configure_script(choices: &[SelectedDebianPackage], unpacked: &[UnpackedDebPackage]) -> String {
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
        // Create the system users now, because the `preinst` scripts of other packages need them. Before
        // 2020, `base-passwd` did not create them until it was configured.
        if choice.name == "base-passwd" {
            script.push_str(CREATE_USERS_SCRIPT);
        }
    }
    script.push_str("exec /usr/bin/dpkg --force-confold --configure --pending\n");
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(name: &str, size: u64) -> SelectedDebianPackage {
        SelectedDebianPackage {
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
    fn distributes_packages_evenly_by_size() {
        let choices = [
            choice("a", 5_000_000),
            choice("b", 3_000_000),
            choice("c", 2_100_000),
            choice("d", 10),
        ];
        let queues = distribute_packages(&choices, 2);
        assert_eq!(queues, [vec![0, 3], vec![1, 2]]);
        assert_eq!(distribute_packages(&[], 2), [vec![], Vec::<usize>::new()]);
    }

    #[test]
    fn script_runs_preinsts_in_order() {
        let choices = [choice("base-passwd", 1), choice("x", 1), choice("libc6", 1)];
        let unpacked_package = |name: &str, preinst| UnpackedDebPackage {
            info_name: name.into(),
            preinst,
            ..UnpackedDebPackage::default()
        };
        let unpacked = [
            unpacked_package("base-passwd", true),
            unpacked_package("x", false),
            unpacked_package("libc6:amd64", true),
        ];
        let script = configure_script(&choices, &unpacked);
        assert!(script.contains(&format!(
            "preinst base-passwd amd64 base-passwd\n{CREATE_USERS_SCRIPT}preinst libc6 amd64 libc6:amd64\nexec /usr/bin/dpkg"
        )));
    }
}
