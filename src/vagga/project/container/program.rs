//! Finds and executes a command's program inside the container.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sys::process;
use vagga_base::environ_file::EnvironmentVariableMap;
use vagga_base::failure::{VaggaError, exit};

use crate::config::CommandScriptOrArgv;

/// The `default-shell` for containers that do not set one. `$cmdline` is replaced by the script in the
/// command's `run` key.
const DEFAULT_SHELL: [&str; 4] = ["/bin/sh", "-c", CMDLINE_PLACEHOLDER, "--"];
/// Shells that understand POSIX `sh` syntax.
const POSIX_SHELLS: [&str; 8] = ["sh", "bash", "dash", "ash", "busybox", "ksh", "mksh", "zsh"];
/// The placeholder in a container's `default-shell` that is replaced by the script in the command's `run`
/// key.
pub const CMDLINE_PLACEHOLDER: &str = "$cmdline";

/// A command line to execute in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgramInvocation {
    /// The program, followed by its arguments.
    pub argv: Vec<OsString>,
    /// Whether to look the program up in `PATH`.
    pub search: bool,
    /// The index of the argument in `argv` that holds a shell script, if any.
    pub script_index: Option<usize>,
}

impl ProgramInvocation {
    /// Builds the command line from `run` and the user's `arguments`. `shell` is the container's
    /// `default-shell`.
    pub fn new(run: &CommandScriptOrArgv, shell: &[String], arguments: &[String]) -> ProgramInvocation {
        let default = DEFAULT_SHELL.map(String::from);
        let shell = if shell.is_empty() { &default } else { shell };
        let mut program = match run {
            CommandScriptOrArgv::Command(args) => ProgramInvocation {
                argv: args.iter().map(OsString::from).collect(),
                search: args.first().is_some_and(|w| !w.contains('/')),
                script_index: None,
            },
            // For `run: !Image`, the caller has already replaced the value with the command line that the
            // image defines, before calling this function.
            CommandScriptOrArgv::Image(_) => ProgramInvocation {
                argv: Vec::new(),
                search: false,
                script_index: None,
            },
            CommandScriptOrArgv::Shell(text) => ProgramInvocation {
                argv: shell_argv(shell, text),
                search: false,
                script_index: shell.iter().position(|word| word == CMDLINE_PLACEHOLDER),
            },
        };
        program.argv.extend(arguments.iter().map(OsString::from));
        program
    }

    /// Returns a copy of this invocation whose shell script first sources `file`, which contains variable
    /// assignments. Returns `None` unless the program is a script for a POSIX shell.
    pub fn with_sourced_file(&self, file: &Path) -> Option<ProgramInvocation> {
        let shell = Path::new(self.argv.first()?).file_name()?;
        let mut program = self.clone();
        let script = program.argv.get_mut(self.script_index?)?;
        let mut text = OsString::from(format!(". {}; ", file.display()));
        text.push(&*script);
        *script = text;
        POSIX_SHELLS.iter().any(|name| shell == *name).then_some(program)
    }

    /// Replaces the current process with the program. Returns only on failure, with exit code 124.
    pub fn exec(&self, environ: &EnvironmentVariableMap) -> VaggaError {
        let paths = match self.candidate_paths(environ) {
            Ok(paths) => paths,
            Err(failure) => return failure,
        };
        let variables: Vec<_> = environ.clone().into_iter().collect();
        let mut errors = Vec::new();
        for path in &paths {
            errors.push(process::exec(path, &self.argv, &variables));
            if !errors.last().is_some_and(process::continues_path_search) {
                break;
            }
        }
        self.explain_failure(environ, &paths, &errors)
    }

    /// Returns the paths at which to try to execute the program, in order.
    pub fn candidate_paths(&self, environ: &EnvironmentVariableMap) -> Result<Vec<PathBuf>, VaggaError> {
        let Some(name) = self.argv.first() else {
            return Err(
                VaggaError::new("the command is empty; specify a program to run").with_exit(exit::SETUP)
            );
        };
        if !self.search {
            return Ok(vec![name.into()]);
        }
        let (dirs, skipped) = split_search_path(search_path(environ));
        for dir in skipped {
            log::warn!(
                "ignoring the relative path {dir:?} in PATH; only absolute directories are searched for \
                 the program, so write the absolute path if the program is there"
            );
        }
        Ok(dirs.iter().map(|dir| dir.join(name)).collect())
    }

