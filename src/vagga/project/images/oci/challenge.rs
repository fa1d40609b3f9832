//! Parses a registry's `WWW-Authenticate` header (RFC 9110 §11.6.1, RFC 6750 §3).

/// The authentication scheme that a registry requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryAuthChallenge {
    /// HTTP Basic authentication with a user name and password.
    Basic,
    /// A bearer token, issued by the server at `realm`.
    Bearer {
        /// URL of the token server.
        realm: String,
        /// The name by which the token server identifies the registry.
        service: Option<String>,
        /// The access that the token must grant.
        scope: Option<String>,
    },
}

impl RegistryAuthChallenge {
    /// Chooses among the challenges that a server offers. `Bearer` is preferred, because a token grants less
    /// access than a password.
    pub fn choose(headers: &[&str]) -> Option<RegistryAuthChallenge> {
        let supported = || {
            headers
                .iter()
                .filter_map(|header| RegistryAuthChallenge::parse(header))
        };
        supported()
            .find(|c| *c != RegistryAuthChallenge::Basic)
            .or_else(|| supported().next())
    }

    /// Parses one header. Returns `None` for an unsupported scheme.
    fn parse(header: &str) -> Option<RegistryAuthChallenge> {
        let (scheme, rest) = header.trim().split_once(' ').unwrap_or((header.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(RegistryAuthChallenge::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let parameters = parameters(rest);
        let get = |name: &str| {
            let found = parameters.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.clone())
        };
        Some(RegistryAuthChallenge::Bearer {
            realm: get("realm")?,
            service: get("service"),
            scope: get("scope"),
        })
    }
}

/// Parses a comma-separated list of `name=value` and `name="quoted value"` parameters.
fn parameters(text: &str) -> Vec<(String, String)> {
    let mut parsed = Vec::new();
    let mut rest = text;
    while let Some((name, after)) = rest.split_once('=') {
        let name = name.trim_matches([' ', ',', '\t']).to_owned();
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => unquote(quoted),
            None => {
                let end = after.find(',').unwrap_or(after.len());
                let (value, after) = after.split_at_checked(end).unwrap_or((after, ""));
                (value.trim().to_owned(), after)
            }
        };
        parsed.push((name, value));
        rest = after;
    }
    parsed
}

/// Returns the unescaped text up to the closing quote, and the remaining input.
fn unquote(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            '\\' if !escaped => {
                escaped = true;
                continue;
            }
            '"' if !escaped => return (value, text.get(at + 1..).unwrap_or_default()),
            c => value.push(c),
        }
        escaped = false;
    }
    (value, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bearer_with_all_parameters() {
        let header = r#"Bearer realm="https://auth.example/t?x=1,2",service="a \"b\"", scope="repository:x:pull,push""#;
        assert_eq!(
            RegistryAuthChallenge::parse(header),
            Some(RegistryAuthChallenge::Bearer {
                realm: "https://auth.example/t?x=1,2".into(),
                service: Some("a \"b\"".into()),
                scope: Some("repository:x:pull,push".into()),
            })
        );
    }

    #[test]
    fn handles_basic_unsupported_and_multiple_challenges() {
        assert_eq!(
            RegistryAuthChallenge::parse("basic realm=x"),
            Some(RegistryAuthChallenge::Basic)
        );
        assert_eq!(
            RegistryAuthChallenge::parse("Basic"),
            Some(RegistryAuthChallenge::Basic)
        );
        for none in ["", "Negotiate abc", "Bearer", "Bearer service=x", "Bearer realm"] {
            assert_eq!(RegistryAuthChallenge::parse(none), None, "{none}");
        }
        let several = ["Negotiate", "Basic realm=x", "Bearer realm=y"];
        assert!(matches!(
            RegistryAuthChallenge::choose(&several),
            Some(RegistryAuthChallenge::Bearer { .. })
        ));
        assert_eq!(
            RegistryAuthChallenge::choose(&several[..2]),
            Some(RegistryAuthChallenge::Basic)
        );
        let open = RegistryAuthChallenge::parse("Bearer realm=\"https://x");
        assert!(matches!(open, Some(RegistryAuthChallenge::Bearer { realm, .. }) if realm == "https://x"));
    }
}
