//! Reports a daemon's readiness to systemd, for units with `Type=notify`. See sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::cli::output::print_stderr;

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Reports that the daemon has finished starting. Does nothing without a service manager, or when called again.
///
/// The environment variable is removed, because systemd logs a warning for each notification from a child process.
pub fn notify_ready() {
    let Some(address) = std::env::var_os(SOCKET_VARIABLE) else {
        return;
    };
    std::env::remove_var(SOCKET_VARIABLE);
    if let Err(e) = send_ready(&address) {
        print_stderr(&format!(
            "Warning: cannot report readiness to {address:?}: {e}; check {SOCKET_VARIABLE}, or the service \
             manager may stop this daemon\n"
        ));
    }
}

fn send_ready(address: &OsStr) -> io::Result<()> {
    let address = match address.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(address)?,
    };
    UnixDatagram::unbound()?
        .send_to_addr(b"READY=1", &address)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::TestTempDir;

    #[test]
    fn sends_to_paths_and_abstract_addresses() {
        let directory = TestTempDir::new();
        let path = directory.0.join("notify");
        let name = path.to_str().unwrap();
        assert!(send_ready(name.as_ref()).is_err());
        for (text, address) in [
            (name.to_string(), SocketAddr::from_pathname(name)),
            (format!("@{name}"), SocketAddr::from_abstract_name(name)),
        ] {
            let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
            send_ready(text.as_ref()).unwrap();
            let mut message = [0; 16];
            let length = manager.recv(&mut message).unwrap();
            assert_eq!(&message[..length], b"READY=1");
        }
    }
}
