//! Converts text to the components of carbon metric paths.
//!
//! Dots in the host name become `_`, as do all characters except ASCII letters, digits and `-:@+=`. Series that end
//! up with the same name are summed.

/// Converts `text` to a single component of a carbon path by replacing dots and special characters with
/// underscores.
pub fn sanitize_component(text: &str) -> String {
    sanitize_path(&text.replace('.', "_"))
}

/// Replaces special characters in a dot-separated carbon path with underscores. An empty component becomes
/// `_`.
pub fn sanitize_path(text: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "_-:@+=".contains(c);
    let level = |level: &str| -> String {
        let clean: String = level.chars().map(|c| if is_safe(c) { c } else { '_' }).collect();
        if clean.is_empty() { "_".into() } else { clean }
    };
    text.split('.').map(level).collect::<Vec<_>>().join(".")
}
