//! Unpacks one Debian package into a new root filesystem as dpkg would. This produces the package's files,
//! its metadata files in `/var/lib/dpkg/info/`, and its paragraph for dpkg's `status` file.
//!
//! Unpacking follows dpkg's rules for a fresh system. A directory in the package may already exist as a
//! symlink to a directory (merged /usr). Existing files are replaced. Configuration files get the suffix
//! `.dpkg-new`, and `dpkg --configure` moves them into place.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::path::ConfinedRootDir;
use vagga_base::archive::{
    self, ArchiveEntryWriter, ArchiveError, ArchiveUnpackOptions, DebUnpackOptions, UnpackedFileOwnership,
};
use vagga_base::failure::VaggaError;

use super::deb::DebPackageFile;
use super::deb822;

/// Path of dpkg's database, relative to the root filesystem.
pub const DPKG_ADMIN_DIR: &str = "var/lib/dpkg";

/// The data that dpkg's database records about an unpacked package.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnpackedDebPackage {
    /// The package's paragraph in dpkg's `status` file, without the trailing blank line.
    pub status: String,
    /// Base name of the package's files in `/var/lib/dpkg/info/`. It is `name:arch` if the package can be
    /// installed for several architectures at once, and `name` otherwise.
    pub info_name: String,
    /// The dpkg triggers that the package handles (its `interest` directives). Each name is paired with
    /// `true` if it is an `await` trigger.
    pub interests: Vec<(String, bool)>,
    /// Whether the package has a `preinst` script.
    pub preinst: bool,
}

/// Unpacks `.deb` files into a root filesystem.
pub struct DebPackageUnpacker<'a> {
    root: &'a ConfinedRootDir,
    owners: UnpackedFileOwnership,
}

