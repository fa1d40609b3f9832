//! Decides where the output of a `lithos_cmd` command goes.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use common::cli::output::print_stderr;
use nix::sys::stat::{SFlag, fchmod, fstat};
use nix::sys::statfs::{FsType, fstatfs};
use sys::tty;

use crate::knot::planning::spec::ContainerProcessSpec;
use crate::knot::supervision::relay::OUTPUT_PIPE_MODE;

/// File system type of anonymous pipes. See statfs(2).
const PIPEFS_MAGIC: FsType = FsType(0x5049_5045);

/// Decides which output streams a one-off command inherits from the caller of `lithos_cmd`. Returns two
/// flags, for stdout and then stderr.
///
/// An interactive command inherits both streams. Any other command inherits only the streams that the caller
/// redirected to a file or pipe. The remaining output goes to the file `log`, and a user at a terminal gets a
/// notice about that.
pub fn inherited_streams(process: &ContainerProcessSpec, log: &Path) -> [bool; 2] {
    let (out, err) = (io::stdout(), io::stderr());
    if process.interactive || process.output.is_none() {
        [out.as_fd(), err.as_fd()]
            .into_iter()
            .for_each(make_pipe_accessible);
    }
    if process.interactive || process.output.is_some() {
        return [process.interactive; 2];
    }
    if tty::is_terminal(out.as_fd()) {
        let log = log.display();
        print_stderr(&format!(
            "output is written to {log}; set `interactive: true` in the container file to see it in the terminal\n"
        ));
    }
    [is_redirected(out.as_fd()), is_redirected(err.as_fd())]
}

fn is_redirected(fd: BorrowedFd<'_>) -> bool {
    let kind = fstat(fd).map(|stat| SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT);
    matches!(kind, Ok(SFlag::S_IFREG | SFlag::S_IFIFO))
}

/// Makes the anonymous pipe `fd` accessible to all users. Root owns the pipe, so a non-root program in the
/// container could not otherwise reopen it through `/dev/stdout`. Named pipes are left unchanged.
fn make_pipe_accessible(fd: BorrowedFd<'_>) {
    if fstatfs(fd).is_ok_and(|stat| stat.filesystem_type() == PIPEFS_MAGIC) {
        let _ = fchmod(fd, OUTPUT_PIPE_MODE);
    }
}
