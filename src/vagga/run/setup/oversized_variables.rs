//! Passes environment variables that exceed the execve(2) size limit, such as a long list of files for a
//! linter.
//!
//! The command's shell reads these variables from a file. They are not exported to the environment, because
//! the shell could then not start any program.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use common::container::dev::GENERATED_FILES_DIR;
use vagga_base::environ_file::EnvironmentVariableMap;
use vagga_base::failure::{VaggaError, exit};
use vagga_project::container::program::ProgramInvocation;

/// Maximum length of `NAME=VALUE`: Linux's `MAX_ARG_STRLEN` minus the terminating NUL.
const MAX_VARIABLE_BYTES: usize = (128 << 10) - 1;
/// Name of the file from which the shell reads the oversized variables.
const VARIABLES_FILE_NAME: &str = "variables";

/// Moves the environment variables that exceed the execve(2) size limit from `variables` to a file. Returns a
/// version of `program` that reads that file first, or `None` if all variables fit. Must be called after
/// entering the container's root file system.
///
/// Fails with exit code 124 if the program is not run by a shell.
pub fn move_to_file(
    program: &ProgramInvocation,
    variables: &mut EnvironmentVariableMap,
) -> Result<Option<ProgramInvocation>, VaggaError> {
    let is_long = |(name, value): &(&OsString, &OsString)| name.len() + value.len() + 1 > MAX_VARIABLE_BYTES;
    let Some((name, value)) = variables.iter().find(is_long) else {
        return Ok(None);
    };
    let fail = |reason: String| {
        let text = format!(
            "environment variable {} is too large ({} bytes including its name): {reason}",
            name.to_string_lossy(),
            name.len() + value.len() + 1
        );
        VaggaError::new(text).with_exit(exit::SETUP)
    };
    let file = Path::new(GENERATED_FILES_DIR).join(VARIABLES_FILE_NAME);
    let reader = program.with_sourced_file(&file).ok_or_else(|| {
        fail(format!("the kernel's limit is {MAX_VARIABLE_BYTES} bytes")).with_hint(
            "write `run` as a string (`run: make test`) in vagga.yaml, not as a list (`run: [make, \
             test]`); vagga then passes the value to the shell through a file. If the value comes from \
             `options`, you can replace `options` with `accepts-arguments: true`",
        )
    })?;
    write(&file, variables.iter().filter(is_long))
        .map_err(|e| fail(format!("cannot write {file:?}: {e}")))?;
    variables.retain(|name, value| !is_long(&(name, value)));
    Ok(Some(reader))
}

fn write<'a>(file: &Path, variables: impl Iterator<Item = (&'a OsString, &'a OsString)>) -> io::Result<()> {
    let lines: Vec<Vec<u8>> = variables.map(|(name, value)| assignment(name, value)).collect();
    fs::create_dir_all(GENERATED_FILES_DIR)?;
    fs::write(file, lines.concat())?;
    // Make the file readable for all users, because the command may run as another user.
    fs::set_permissions(GENERATED_FILES_DIR, Permissions::from_mode(0o755))?;
    fs::set_permissions(file, Permissions::from_mode(0o644))
}

/// Formats a quoted shell variable assignment, including the newline.
fn assignment(name: &OsStr, value: &OsStr) -> Vec<u8> {
    let parts: Vec<&[u8]> = value.as_bytes().split(|&c| c == b'\'').collect();
    [name.as_bytes(), b"='", &parts.join(&b"'\\''"[..]), b"'\n"].concat()
}

#[cfg(test)]
mod tests {
    use vagga_project::config::CommandScriptOrArgv;

    use super::*;

    #[test]
    fn shell_reads_quoted_value_unchanged() {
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
    fn reports_size_limit_for_program_without_shell() {
        let run = CommandScriptOrArgv::Command(vec!["lint".into()]);
        let mut variables = EnvironmentVariableMap::from([("A".into(), "b".into())]);
        let program = ProgramInvocation::new(&run, &[], &[]);
        assert_eq!(move_to_file(&program, &mut variables).unwrap(), None);
        variables.insert("FILES".into(), "x".repeat(MAX_VARIABLE_BYTES).into());
        let e = move_to_file(&program, &mut variables).unwrap_err();
        let expected = "environment variable FILES is too large (131077 bytes including its name): the kernel's limit is 131071 bytes";
        assert_eq!(e.message, expected);
    }
}