impl<'a> DebPackageUnpacker<'a> {
    /// Creates an unpacker. If `preserve_owners` is set, files get the owners recorded in the package. The
    /// caller must have set the umask to 0.
    pub fn new(root: &'a ConfinedRootDir, preserve_owners: bool) -> DebPackageUnpacker<'a> {
        DebPackageUnpacker {
            root,
            owners: if preserve_owners {
                UnpackedFileOwnership::Keep
            } else {
                UnpackedFileOwnership::Root
            },
        }
    }

    /// Unpacks the `.deb` file at `path`.
    pub fn unpack(&self, path: &Path) -> Result<UnpackedDebPackage, VaggaError> {
        let invalid_package = |reason: &str| {
            VaggaError::new(format!(
                "invalid package file {}: {reason}; use another mirror, or report the package to the \
                 repository's maintainer",
                path.display()
            ))
        };
        let unpack_error = |e: io::Error| {
            VaggaError::new(format!(
                "cannot unpack package file {}: {e}; if the file is corrupt, remove it so that the next \
             build downloads it again",
                path.display()
            ))
        };
        let deb = DebPackageFile::open(path).map_err(unpack_error)?;
        let control = deb.control().map_err(unpack_error)?;
        let text = |name: &str| {
            control
                .iter()
                .find(|(n, ..)| n == name)
                .map(|(_, _, b)| String::from_utf8_lossy(b))
        };
        let fields = text("control").ok_or_else(|| invalid_package("no control file"))?;
        let conffiles = parse_conffiles(&text("conffiles").unwrap_or_default());
        let unpacked = build_database_record(&fields, &conffiles, &text("triggers").unwrap_or_default())
            .map_err(|reason| invalid_package(&reason))?;
        let list = self
            .unpack_data(&deb, &conffiles)
            .map_err(|e| VaggaError::new(format!("cannot unpack {}: {e}", unpacked.info_name)))?;
        self.write_info(&unpacked, &control, &list).map_err(|e| {
            VaggaError::new(format!(
                "cannot add package {} to the dpkg database in the new image: {e}; check the free disk \
                 space",
                unpacked.info_name
            ))
        })?;
        Ok(UnpackedDebPackage {
            preinst: control.iter().any(|(n, ..)| n == "preinst"),
            ..unpacked
        })
    }

    fn write_info(
        &self,
        package: &UnpackedDebPackage,
        control: &[(String, u32, Vec<u8>)],
        list: &str,
    ) -> io::Result<()> {
        let write = |name: &str, mode: u32, bytes: &[u8]| {
            let path = format!("{DPKG_ADMIN_DIR}/info/{}.{name}", package.info_name);
            self.root.create(Path::new(&path), mode)?.write_all(bytes)
        };
        for (name, mode, bytes) in control.iter().filter(|(n, ..)| n != "control") {
            write(name, if mode & 0o111 != 0 { 0o755 } else { 0o644 }, bytes)?;
        }
        write("list", 0o644, list.as_bytes())
    }

    /// Unpacks the package's data archive. Returns the list of unpacked paths in the format of dpkg's
    /// `PACKAGE.list` file.
    fn unpack_data(&self, deb: &DebPackageFile, conffiles: &[String]) -> Result<String, ArchiveError> {
        let package = DebUnpackOptions {
            conffiles: conffiles.iter().map(PathBuf::from).collect(),
        };
        let options = ArchiveUnpackOptions {
            owners: self.owners,
            package: Some(package),
            ..ArchiveUnpackOptions::default()
        };
        let writer = ArchiveEntryWriter::new(self.root, Path::new("/"), &options)?;
        Ok(archive::unpack_tar(deb.data()?, writer)?.package_file_list)
    }
}

/// Parses a `conffiles` list into paths relative to the root. Entries with flags such as `remove-on-upgrade`
/// are ignored.
fn parse_conffiles(text: &str) -> Vec<String> {
    text.lines()
        .filter_map(|l| l.trim().strip_prefix('/'))
        .map(str::to_string)
        .collect()
}

/// Builds the package's database record, with the status `install ok unpacked`, from its control files.
fn build_database_record(
    control: &str,
    conffiles: &[String],
    triggers: &str,
) -> Result<UnpackedDebPackage, String> {
    let stanzas = deb822::parse(control.as_bytes()).map_err(|e| format!("invalid control file: {e}"))?;
    let [stanza] = stanzas.as_slice() else {
        return Err("invalid control file".into());
    };
    let field = |name: &str| stanza.get(name).filter(|v| !v.is_empty());
    let (name, arch) = (
        field("Package").ok_or("the control file has no Package field")?,
        field("Architecture").ok_or("the control file has no Architecture field")?,
    );
    let is_valid_name = |s: &str| {
        s.bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b))
    };
    if !is_valid_name(name) || !is_valid_name(arch) {
        return Err(format!("invalid package name {name:?}"));
    }
    let mut status = format!("Package: {name}\nStatus: install ok unpacked\n");
    for (field, value) in stanza.iter().filter(|(f, _)| !f.eq_ignore_ascii_case("Package")) {
        status.push_str(&format!("{field}: {}\n", value.replace('\n', "\n ")));
    }
    if !conffiles.is_empty() {
        status.push_str("Conffiles:\n");
        conffiles
            .iter()
            .for_each(|file| status.push_str(&format!(" /{file} newconffile\n")));
    }
    let info_name = match field("Multi-Arch") {
        Some("same") => format!("{name}:{arch}"),
        _ => name.to_string(),
    };
    Ok(UnpackedDebPackage {
        status,
        info_name,
        interests: parse_interests(triggers),
        preinst: false,
    })
}