    /// Explains why the program could not be executed. `errors` holds the result for each of `paths` that was
    /// tried.
    pub fn explain_failure(
        &self,
        environ: &EnvironmentVariableMap,
        paths: &[PathBuf],
        errors: &[io::Error],
    ) -> VaggaError {
        let name = self.argv.first().map_or("".as_ref(), OsString::as_os_str);
        let path = search_path(environ);
        let attempts = || paths.iter().zip(errors);
        let decisive = attempts().find(|(_, e)| !self.search || !process::continues_path_search(e));
        // If the file exists but `execve` reports that it was not found, its interpreter is missing.
        match decisive.or_else(|| attempts().find(|(candidate, _)| candidate.exists())) {
            Some((candidate, e)) => exec_failure(candidate, e),
            None => {
                let failure = VaggaError::new(format!(
                    "program {name:?} not found in the container's PATH {path:?}; check the name, and that \
                     a step in the container's `setup` installs the program"
                ))
                .with_exit(exit::SETUP);
                match find_outside_path(name, environ.get(OsStr::new("HOME"))) {
                    Some(dir) => failure.with_hint(format!(
                        "the program is in {}; add that directory to PATH in the container's `environ`",
                        dir.display()
                    )),
                    None => failure,
                }
            }
        }
    }
}

fn search_path(environ: &EnvironmentVariableMap) -> &OsStr {
    environ
        .get(OsStr::new("PATH"))
        .map_or("".as_ref(), OsString::as_os_str)
}

fn shell_argv(shell: &[String], text: &str) -> Vec<OsString> {
    let word = |word: &String| {
        if word == CMDLINE_PLACEHOLDER {
            text.into()
        } else {
            word.into()
        }
    };
    shell.iter().map(word).collect()
}

/// Splits `PATH` into absolute and relative directories. Relative ones are not searched, because they depend
/// on the working directory.
fn split_search_path(path: &OsStr) -> (Vec<PathBuf>, Vec<PathBuf>) {
    path.as_bytes()
        .split(|&c| c == b':')
        .map(|dir| PathBuf::from(OsStr::from_bytes(dir)))
        .partition(|dir| dir.is_absolute())
}

/// Converts an execve(2) error into a failure, with a hint about the likely cause.
fn exec_failure(path: &Path, e: &io::Error) -> VaggaError {
    let failure = VaggaError::new(format!("cannot execute {path:?}: {e}")).with_exit(exit::SETUP);
    match e.raw_os_error() {
        Some(libc::ENOENT) if has_crlf_shebang(path) => failure.with_hint(
            "the script has Windows line endings (CRLF), which break its `#!` line; save it with \
                 Unix line endings (LF)",
        ),
        Some(libc::ENOENT) if path.exists() => failure
            .with_hint("the program exists, but its interpreter (`#!` line or dynamic loader) does not"),
        Some(libc::ENOENT) => VaggaError::new(format!(
            "program {path:?} not found in the container; check the path, and that a step in the \
                 container's `setup` installs the program"
        ))
        .with_exit(exit::SETUP),
        Some(libc::E2BIG) => failure.with_hint(
            "the arguments and environment variables exceed the kernel's size limit; pass fewer at once, \
             for example with xargs",
        ),
        Some(libc::ENOEXEC) => failure.with_hint(
            "the file is not an executable for this architecture; if it is a script, add a `#!` line",
        ),
        Some(libc::EACCES) if is_noexec(path) => failure.with_hint(
            "the file system is mounted noexec; move the project, or set storage-dir in your settings",
        ),
        _ => failure,
    }
}

/// Returns `true` for a script whose `#!` line ends with a carriage return.
fn has_crlf_shebang(path: &Path) -> bool {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(256).read_to_end(&mut head));
    let line = head.split(|&c| c == b'\n').next().unwrap_or_default();
    read.is_ok() && line.starts_with(b"#!") && line.ends_with(b"\r")
}

