//! Finds and executes a command's program inside the container.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::{fs, io};

use common::container::program;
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
        let errors = program::exec(&paths, &self.argv, &variables);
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
        let path = search_path(environ);
        for dir in std::env::split_paths(path).filter(|dir| dir.is_relative()) {
            log::warn!(
                "ignoring the relative path {dir:?} in PATH; only absolute directories are searched for \
                 the program, so write the absolute path if the program is there"
            );
        }
        Ok(program::candidates(name, path))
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
        match program::failed_attempt(name, paths, errors) {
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

/// Converts an execve(2) error into a failure, with a hint about the likely cause.
fn exec_failure(path: &Path, e: &io::Error) -> VaggaError {
    let failure = VaggaError::new(format!("cannot execute {path:?}: {e}")).with_exit(exit::SETUP);
    match e.raw_os_error() {
        Some(libc::ENOENT) if !path.exists() => VaggaError::new(format!(
            "program {path:?} not found in the container; check the path, and that a step in the \
                 container's `setup` installs the program"
        ))
        .with_exit(exit::SETUP),
        Some(libc::EACCES) if is_noexec(path) => failure.with_hint(
            "the file system is mounted noexec; move the project, or set storage-dir in your settings",
        ),
        _ => match program::failure_hint(path, e) {
            Some(hint) => failure.with_hint(hint),
            None => failure,
        },
    }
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
