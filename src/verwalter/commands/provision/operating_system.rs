//! The Linux distributions on which `verwalter setup` can install the packages that a node needs.

/// Ubuntu is accepted too, but it is untested.
pub const SUPPORTED_SYSTEMS: &str = "Debian 12 or 13";

/// `system` consists of `ID` and `VERSION_ID` from os-release(5). Later releases are expected to work.
pub fn is_supported(system: &str) -> bool {
    let (id, version) = system.split_once(' ').unwrap_or((system, ""));
    let major: Option<u32> = version.split('.').next().and_then(|text| text.parse().ok());
    match id {
        // Debian's testing and unstable suites have no version.
        "debian" => major.is_none_or(|major| major >= 12),
        "ubuntu" => major >= Some(24),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_without_a_caddy_package_are_unsupported() {
        assert!(
            [
                "debian 12",
                "debian 13",
                "debian ",
                "ubuntu 24.04",
                "ubuntu 26.04"
            ]
            .into_iter()
            .all(is_supported)
        );
        assert!(
            !["debian 11", "ubuntu 22.04", "ubuntu", "fedora 43", ""]
                .into_iter()
                .any(is_supported)
        );
    }
}
