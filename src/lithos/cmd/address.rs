//! Assigns a bridge address to a one-off command, so that commands that run at the same time do not take each
//! other's address.

use std::net::IpAddr;
use std::path::Path;

use sys::fs::{FileLock, lock};

/// Returns the first of `addresses` that no running command uses, with a lock that reserves it.
///
/// The kernel releases the lock when `lithos_cmd` exits, and the container cannot outlive that process.
pub fn reserve_first_free(
    runtime_dir: &Path,
    bridge: &str,
    addresses: &[IpAddr],
) -> Result<(IpAddr, FileLock), String> {
    let dir = runtime_dir.join("addresses");
    let fail = |e: std::io::Error| {
        format!(
            "cannot reserve an IP address in {}: {e}; run this command as root, and check free space in runtime-dir",
            dir.display()
        )
    };
    std::fs::create_dir_all(&dir).map_err(fail)?;
    for address in addresses {
        let path = dir.join(format!("{address}@{}", bridge.replace('/', "_")));
        if let Some(reservation) = lock(&path, true, false).map_err(fail)? {
            return Ok((*address, reservation));
        }
    }
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    Err(format!(
        "other commands are using all IP addresses of this command ({}); wait for one to exit, or add an address to \
         ip-addresses in the processes file",
        addresses.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn reserves_each_address_once_per_bridge() {
        let dir = TestTempDir::new();
        let addresses = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let reserve = |bridge| reserve_first_free(&dir.0, bridge, &addresses);
        let (first, second) = (reserve("br0").unwrap(), reserve("br0").unwrap());
        assert_eq!([first.0, second.0], addresses);
        assert!(reserve("br0").is_err_and(|e| e.contains("(10.0.0.1, 10.0.0.2)")));
        assert_eq!(reserve("br1").unwrap().0, addresses[0]);
    }
}
