//! The names and configuration directories of reverse proxies.

use common::secrets::credential_names::has_word;

const PROXY_PROGRAMS: &str = "CADDY ENVOY HAPROXY NGINX OPENRESTY SWAG TRAEFIK";
/// The directories of an image that hold the configuration of common proxies.
pub const CONFIG_DIRS: [&str; 5] = [
    "/etc/nginx",
    "/etc/haproxy",
    "/etc/caddy",
    "/usr/local/etc/haproxy",
    "/usr/local/openresty/nginx/conf",
];

/// Returns whether the name of a service or of its image suggests a reverse proxy.
pub fn is_proxy(service: &str, image: &str) -> bool {
    let image = image.rsplit('/').next().unwrap_or_default();
    service == "proxy"
        || has_word(
            &format!("{service}-{}", image.replace([':', '@'], "-")),
            PROXY_PROGRAMS,
        )
}
