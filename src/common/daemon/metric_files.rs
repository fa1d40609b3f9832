//! Lets the monitoring agent cantal find a program's own metric files. cantal looks for `CANTAL_PATH` in
//! `/proc/PID/environ`. That file shows only the environment that the program was executed with, and not
//! later changes.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use sys::process;

use crate::cli::output::print_stderr;

/// The environment variable that holds the path of the metric files, without the `.meta` or `.values`
/// extension.
pub const CANTAL_PATH: &str = "CANTAL_PATH";

/// Returns the base path of the metric files: `CANTAL_PATH` if it is an absolute path, otherwise `default`.
///
/// cantal can see only the environment that a process was executed with. So if `default` is used and
/// `may_reexec` is true, this function re-executes `program` with `CANTAL_PATH` set to `default`. Call this
/// function at startup, while the process has no state to lose. Pass `may_reexec = false` if the process has
/// received state from a previous program (see [`handover`](super::handover)).
pub fn resolve_base_path(program: &Path, default: &Path, may_reexec: bool) -> PathBuf {
    if let Some(path) = std::env::var_os(CANTAL_PATH).filter(|path| Path::new(path).is_absolute()) {
        return path.into();
    }
    if may_reexec {
        let argv: Vec<OsString> = std::env::args_os().collect();
        let other_vars = std::env::vars_os().filter(|(name, _)| name != CANTAL_PATH);
        let env: Vec<_> = other_vars.chain([(CANTAL_PATH.into(), default.into())]).collect();
        let error = process::exec(program, &argv, &env);
        print_stderr(&format!(
            "Warning: cannot re-execute {} to set CANTAL_PATH: {error}; cantal will not find the metrics \
             unless you start the program with CANTAL_PATH={}\n",
            program.display(),
            default.display()
        ));
    }
    default.into()
}
