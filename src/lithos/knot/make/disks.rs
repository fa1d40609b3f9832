//! Resolves path-based disk I/O limits to per-device cgroup limits.

use crate::lithos::knot::decide::design::DiskCeiling;
use crate::sys::block::{disk, disk_beneath};
use crate::sys::cgroup::IoMax;

/// Returns one limit per block device, using the lowest of all rates that apply to it. Also returns a warning
/// for each path whose device cannot be determined.
pub fn resolve(ceilings: &[DiskCeiling]) -> (Vec<IoMax>, Vec<String>) {
    let (mut found, mut unknown): (Vec<IoMax>, _) = (Vec::new(), Vec::new());
    for ceiling in ceilings {
        let device = match &ceiling.path {
            Some(path) => disk_beneath(&ceiling.beneath, path),
            None => disk(&ceiling.beneath),
        };
        let rates = &ceiling.rates;
        let max = |device| IoMax {
            device,
            read_bytes: rates.read_bytes,
            write_bytes: rates.write_bytes,
            read_operations: rates.read_operations,
            write_operations: rates.write_operations,
        };
        match device.map(max) {
            Ok(max) => match found.iter_mut().find(|other| other.device == max.device) {
                Some(other) => *other = other.lower(&max),
                None => found.push(max),
            },
            Err(e) => unknown.push(format!("{ceiling}: {e}")),
        }
    }
    (found, unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::config::IoRates;

    #[test]
    fn places_without_a_disk_are_told() {
        let rates = IoRates {
            read_bytes: Some(5),
            ..IoRates::default()
        };
        let ceiling = |beneath: &str, path: Option<&str>| DiskCeiling {
            beneath: beneath.into(),
            path: path.map(Into::into),
            rates: rates.clone(),
        };
        let (found, unknown) = resolve(&[ceiling("/proc", None), ceiling("/", Some("no/such"))]);
        assert!(found.is_empty());
        assert!(unknown[0].starts_with(
            "I/O limits for the disk that holds /proc read-bytes=5: is not directly on a block device"
        ));
        assert!(
            unknown[1].starts_with("I/O limits for the disk that holds ///no/such read-bytes=5: "),
            "{}",
            unknown[1]
        );
    }
}
