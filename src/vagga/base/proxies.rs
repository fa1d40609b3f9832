//! Reads the proxy environment variables from vagga's own environment. Downloads, builds and commands all use
//! the same variables.
//!
//! Programs and users spell these variables in either lower or upper case. vagga passes them on in lower
//! case, which all programs read.

/// Names of the proxy environment variables, in lower case.
pub const PROXY_VARIABLES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "all_proxy", "no_proxy"];

/// Returns the value of the proxy variable `name`, falling back to its upper-case form. An empty value counts
/// as unset. `get` reads the environment.
///
/// `HTTP_PROXY` is ignored in a CGI environment, where it comes from a request header (httpoxy).
pub fn value(name: &str, get: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let get = |name: &str| get(name).filter(|value| !value.is_empty());
    let upper_case = || match name {
        "http_proxy" if get("REQUEST_METHOD").is_some() => None,
        _ => get(&name.to_ascii_uppercase()),
    };
    get(name).or_else(upper_case)
}

/// Returns all proxy variables that are set, with their lower-case names.
pub fn all(get: &dyn Fn(&str) -> Option<String>) -> Vec<(&'static str, String)> {
    let set = |name: &'static str| Some((name, value(name, get)?));
    PROXY_VARIABLES.into_iter().filter_map(set).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_variables(environment: &[(&str, &str)]) -> Vec<String> {
        let get = |name: &str| {
            let entry = environment.iter().find(|(n, _)| *n == name);
            entry.map(|(_, value)| value.to_string())
        };
        all(&get).iter().map(|(n, v)| format!("{n}={v}")).collect()
    }

    #[test]
    fn reads_upper_case_but_prefers_lower_case() {
        assert_eq!(
            proxy_variables(&[("HTTPS_PROXY", "a"), ("NO_PROXY", "b"), ("HTTP_PROXY", "c")]),
            ["http_proxy=c", "https_proxy=a", "no_proxy=b"]
        );
        assert_eq!(
            proxy_variables(&[("ALL_PROXY", "a"), ("all_proxy", "b")]),
            ["all_proxy=b"]
        );
        assert_eq!(
            proxy_variables(&[("HTTPS_PROXY", "a"), ("https_proxy", "")]),
            ["https_proxy=a"]
        );
        assert!(proxy_variables(&[("https_proxy", ""), ("PROXY", "x")]).is_empty());
    }

    #[test]
    fn ignores_http_proxy_under_cgi() {
        let cgi = [
            ("REQUEST_METHOD", "GET"),
            ("HTTP_PROXY", "evil"),
            ("HTTPS_PROXY", "a"),
        ];
        assert_eq!(proxy_variables(&cgi), ["https_proxy=a"]);
    }
}
