//! The entries of `ports` and `expose`.

use std::rc::Rc;

use crate::load::tree::ComposeYamlNode;

const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "::1"];

#[derive(Debug)]
pub struct PortEntry {
    pub location: Rc<str>,
    /// The text of the short syntax, or `port`, for messages.
    pub label: String,
    /// `None` if the entry is invalid.
    pub mapping: Option<ComposePortMapping>,
}

/// Port ranges are inclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComposePortMapping {
    pub host_ip: Option<String>,
    pub published: Option<(u16, u16)>,
    pub target: (u16, u16),
    pub protocol: String,
}

impl PortEntry {
    pub(super) fn read(item: &ComposeYamlNode) -> PortEntry {
        PortEntry {
            location: item.location.clone(),
            label: item.text().unwrap_or("port").into(),
            mapping: item
                .text()
                .map_or_else(|| parse_long_syntax(item), parse_short_syntax),
        }
    }
}

impl ComposePortMapping {
    /// Returns whether only the host itself can reach the published port.
    pub fn is_local(&self) -> bool {
        self.host_ip
            .as_deref()
            .is_some_and(|host| LOOPBACK_HOSTS.contains(&host))
    }

    /// Returns the container port or range with its protocol, such as `53/udp`.
    pub fn describe_target(&self) -> String {
        format!("{}/{}", format_range(self.target), self.protocol)
    }
}

pub(crate) fn format_range((first, last): (u16, u16)) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first}-{last}")
    }
}

/// Returns whether `text` selects a host port.
fn is_host_port(text: &&str) -> bool {
    !["", "0"].contains(text)
}

/// Parses the short port syntax, `[[HOST_IP:]PUBLISHED:]TARGET[/PROTOCOL]`.
fn parse_short_syntax(text: &str) -> Option<ComposePortMapping> {
    let (rest, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (rest, target) = rest
        .rsplit_once(':')
        .map_or((None, rest), |(rest, target)| (Some(rest), target));
    let (host, published) = match rest {
        None => (None, None),
        Some(rest) => match rest.rsplit_once(':') {
            Some((host, published)) => (Some(host.trim_matches(['[', ']'])), Some(published)),
            None if rest.contains('.') => (Some(rest), None),
            None => (None, Some(rest)),
        },
    };
    let published = match published.filter(is_host_port) {
        Some(published) => Some(parse_range(published)?),
        None => None,
    };
    Some(ComposePortMapping {
        host_ip: host.map(str::to_string),
        published,
        target: parse_range(target)?,
        protocol: protocol.to_ascii_lowercase(),
    })
}

fn parse_long_syntax(item: &ComposeYamlNode) -> Option<ComposePortMapping> {
    let published = match item.get_text("published").filter(is_host_port) {
        Some(text) => Some(parse_range(text)?),
        None => None,
    };
    Some(ComposePortMapping {
        host_ip: item.get_text("host_ip").map(str::to_string),
        published,
        target: parse_range(item.get_text("target")?)?,
        protocol: item.get_text("protocol").unwrap_or("tcp").to_ascii_lowercase(),
    })
}

fn parse_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    Some((port(first)?, port(last)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_short_syntax() {
        let show = |text| {
            let port = parse_short_syntax(text)?;
            Some((
                port.host_ip.unwrap_or_default(),
                port.published.map(|o| o.0).unwrap_or(0),
                port.target,
                port.protocol,
            ))
        };
        let cases = [
            ("80", ("", 0, (80, 80), "tcp")),
            ("8080:80", ("", 8080, (80, 80), "tcp")),
            ("127.0.0.1:8080:80/udp", ("127.0.0.1", 8080, (80, 80), "udp")),
            ("127.0.0.1::80", ("127.0.0.1", 0, (80, 80), "tcp")),
            ("[::1]:1:2", ("::1", 1, (2, 2), "tcp")),
            ("3000-3005:4000-4005", ("", 3000, (4000, 4005), "tcp")),
        ];
        for (text, (host, published, target, protocol)) in cases {
            assert_eq!(
                show(text),
                Some((host.into(), published, target, protocol.into())),
                "{text}"
            );
        }
        for bad in ["", "x", "80:", "0", "70000"] {
            assert_eq!(show(bad), None, "{bad}");
        }
    }
}
