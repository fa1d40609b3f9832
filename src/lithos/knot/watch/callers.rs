//! Decides where the output of a `lithos_cmd` command goes.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use nix::sys::stat::{fchmod, fstat, SFlag};
use nix::sys::statfs::{fstatfs, FsType};

use crate::cli::output::complain;
use crate::lithos::knot::decide::design::Process;
use crate::lithos::knot::watch::relay::MODE;
use crate::sys::tty;

/// File system type of anonymous pipes. See statfs(2).
const PIPES: FsType = FsType(0x5049_5045);

/// Returns whether the process inherits the caller's stdout and stderr, respectively.
///
/// An interactive process inherits both. Any other process inherits only the streams that the caller
/// redirected to a file or pipe. The remaining output goes to `log`, and a user at a terminal gets a notice
/// about that.
pub fn output(process: &Process, log: &Path) -> [bool; 2] {
    let (out, err) = (io::stdout(), io::stderr());
    if process.interactive || process.output.is_none() {
        [out.as_fd(), err.as_fd()].into_iter().for_each(open_to_all);
    }
    if process.interactive || process.output.is_some() {
        return [process.interactive; 2];
    }
    if tty::is_terminal(out.as_fd()) {
        let log = log.display();
        complain(&format!(
            "output is written to {log}; set `interactive: true` in the container file to see it in the terminal\n"
        ));
    }
    [is_led(out.as_fd()), is_led(err.as_fd())]
}

fn is_led(fd: BorrowedFd<'_>) -> bool {
    let kind = fstat(fd).map(|stat| SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT);
    matches!(kind, Ok(SFlag::S_IFREG | SFlag::S_IFIFO))
}

/// Makes an anonymous pipe accessible to all users. Root owns the pipe, so programs could not otherwise open
/// `/dev/stdout`. Named pipes are left unchanged.
fn open_to_all(fd: BorrowedFd<'_>) {
    if fstatfs(fd).is_ok_and(|about| about.filesystem_type() == PIPES) {
        let _ = fchmod(fd, MODE);
    }
}
