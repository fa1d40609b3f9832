//! The programs that `verwalter setup` installs: the workstation's own, or those of a release archive.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use common::image::architecture::{self, HOST_ARCHITECTURE};
use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};
use sys::fs::LockedTempDir;
use sys::host_program;

use super::server::SetupServer;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
const PROGRAM_NAMES: [&str; 3] = ["verwalter", "lithos", "cantal-agent"];

/// An executable on the workstation that every node needs.
pub struct LocalNodeProgram {
    pub name: &'static str,
    pub path: PathBuf,
    pub digest: String,
    architecture: Option<&'static str>,
}

/// The available programs for each CPU architecture.
#[derive(Default)]
pub struct NodePrograms {
    by_architecture: BTreeMap<&'static str, Vec<LocalNodeProgram>>,
    /// The nodes only store vagga, so a workstation without it can still set them up.
    vagga_by_architecture: BTreeMap<&'static str, LocalNodeProgram>,
    /// Keeps the files of the archives until `setup` exits.
    unpacked: Vec<LockedTempDir>,
}

impl NodePrograms {
    /// Unpacks `archives`. Without any, finds the programs in the directory of the running executable.
    pub fn load(archives: &[impl AsRef<Path>]) -> Result<NodePrograms, String> {
        let mut programs = NodePrograms::default();
        for archive in archives.iter().map(AsRef::as_ref) {
            programs.add_archive(archive).map_err(|reason| {
                format!(
                    "cannot use the archive {}: {reason}; pass a release archive of version {VERSION}, which \
                     `make dist` builds",
                    archive.display()
                )
            })?;
        }
        if archives.is_empty() {
            let own = std::env::current_exe().map_err(|e| format!("cannot locate this program: {e}"))?;
            let dir = own.parent().unwrap_or(&own);
            programs.add_vagga(HOST_ARCHITECTURE, dir);
            let found = read_programs(dir).map_err(|reason| {
                format!("{reason}; setup copies this program to the servers, so install all tools into one directory")
            })?;
            programs.by_architecture.insert(HOST_ARCHITECTURE, found);
        }
        Ok(programs)
    }

    fn add_archive(&mut self, archive: &Path) -> Result<(), String> {
        let dir = unpack(archive)?;
        let release_dir = |name: &str| dir.path().join(release_name(name));
        let Some(target) = architecture::known().find(|name| release_dir(name).is_dir()) else {
            let first = fs::read_dir(dir.path()).into_iter().flatten().flatten().next();
            let found = first.map_or("nothing".into(), |entry| format!("{:?}", entry.file_name()));
            return Err(format!("it contains {found} instead of {}", release_name("ARCH")));
        };
        let programs = read_programs(&release_dir(target).join("bin"))?;
        if let Some(other) = programs
            .iter()
            .find(|program| program.architecture != Some(target))
        {
            return Err(format!("its {} is not a program for {target}", other.name));
        }
        self.by_architecture.insert(target, programs);
        self.add_vagga(target, &release_dir(target).join("bin"));
        self.unpacked.push(dir);
        Ok(())
    }

    fn add_vagga(&mut self, architecture: &'static str, dir: &Path) {
        let vagga = read_program(dir, "vagga").map(|vagga| (architecture, vagga));
        self.vagga_by_architecture.extend(vagga);
    }

    pub fn vagga_for(&self, server: &SetupServer) -> Option<&LocalNodeProgram> {
        self.vagga_by_architecture.get(server.architecture())
    }

    /// Returns the programs for the architecture of `server`. If there are none, a server with a complete
    /// installation of this version keeps its programs, and the list is empty.
    pub fn for_server(&self, server: &SetupServer) -> Result<&[LocalNodeProgram], String> {
        let target = server.architecture();
        if let Some(programs) = self.by_architecture.get(target) {
            return Ok(programs);
        }
        let is_installed = |name| server.value(&format!("version-{name}")) == Some(VERSION);
        if PROGRAM_NAMES.into_iter().all(is_installed) && !server.has("unfinished-install") {
            return Ok(&[]);
        }
        let available = Vec::from_iter(self.by_architecture.keys().copied()).join(" and ");
        let hint = match target {
            "aarch64" | "x86_64" => format!(
                "add --archive {}.tar.gz, which `make dist ARCH={target}` builds",
                release_name(target)
            ),
            _ => "run setup on a host with the server's architecture, such as the server itself".into(),
        };
        Err(format!(
            "its architecture is {target}, but the programs are built for {available}; {hint}"
        ))
    }

    /// Checks that `server` can get programs, and that it may form a cluster with the `accepted` servers.
    pub fn check(&self, server: &SetupServer, accepted: &[SetupServer]) -> Result<(), String> {
        let is_same = |other: &SetupServer| other.architecture() == server.architecture();
        match accepted.first() {
            Some(first) if !server.is_member() && !accepted.iter().any(is_same) => Err(format!(
                "its architecture is {}, but {} is {}; applications need the same architecture on all nodes, so \
                 use another server",
                server.architecture(),
                first.name,
                first.architecture()
            )),
            _ => self.for_server(server).map(drop),
        }
    }
}

/// Returns the name of the top directory of a release archive, as the Makefile defines it.
fn release_name(architecture: &str) -> String {
    format!("orchestration-{VERSION}-{architecture}-linux")
}

fn unpack(archive: &Path) -> Result<LockedTempDir, String> {
    let file = File::open(archive).map_err(|e| e.to_string())?;
    let parent = std::env::temp_dir();
    let dir = LockedTempDir::new(&parent, "verwalter-archive")
        .map_err(|e| format!("cannot create a directory in {}: {e}", parent.display()))?;
    let mut tar = host_program::command("tar");
    tar.args(["-xzf", "-", "--no-same-owner", "-C"]).arg(dir.path());
    let output = tar
        .stdin(file)
        .output()
        .map_err(|e| format!("cannot run tar: {e}"))?;
    if output.status.success() {
        return Ok(dir);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(errors.trim().lines().next().unwrap_or("tar failed").into())
}

fn read_programs(dir: &Path) -> Result<Vec<LocalNodeProgram>, String> {
    PROGRAM_NAMES
        .into_iter()
        .map(|name| read_program(dir, name))
        .collect()
}

fn read_program(dir: &Path, name: &'static str) -> Result<LocalNodeProgram, String> {
    let path = dir.join(name);
    let bytes = fs::read(&path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    Ok(LocalNodeProgram {
        name,
        path,
        architecture: architecture::of_elf_header(&bytes),
        digest: Sha256::digest(bytes).to_hex(),
    })
}
