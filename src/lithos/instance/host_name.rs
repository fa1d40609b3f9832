//! The hostname that lithos derives from a container's name.

/// Maximum length of a hostname label (RFC 1123, section 2.1).
const MAX_LABEL_BYTES: usize = 63;

/// Returns the default hostname of a container with its own IP address, such as `web-0` for `app/web.0`.
pub fn default_host_name(container: &str) -> String {
    let (_, instance) = container.split_once('/').unwrap_or_default();
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let name: String = instance.chars().map(sanitize).collect();
    // Truncate a long hostname from the front, because its end holds the instance number that makes it
    // unique.
    let cut = name.get(name.len().saturating_sub(MAX_LABEL_BYTES)..);
    cut.unwrap_or_default().trim_start_matches('-').to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_hostnames_are_valid_labels() {
        for (container, name) in [
            ("app/web.0", "web-0"),
            ("app/my_app.v2.11", "my-app-v2-11"),
            ("app/cmd.migrate.77", "cmd-migrate-77"),
            ("app/_é.3", "3"),
        ] {
            assert_eq!(default_host_name(container), name);
        }
        let long = default_host_name(&format!("app/{}.12", "x".repeat(100)));
        assert!(long.len() == 63 && long.ends_with("x-12"), "{long}");
    }
}