/// Looks for the program `name` in common install locations that are usually not in `PATH`, both in home
/// directories and in per-package directories.
fn find_outside_path(name: &OsStr, home: Option<&OsString>) -> Option<PathBuf> {
    let homes = [Some(OsStr::new("/root")), home.map(OsString::as_os_str)];
    let user_dirs = homes.into_iter().flatten().flat_map(|home| {
        let in_home = |dir| Path::new(home).join(dir);
        [".local/bin", ".cargo/bin", "go/bin", "bin"].map(in_home)
    });
    let package_dirs = ["/opt", "/usr/local", "/usr/lib/postgresql"]
        .into_iter()
        .filter_map(|dir| fs::read_dir(dir).ok())
        .flat_map(|entries| entries.flatten().map(|entry| entry.path().join("bin")));
    user_dirs.chain(package_dirs).find(|dir| dir.join(name).is_file())
}

/// Returns `true` if `path` is on a file system mounted with `noexec`.
fn is_noexec(path: &Path) -> bool {
    nix::sys::statvfs::statvfs(path)
        .is_ok_and(|fs| fs.flags().contains(nix::sys::statvfs::FsFlags::ST_NOEXEC))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(p: &ProgramInvocation) -> Vec<&str> {
        p.argv.iter().map(|w| w.to_str().unwrap()).collect()
    }

    #[test]
    fn lists_run_directly_and_strings_run_in_shell() {
        let run = CommandScriptOrArgv::Command(vec!["echo".into(), "-n".into()]);
        let p = ProgramInvocation::new(&run, &[], &["x".into()]);
        assert_eq!(args(&p), ["echo", "-n", "x"]);
        assert!(p.search);
        let p = ProgramInvocation::new(&CommandScriptOrArgv::Command(vec!["./x".into()]), &[], &[]);
        assert!(!p.search);
        let p = ProgramInvocation::new(&CommandScriptOrArgv::Shell("echo $1".into()), &[], &["a".into()]);
        assert_eq!(args(&p), ["/bin/sh", "-c", "echo $1", "--", "a"]);
        assert!(!p.search);
        let shell = ["/bin/bash", "-ec", "$cmdline", "me"].map(String::from);
        let p = ProgramInvocation::new(&CommandScriptOrArgv::Shell("x".into()), &shell, &["a".into()]);
        assert_eq!(args(&p), ["/bin/bash", "-ec", "x", "me", "a"]);
    }

    #[test]
    fn sources_file_only_in_posix_shells() {
        let run = CommandScriptOrArgv::Shell("echo $A".into());
        let read = |shell: &[String]| {
            ProgramInvocation::new(&run, shell, &["x".into()]).with_sourced_file("/v".as_ref())
        };
        assert_eq!(
            args(&read(&[]).unwrap()),
            ["/bin/sh", "-c", ". /v; echo $A", "--", "x"]
        );
        assert_eq!(
            read(&["/usr/bin/fish".into(), "-c".into(), CMDLINE_PLACEHOLDER.into()]),
            None
        );
    }

    #[test]
    fn relative_directories_are_not_searched() {
        let (dirs, skipped) = split_search_path("/a::b:/c".as_ref());
        assert_eq!(dirs, [Path::new("/a"), Path::new("/c")]);
        assert_eq!(skipped, [Path::new(""), Path::new("b")]);
    }

    #[test]
    fn detects_crlf_in_shebang_line() {
        let t = sys::testing::TestTempDir::new();
        for (text, expected) in [
            ("#!/bin/sh\r\nx", true),
            ("#!/bin/sh\nx\r\n", false),
            ("x\r\n", false),
        ] {
            std::fs::write(t.0.join("s"), text).unwrap();
            assert_eq!(has_crlf_shebang(&t.0.join("s")), expected, "{text:?}");
        }
    }

    #[test]
    fn missing_program_is_a_set_up_error() {
        let p = ProgramInvocation::new(
            &CommandScriptOrArgv::Command(vec!["no-such-program".into()]),
            &[],
            &[],
        );
        let environ = EnvironmentVariableMap::from([("PATH".into(), "/nowhere:/nosuch".into())]);
        let e = p.exec(&environ);
        assert_eq!(e.exit, exit::SETUP);
        assert!(e.message.contains("\"no-such-program\" not found in"), "{e}");
    }
}
