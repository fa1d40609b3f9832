//! The `ssh://HOST[:PORT]` form of `--to` and `deploy-to`. `HOST` may be an alias from `ssh_config`.

use std::fmt;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;

const SCHEME: &str = "ssh://";

#[derive(Debug, Clone, PartialEq)]
pub struct SshDestination {
    pub host: String,
    pub port: Option<NonZeroU16>,
}

impl SshDestination {
    pub fn parse(text: &str) -> Option<SshDestination> {
        let rest = text.strip_prefix(SCHEME)?;
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !rest.ends_with(']') => (host, Some(port.parse().ok()?)),
            _ => (rest, None),
        };
        let is_name = |host: &&str| {
            host.starts_with(|c| c != '-')
                && host
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        let host = match host.strip_prefix('[') {
            Some(address) => address
                .strip_suffix(']')
                .filter(|ip| ip.parse::<Ipv6Addr>().is_ok()),
            None => Some(host).filter(is_name),
        };
        Some(SshDestination {
            host: host?.into(),
            port,
        })
    }

    /// Refuses plain addresses, so that an SSH failure never leads to an unencrypted connection.
    pub fn parse_all(texts: &[String]) -> Result<Vec<SshDestination>, String> {
        let parse = |text: &String| {
            SshDestination::parse(text).ok_or_else(|| {
                if text.contains("://") {
                    format!("invalid destination {text:?}; write ssh://HOST or ssh://HOST:PORT, without a user name")
                } else {
                    format!("cannot mix the unencrypted destination {text:?} with SSH destinations; write each one as ssh://HOST")
                }
            })
        };
        texts.iter().map(parse).collect()
    }
}

impl fmt::Display for SshDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&ssh_destination(&self.host))?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// Converts an argument of `ssh`, such as `root@alias` or `ssh://root@host:2222`, to a `deploy-to` entry.
pub fn ssh_destination(login: &str) -> String {
    let host = login.trim_start_matches(SCHEME).trim_end_matches('/');
    let host = host.rsplit('@').next().unwrap_or_default();
    match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("{SCHEME}[{host}]"),
        Err(_) => format!("{SCHEME}{host}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_keeps_its_alias_and_port() {
        for (login, expected) in [
            ("root@my_alias", "ssh://my_alias"),
            ("ssh://ada@192.0.2.1:2222/", "ssh://192.0.2.1:2222"),
            ("root@2001:db8::1", "ssh://[2001:db8::1]"),
            ("ssh://[2001:db8::1]:22", "ssh://[2001:db8::1]:22"),
        ] {
            assert_eq!(
                SshDestination::parse(&ssh_destination(login))
                    .unwrap()
                    .to_string(),
                expected
            );
        }
    }

    #[test]
    fn options_user_names_and_plain_addresses_are_refused() {
        let error = |text: &str| SshDestination::parse_all(&["ssh://alpha".into(), text.into()]).unwrap_err();
        for text in [
            "ssh://",
            "ssh://-v",
            "ssh://root@a",
            "ssh://a:0",
            "ssh://a b",
            "ssh://[a]",
            "http://a",
        ] {
            assert!(error(text).starts_with("invalid destination"), "{text}");
        }
        assert!(error("beta").starts_with("cannot mix"));
    }
}
