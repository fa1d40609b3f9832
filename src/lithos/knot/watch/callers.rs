//! Where the output of a command goes that runs by `lithos_cmd`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use nix::sys::stat::{fchmod, fstat, SFlag};
use nix::sys::statfs::{fstatfs, FsType};

use crate::cli::output::complain;
use crate::lithos::knot::decide::design::Process;
use crate::lithos::knot::watch::relay::MODE;
use crate::sys::tty;

/// Where pipes without a name are (`PIPEFS_MAGIC`, statfs(2)).
const PIPES: FsType = FsType(0x5049_5045);

/// For standard output and error: whether the process has that of the caller. It has both if it is
/// interactive, and otherwise what the caller has led into a file or a pipe: he waits for it there. The rest
/// is for the log, and who sits at a terminal is told so.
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

/// A pipe belongs to root, and programs open `/dev/stdout`: see [`super::relay`]. One with a name stays as it
/// is.
fn open_to_all(fd: BorrowedFd<'_>) {
    if fstatfs(fd).is_ok_and(|about| about.filesystem_type() == PIPES) {
        let _ = fchmod(fd, MODE);
    }
}