fn parse_interests(text: &str) -> Vec<(String, bool)> {
    text.lines()
        .filter_map(|line| {
            let mut words = line.split_whitespace();
            let awaited = match words.next()? {
                "interest" | "interest-await" => true,
                "interest-noawait" => false,
                _ => return None,
            };
            Some((words.next()?.to_string(), awaited))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::super::deb::tests::build;
    use super::*;

    fn temp(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("vagga-unpack-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(dir.join("root/var/lib/dpkg/info")).unwrap();
        dir
    }

    #[test]
    fn unpacks_as_dpkg_would() {
        let dir = temp("dpkg");
        let root_dir = dir.join("root");
        fs::create_dir_all(root_dir.join("usr/bin")).unwrap();
        std::os::unix::fs::symlink("usr/bin", root_dir.join("bin")).unwrap();
        fs::write(root_dir.join("usr/bin/tool"), "old").unwrap();
        let control = "Package: a\nVersion: 1\nArchitecture: amd64\nMulti-Arch: same\nDescription: x\n y\n";
        let deb = build(
            &dir,
            "a.deb",
            &[
                ("./control", control),
                ("./conffiles", "/etc/a.conf\n"),
                ("./preinst", "#!/bin/sh\n"),
                (
                    "./triggers",
                    "interest-noawait ldconfig\nactivate x\ninterest /usr/share/y\n",
                ),
            ],
            &[
                ("./", 0o755, None),
                ("./bin/", 0o755, None),
                ("./bin/tool", 0o4755, Some("new")),
                ("./bin/link", 0o777, Some("-> tool")),
                ("./etc/", 0o755, None),
                ("./etc/a.conf", 0o640, Some("conf")),
            ],
        );
        let root = ConfinedRootDir::open(&root_dir).unwrap();
        let unpacked = DebPackageUnpacker::new(&root, false).unpack(&deb).unwrap();
        assert_eq!(unpacked.info_name, "a:amd64");
        assert!(unpacked.preinst);
        assert_eq!(
            unpacked.interests,
            [
                ("ldconfig".to_string(), false),
                ("/usr/share/y".to_string(), true)
            ]
        );
        assert_eq!(
            unpacked.status,
            "Package: a\nStatus: install ok unpacked\nVersion: 1\nArchitecture: amd64\nMulti-Arch: same\n\
             Description: x\n y\nConffiles:\n /etc/a.conf newconffile\n"
        );
        let read = |p: &str| fs::read_to_string(root_dir.join(p)).unwrap();
        assert_eq!(read("usr/bin/tool"), "new");
        assert_eq!(read("etc/a.conf.dpkg-new"), "conf");
        assert_eq!(
            read("var/lib/dpkg/info/a:amd64.list"),
            "/.\n/bin\n/bin/tool\n/bin/link\n/etc\n/etc/a.conf\n"
        );
        assert_eq!(
            fs::read_link(root_dir.join("usr/bin/link")).unwrap(),
            Path::new("tool")
        );
        assert_eq!(
            fs::metadata(root_dir.join("usr/bin/tool"))
                .unwrap()
                .permissions()
                .mode()
                & 0o7777,
            0o4755
        );
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn preserves_existing_directories_and_directory_symlinks() {
        let dir = temp("stay");
        let root_dir = dir.join("root");
        fs::create_dir_all(root_dir.join("run/lock")).unwrap();
        fs::create_dir_all(root_dir.join("var")).unwrap();
        std::os::unix::fs::symlink("../run", root_dir.join("var/run")).unwrap();
        std::os::unix::fs::symlink("/none", root_dir.join("var/stale")).unwrap();
        let control = "Package: a\nVersion: 1\nArchitecture: amd64\n";
        let deb = build(
            &dir,
            "a.deb",
            &[("./control", control)],
            &[
                ("./var/run/", 0o700, None),
                ("./var/run/x", 0o644, Some("x")),
                ("./run/lock", 0o777, Some("-> elsewhere")),
                ("./var/stale/", 0o755, None),
                ("./var/stale/y", 0o644, Some("y")),
            ],
        );
        let root = ConfinedRootDir::open(&root_dir).unwrap();
        DebPackageUnpacker::new(&root, false).unpack(&deb).unwrap();
        assert!(root_dir.join("var/run").is_symlink() && root_dir.join("run/x").is_file());
        let lock = fs::symlink_metadata(root_dir.join("run/lock")).unwrap();
        assert!(lock.is_dir());
        assert!(root_dir.join("var/stale/y").is_file() && !root_dir.join("var/stale").is_symlink());
        let deb = build(
            &dir,
            "b.deb",
            &[("./control", control)],
            &[("./a\nb", 0o644, Some("x"))],
        );
        let error = DebPackageUnpacker::new(&root, false).unpack(&deb).unwrap_err();
        assert!(error.message.contains("contains a newline"), "{}", error.message);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn package_cannot_write_outside_root() {
        let dir = temp("inside");
        let root = ConfinedRootDir::open(dir.join("root")).unwrap();
        let control = &[("./control", "Package: a\nVersion: 1\nArchitecture: all\n")];
        let deb = build(&dir, "a.deb", control, &[("./../evil", 0o644, Some("x"))]);
        assert!(
            DebPackageUnpacker::new(&root, false)
                .unpack(&deb)
                .unwrap_err()
                .message
                .contains("points outside the archive")
        );
        let deb = build(
            &dir,
            "b.deb",
            control,
            &[
                ("./l", 0o777, Some("-> ../../..")),
                ("./l/evil", 0o644, Some("x")),
            ],
        );
        DebPackageUnpacker::new(&root, false).unpack(&deb).unwrap();
        assert!(!dir.join("evil").exists() && dir.join("root/evil").exists());
        let deb = build(
            &dir,
            "c.deb",
            &[("./control", "Package: ../x\nArchitecture: all\n")],
            &[],
        );
        assert!(DebPackageUnpacker::new(&root, false).unpack(&deb).is_err());
        fs::remove_dir_all(&dir).unwrap();
    }
}
