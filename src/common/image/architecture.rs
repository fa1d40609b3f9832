//! Detects the CPU architecture of an image from the ELF headers of its programs.
//!
//! The architecture is derived from the files, so it does not affect the image ID, and it is also known for
//! images that vagga has not built. Architectures have the names that `uname -m` prints.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::Path;

use rustc_serialize::hex::FromHex;
use sys::path::ConfinedRootDir;

/// The architecture for which the running program was compiled.
pub const HOST_ARCHITECTURE: &str = std::env::consts::ARCH;

/// The values of the ELF header field `e_machine`. 32-bit architectures are omitted, because many 64-bit
/// hosts can run their programs.
const ELF_MACHINES: [(u16, &str); 3] = [(62, "x86_64"), (183, "aarch64"), (243, "riscv64")];

/// The extensions of native libraries. npm and pip packages often bundle them for several architectures.
const LIBRARY_EXTENSIONS: [&str; 2] = ["so", "node"];

/// Returns the architectures that can be detected.
pub fn known() -> impl Iterator<Item = &'static str> {
    ELF_MACHINES.into_iter().map(|(_, name)| name)
}

/// Returns the architecture that all ELF programs among `executables` share. Returns `None` if there are no
/// such programs, or if they differ, as in an image with a cross-compiled program.
pub fn detect<'a>(
    root: &ConfinedRootDir,
    executables: impl IntoIterator<Item = &'a Path>,
) -> Option<&'static str> {
    let is_library = |path: &Path| {
        path.extension()
            .is_some_and(|extension| LIBRARY_EXTENSIONS.iter().any(|known| extension == *known))
    };
    let programs = executables.into_iter().filter(|path| !is_library(path));
    let mut architectures = programs.filter_map(|path| of_program(root, path));
    let first = architectures.next()?;
    architectures.all(|other| other == first).then_some(first)
}

/// Returns the architecture of the image's base system, which is that of its shell.
pub fn of_base_system(root: &ConfinedRootDir) -> Option<&'static str> {
    of_program(root, Path::new("/bin/sh"))
}

/// Returns the architectures for which this host has an emulator, such as QEMU, enabled in binfmt_misc.
pub fn emulated() -> BTreeSet<String> {
    emulated_with_flag("")
}

/// Like [`emulated`], but only with the flag `F`. Without it, the kernel looks for the emulator in the container.
pub fn emulated_in_containers() -> BTreeSet<String> {
    emulated_with_flag("F")
}

fn emulated_with_flag(flag: &str) -> BTreeSet<String> {
    let dir = Path::new("/proc/sys/fs/binfmt_misc");
    let read_enabled = |path| {
        fs::read_to_string(path)
            .ok()
            .filter(|text| text.starts_with("enabled"))
    };
    let entries = read_enabled(dir.join("status")).and_then(|_| fs::read_dir(dir).ok());
    let architecture = |entry: fs::DirEntry| {
        let text = read_enabled(entry.path())?;
        let flags = text.lines().find_map(|line| line.strip_prefix("flags:"));
        if !flags.unwrap_or_default().contains(flag) {
            return None;
        }
        let magic = text.lines().find_map(|line| line.strip_prefix("magic "))?;
        of_elf_header(&magic.from_hex().ok()?).map(String::from)
    };
    entries
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(architecture)
        .collect()
}

fn of_program(root: &ConfinedRootDir, path: &Path) -> Option<&'static str> {
    let mut header = [0; 20];
    root.open_read(path).ok()?.read_exact(&mut header).ok()?;
    of_elf_header(&header)
}

/// Returns the architecture of the program that starts with `header`.
pub fn of_elf_header(header: &[u8]) -> Option<&'static str> {
    // The two bytes after the magic number mean 64-bit and little-endian.
    let [0x7f, b'E', b'L', b'F', 2, 1, .., low, high] = *header.first_chunk::<20>()? else {
        return None;
    };
    let machine = u16::from_le_bytes([low, high]);
    let known = ELF_MACHINES.iter().find(|(number, _)| *number == machine);
    known.map(|(_, name)| *name)
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    fn elf_header(machine: u8) -> Vec<u8> {
        [&b"\x7fELF\x02\x01"[..], &[0; 12], &[machine, 0]].concat()
    }

    #[test]
    fn an_image_has_an_architecture_only_if_its_programs_agree() {
        let dir = TestTempDir::new();
        for (name, content) in [
            ("arm", elf_header(183)),
            ("x86", elf_header(62)),
            ("x86.node", elf_header(62)),
            ("bpf", elf_header(247)),
            ("truncated", elf_header(62)[..19].to_vec()),
            ("script", b"#!/bin/sh\necho this is not an ELF file\n".to_vec()),
        ] {
            std::fs::write(dir.0.join(name), content).unwrap();
        }
        let root = ConfinedRootDir::open(&dir.0).unwrap();
        for (names, expected) in [
            ("x86 script", Some("x86_64")),
            ("missing script truncated bpf x86.node arm arm", Some("aarch64")),
            ("arm x86", None),
            ("script", None),
        ] {
            assert_eq!(
                detect(&root, names.split(' ').map(Path::new)),
                expected,
                "{names}"
            );
        }
    }

    #[test]
    fn the_shell_is_resolved_inside_the_image() {
        let dir = TestTempDir::new();
        std::fs::create_dir(dir.0.join("bin")).unwrap();
        std::os::unix::fs::symlink("/bin/busybox", dir.0.join("bin/sh")).unwrap();
        let root = ConfinedRootDir::open(&dir.0).unwrap();
        assert_eq!(of_base_system(&root), None);
        std::fs::write(dir.0.join("bin/busybox"), elf_header(243)).unwrap();
        assert_eq!(of_base_system(&root), Some("riscv64"));
    }
}
