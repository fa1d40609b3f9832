//! Support for the configuration files of earlier releases.

/// These keys configured standbys. Releases up to 0.16 accept them.
pub const REMOVED_MASTER_KEYS: &[&[&str]] = &[&["max-automatic-standbys"]];
pub const REMOVED_PROCESSES_KEYS: &[&[&str]] = &[&["*", "standby"]];

#[cfg(test)]
mod tests {
    use crate::lithos_config::{LithosMasterConfig, ProcessesFileConfig, parse, parse_with_fingerprint};

    #[test]
    fn removed_keys_are_dropped_and_change_no_fingerprint() {
        let fingerprint = |text: &str| {
            parse_with_fingerprint::<LithosMasterConfig>("m", text.as_bytes())
                .unwrap()
                .1
        };
        for key in ["max-automatic-standbys", "max_automatic_standbys"] {
            assert_eq!(
                fingerprint(&format!("state-dir: s\n{key}: 3")),
                fingerprint("state-dir: s")
            );
        }
        let text = b"standby: {image: i, config: /c.yaml, standby: true}";
        assert!(
            parse::<ProcessesFileConfig>("p", text)
                .unwrap()
                .contains_key("standby")
        );
    }
}
