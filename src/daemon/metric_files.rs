//! Where a program's own metric files are, so that cantal finds them: it looks for `CANTAL_PATH` in
//! `/proc/PID/environ`, which shows what a program was executed with.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::cli::output::complain;
use crate::sys::process;

/// Variable with the path of the files, without `.meta` and `.values`.
pub const CANTAL_PATH: &str = "CANTAL_PATH";

/// The path in the environment; without an absolute one there, `default`, with which the program is executed
/// again for all to see. To be called at the start, when nothing is lost by that: after a
/// [handover](super::handover) `executes` is false.
pub fn place(program: &Path, default: &Path, executes: bool) -> PathBuf {
    if let Some(path) = std::env::var_os(CANTAL_PATH).filter(|path| Path::new(path).is_absolute()) {
        return path.into();
    }
    if executes {
        let argv: Vec<OsString> = std::env::args_os().collect();
        let kept = std::env::vars_os().filter(|(name, _)| name != CANTAL_PATH);
        let env: Vec<_> = kept.chain([(CANTAL_PATH.into(), default.into())]).collect();
        let why = process::exec(program, &argv, &env);
        complain(&format!(
            "Warning: cannot re-execute {} to set CANTAL_PATH: {why}; cantal will not find the metrics \
             unless you start the program with CANTAL_PATH={}\n",
            program.display(),
            default.display()
        ));
    }
    default.into()
}
