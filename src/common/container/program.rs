//! Finds and executes a program in a container, and explains why that fails.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use sys::{interpreter, process};

/// The value of `PATH` if a container sets none. It matches other container engines.
pub const DEFAULT_SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns the paths that `name` may stand for, in order. As in Docker, a name without a slash is searched only in
/// the absolute directories of `search_path`.
pub fn candidates(name: &OsStr, search_path: &OsStr) -> Vec<PathBuf> {
    if name.as_encoded_bytes().contains(&b'/') {
        return vec![name.into()];
    }
    let dirs = std::env::split_paths(search_path).filter(|dir| dir.is_absolute());
    dirs.map(|dir| dir.join(name)).collect()
}

pub fn is_executable(root: &ConfinedRootDir, path: &Path) -> bool {
    root.stat(path)
        .is_ok_and(|stat| stat.kind() == FileKind::File && stat.mode & 0o111 != 0)
}

/// Replaces this process with the first usable one of `paths`. Otherwise returns the error of each attempt.
pub fn exec(paths: &[PathBuf], argv: &[OsString], environ: &[(OsString, OsString)]) -> Vec<io::Error> {
    let mut errors = Vec::new();
    for path in paths {
        errors.push(process::exec(path, argv, environ));
        if !errors.last().is_some_and(process::continues_path_search) {
            break;
        }
    }
    errors
}

/// Returns the attempt that explains why the program `name` did not start, or `None` if a search found no file.
pub fn failed_attempt<'a>(
    name: &OsStr,
    paths: &'a [PathBuf],
    errors: &'a [io::Error],
) -> Option<(&'a PathBuf, &'a io::Error)> {
    let attempts = || paths.iter().zip(errors);
    attempts()
        .find(|(path, error)| path.as_os_str() == name || !process::continues_path_search(error))
        .or_else(|| attempts().find(|(path, _)| path.exists()))
}

/// Returns a shell's exit code for a program that could not be executed at any of `paths`.
pub fn failure_exit_code(paths: &[PathBuf]) -> u8 {
    if paths.iter().any(|path| path.exists()) {
        126
    } else {
        127
    }
}

/// Returns the likely cause of an `error` of execve(2). The caller must be in the container.
pub fn failure_hint(path: &Path, error: &io::Error) -> Option<String> {
    let errno = error.raw_os_error()?;
    if errno == libc::E2BIG {
        return Some(
            "the arguments and environment variables exceed the kernel's size limit; pass fewer at once, for \
             example with xargs"
                .into(),
        );
    }
    if errno != libc::ENOENT && errno != libc::ENOEXEC {
        return None;
    }
    let mut head = Vec::new();
    let file = File::open(path).ok()?;
    file.take(interpreter::HEAD_BYTES).read_to_end(&mut head).ok()?;
    if let Some(problem) = interpreter::script_problem(&head) {
        return Some(format!("the file {problem}"));
    }
    if errno == libc::ENOEXEC {
        return Some(format!(
            "check that the image is built for {}",
            std::env::consts::ARCH
        ));
    }
    let missing = interpreter::interpreter_path(&head)?;
    Some(format!(
        "the program exists, but needs the interpreter {missing:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_directories_are_searched() {
        let paths = |name: &str| candidates(name.as_ref(), "/a::b:/c".as_ref());
        assert_eq!(paths("x"), [Path::new("/a/x"), Path::new("/c/x")]);
        assert_eq!(paths("./x"), [Path::new("./x")]);
    }

    #[test]
    fn a_hint_names_the_problem_of_the_file() {
        let dir = sys::testing::TestTempDir::new();
        let path = dir.0.join("program");
        let hint = |errno| failure_hint(&path, &io::Error::from_raw_os_error(errno));
        assert_eq!(hint(libc::ENOENT), None);
        for (content, errno, expected) in [
            ("#!/bin/sh\r\n", libc::ENOENT, "CRLF"),
            ("#!/missing\necho\r\n", libc::ENOENT, "interpreter \"/missing\""),
            ("echo\n", libc::ENOEXEC, "without a #! line"),
            ("\x7fELF\0", libc::ENOEXEC, "built for"),
        ] {
            std::fs::write(&path, content).unwrap();
            assert!(hint(errno).unwrap().contains(expected), "{content:?}");
        }
    }
}
