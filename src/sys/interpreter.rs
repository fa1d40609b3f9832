//! Finds the interpreter of an executable: the `#!` program of a script or the dynamic loader of an ELF file
//! (execve(2), elf(5)). If the interpreter is missing, exec fails with "No such file or directory" even
//! though the executable exists.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Number of bytes to read from the start of an executable. Linkers place the ELF headers and the loader path
/// within this range.
pub const HEAD_BYTES: u64 = 4096;

/// The ELF program header type that holds the path of the dynamic loader.
const PT_INTERP: u64 = 3;

/// Returns the interpreter path of an executable, or `None` if it has no interpreter. `head` holds the first
/// bytes of the executable. As in the kernel, a carriage return at the end of a `#!` line counts as part of
/// the path.
pub fn interpreter_path(head: &[u8]) -> Option<PathBuf> {
    let name = match head.strip_prefix(b"#!") {
        Some(rest) => {
            let line = rest.split(|b| *b == b'\n').next()?;
            line.split(|b| matches!(b, b' ' | b'\t'))
                .find(|word| !word.is_empty())?
        }
        None => elf_loader(head)??,
    };
    (!name.is_empty()).then(|| OsStr::from_bytes(name).into())
}

/// Describes why a text file cannot be run as a script. Returns `None` if the script looks valid or the file
/// is binary. `head` is the start of the file and must contain the complete first line.
pub fn script_problem(head: &[u8]) -> Option<&'static str> {
    let Some(rest) = head.strip_prefix(b"#!") else {
        return match head {
            [] => Some("is empty"),
            [0xef, 0xbb, 0xbf, b'#', b'!', ..] => {
                Some("starts with a byte-order mark (BOM); remove it so that the file starts with #!")
            }
            // Do not report a problem for a binary file, because the host may be able to run its format
            // through binfmt_misc.
            _ if head.contains(&0) || std::str::from_utf8(head).is_err() => None,
            _ => Some("is a text file without a #! line; add one, such as #!/bin/sh"),
        };
    };
    let line = rest.split(|b| *b == b'\n').next()?;
    let mut words = line
        .split(|b| matches!(b, b' ' | b'\t'))
        .filter(|word| !word.is_empty());
    let name = words.next()?;
    // For a line such as `#!/usr/bin/env python`, the interpreter is the argument of env(1).
    let program = if name.ends_with(b"/env") {
        words.next_back().unwrap_or(name)
    } else {
        name
    };
    program.ends_with(b"\r").then_some(
        "has Windows (CRLF) line endings, which break its #! line; convert them with sed -i 's/\\r$//'",
    )
}

/// Returns the dynamic loader path of the ELF file that starts with `head`, or `Some(None)` if it is
/// statically linked. Returns `None` if `head` is not an ELF file or its headers are truncated.
pub fn elf_loader(head: &[u8]) -> Option<Option<&[u8]>> {
    let is_64_bit = match head.strip_prefix(b"\x7fELF")? {
        [1, ..] => false,
        [2, ..] => true,
        _ => return None,
    };
    let is_big_endian = head.get(5) == Some(&2);
    let read_uint = |at: usize, size: usize| -> Option<u64> {
        let bytes = head.get(at..at.checked_add(size)?)?;
        let add = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
        Some(if is_big_endian {
            bytes.iter().fold(0, add)
        } else {
            bytes.iter().rev().fold(0, add)
        })
    };
    // The values are, in order: the word size, the offsets of `e_phoff`, `e_phentsize` and `e_phnum` in the
    // ELF header, and the offsets of `p_offset` and `p_filesz` in a program header.
    let (word, table, entry, count, name, length) = if is_64_bit {
        (8, 32, 54, 56, 8, 32)
    } else {
        (4, 28, 42, 44, 4, 16)
    };
    let (table, entry, count) = (
        read_uint(table, word)?,
        read_uint(entry, 2)?,
        read_uint(count, 2)?,
    );
    for n in 0..count {
        let at = usize::try_from(table.checked_add(n * entry)?).ok()?;
        if read_uint(at, 4)? == PT_INTERP {
            let start = usize::try_from(read_uint(at + name, word)?).ok()?;
            let length = usize::try_from(read_uint(at + length, word)?).ok()?;
            let name = head.get(start..start.checked_add(length)?)?;
            return Some(name.split(|b| *b == 0).next());
        }
    }
    Some(None)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn finds_script_interpreter() {
        let interpreter =
            |head: &str| super::interpreter_path(head.as_bytes()).map(|path| path.display().to_string());
        assert_eq!(interpreter("#!/bin/sh\necho").as_deref(), Some("/bin/sh"));
        assert_eq!(
            interpreter("#! /usr/bin/env python3\n").as_deref(),
            Some("/usr/bin/env")
        );
        for input in ["", "#!", "#!\n/bin/sh", "echo", "\x7fELF"] {
            assert_eq!(interpreter(input), None, "{input:?}");
        }
    }

    #[test]
    fn diagnoses_scripts_that_cannot_run() {
        let problem = |head: &str| super::script_problem(head.as_bytes()).unwrap_or_default();
        for good in [
            "#!/bin/sh\necho\r\n",
            "#!/usr/bin/perl -w\r\n",
            "#! /usr/bin/env python3\n",
            "\x7fELF\0",
            "PK\x03\0",
        ] {
            assert_eq!(problem(good), "", "{good:?}");
        }
        for bad in [
            "#!/bin/bash\r\n",
            "#!/usr/bin/env bash\r\n",
            "#!/usr/bin/env -S bash\r\n",
        ] {
            assert!(problem(bad).contains("Windows"), "{bad:?}");
        }
        assert!(problem("echo\n").contains("#!/bin/sh"));
        assert!(problem("\u{feff}#!/bin/sh\n").contains("byte-order mark"));
        assert_eq!(problem(""), "is empty");
    }

    #[test]
    fn finds_elf_dynamic_loader() {
        // A 64-bit ELF file with two program headers at offset 64. The second one points to a loader path at
        // offset 200.
        let mut head = vec![0; 256];
        head[..6].copy_from_slice(b"\x7fELF\x02\x01");
        (head[32], head[54], head[56]) = (64, 56, 2);
        (head[64], head[120], head[128], head[152]) = (1, 3, 200, 8);
        head[200..208].copy_from_slice(b"/lib/ld\0");
        assert_eq!(interpreter_path(&head), Some("/lib/ld".into()));
        head[56] = 1;
        assert_eq!(interpreter_path(&head), None, "a static one");
        assert_eq!((elf_loader(&head), elf_loader(&head[..66])), (Some(None), None));
    }

    #[test]
    fn truncated_elf_has_no_loader() {
        let executable = std::fs::read("/proc/self/exe").unwrap();
        for n in 0..64 {
            assert_eq!(elf_loader(executable.get(..n).unwrap()), None, "{n}");
        }
        for n in 64..200 {
            let _ = elf_loader(executable.get(..n).unwrap());
        }
        assert_eq!(
            (elf_loader(b"#!/bin/sh"), elf_loader(b"\x7fELF\x02")),
            (None, None)
        );
    }

    proptest! {
        #[test]
        fn never_panics(mut head in proptest::collection::vec(any::<u8>(), 0..200), elf: bool) {
            if elf && head.len() > 6 {
                head[..5].copy_from_slice(b"\x7fELF\x02");
            }
            let _ = (interpreter_path(&head), script_problem(&head));
        }
    }
}
