//! Detects the operator's global options that move Caddy away from the address of the HTTPS check.

use super::read_caddy_files;
use crate::proxy::caddy::OPTIONS_DIR as CADDY_OPTIONS_DIR;

pub fn listens_on_default_address() -> bool {
    !read_caddy_files(CADDY_OPTIONS_DIR)
        .values()
        .any(|options| changes_address(options))
}

fn changes_address(options: &str) -> bool {
    let mut names = options.lines().filter_map(|line| line.split_whitespace().next());
    names.any(|name| ["default_bind", "https_port"].contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_active_option_changes_the_address() {
        assert!(changes_address(
            "email ops@example.com\r\n\tdefault_bind 192.0.2.1\r\n"
        ));
        assert!(changes_address("https_port 8443"));
        assert!(!changes_address("# https_port 8443\nlocal_certs\n"));
    }
}
