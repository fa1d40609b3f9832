//! Passes environment variables that exceed the execve(2) size limit, such as a long list of files for a
//! linter.
//!
//! The command's shell reads them from a file. They remain shell variables, because no program started by the
//! shell could receive them.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::container::dev::MADE;
use crate::vagga::failure::{exit, Failure};
use crate::vagga::program::{Program, Variables};

/// Maximum length of `NAME=VALUE`: Linux's `MAX_ARG_STRLEN` minus the terminating NUL.
const LONGEST: usize = (128 << 10) - 1;
/// Name of the file from which the shell reads the oversized variables.
const FILE: &str = "variables";

/// Moves oversized variables from `variables` to a file, and returns a version of `program` that reads that
/// file first. Returns `None` if all variables fit. Must be called in the container's root.
///
/// Fails with exit code 124 if the program is not run by a shell.
pub fn read_by_shell(program: &Program, variables: &mut Variables) -> Result<Option<Program>, Failure> {
    let is_long = |(name, value): &(&OsString, &OsString)| name.len() + value.len() + 1 > LONGEST;
    let Some((name, value)) = variables.iter().find(is_long) else {
        return Ok(None);
    };
    let fail = |why: String| {
        let text = format!(
            "environment variable {} is too large ({} bytes including its name): {why}",
            name.to_string_lossy(),
            name.len() + value.len() + 1
        );
        Failure::new(text).with_exit(exit::SETUP)
    };
    let file = Path::new(MADE).join(FILE);
    let reader = program.after_reading(&file).ok_or_else(|| {
        fail(format!("the kernel's limit is {LONGEST} bytes")).with_hint(
            "write `run` as a string, because the shell can load larger values, or use \
             `accepts-arguments: true` instead of `options`",
        )
    })?;
    write(&file, variables.iter().filter(is_long))
        .map_err(|e| fail(format!("cannot write {file:?}: {e}")))?;
    variables.retain(|name, value| !is_long(&(name, value)));
    Ok(Some(reader))
}

fn write<'a>(file: &Path, variables: impl Iterator<Item = (&'a OsString, &'a OsString)>) -> io::Result<()> {
    let lines: Vec<Vec<u8>> = variables.map(|(name, value)| assignment(name, value)).collect();
    fs::create_dir_all(MADE)?;
    fs::write(file, lines.concat())?;
    // The command may run as another user.
    fs::set_permissions(MADE, Permissions::from_mode(0o755))?;
    fs::set_permissions(file, Permissions::from_mode(0o644))
}

/// Formats a quoted shell variable assignment, including the newline.
fn assignment(name: &OsStr, value: &OsStr) -> Vec<u8> {
    let parts: Vec<&[u8]> = value.as_bytes().split(|&c| c == b'\'').collect();
    [name.as_bytes(), b"='", &parts.join(&b"'\\''"[..]), b"'\n"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vagga::config::Run;

    #[test]
    fn values_survive_the_shell() {
        let value = "it's $HOME \\ `x`\n\"";
        let mut text = assignment("A".as_ref(), value.as_ref());
        text.extend(b"printf %s \"$A\"");
        let shell = std::process::Command::new("sh")
            .arg("-c")
            .arg(OsStr::from_bytes(&text))
            .output();
        assert_eq!(String::from_utf8(shell.unwrap().stdout).unwrap(), value);
    }

    #[test]
    fn a_program_without_a_shell_is_told_the_limit() {
        let run = Run::Command(vec!["lint".into()]);
        let mut variables = Variables::from([("A".into(), "b".into())]);
        let program = Program::new(&run, &[], &[]);
        assert_eq!(read_by_shell(&program, &mut variables).unwrap(), None);
        variables.insert("FILES".into(), "x".repeat(LONGEST).into());
        let e = read_by_shell(&program, &mut variables).unwrap_err();
        let expected = "environment variable FILES is too large (131077 bytes including its name): the kernel's limit is 131071 bytes";
        assert_eq!(e.message, expected);
    }
}
