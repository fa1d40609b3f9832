//! Translates the `ports` of a Compose service into mappings from host ports to container ports.

use std::collections::BTreeSet;

use super::item::Item;
use crate::vagga::import::Note;

/// Maximum number of ports in a range that is expanded into individual mappings.
const MOST: u16 = 100;
/// Binding a port below this number requires root.
const FREE: u16 = 1024;
/// Offset added to privileged host ports, so that 80 becomes 8080.
const ABOVE: u16 = 8000;

/// A parsed entry of a Compose service's `ports` list. Port ranges are inclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Port {
    host: Option<String>,
    outside: Option<(u16, u16)>,
    own: (u16, u16),
    protocol: String,
}

/// Translates a `ports` list into pairs of host port and container port. `used_ports` holds the host ports
/// assigned so far and is updated.
pub fn translate(list: &Item, taken: &mut BTreeSet<u16>, notes: &mut Vec<Note>) -> Vec<(u16, u16)> {
    let mut all = Vec::new();
    for item in list.list() {
        let shown = item.text().unwrap_or("port").to_string();
        let mut note = |text: String| notes.push(Note::new(&item.at, format!("ports: {text}")));
        let port = match item.text() {
            Some(text) => short(text),
            None => long(item),
        };
        let Some(port) = port else {
            note(format!(
                "cannot parse {shown:?}; the port was skipped, so add it to `ports` in vagga.yaml"
            ));
            continue;
        };
        if port.protocol != "tcp" {
            note(format!("{shown:?} was skipped: only TCP ports can be forwarded"));
            continue;
        }
        if let Some(host) = port
            .host
            .filter(|host| !["", "127.0.0.1", "localhost", "0.0.0.0", "::", "::1"].contains(&host.as_str()))
        {
            note(format!("{shown:?} is published on 127.0.0.1 instead of {host}"));
        }
        let (first, last) = port.own;
        let outside = port.outside.unwrap_or((first, last));
        if last < first || last - first >= MOST || outside.1.wrapping_sub(outside.0) != last - first {
            note(format!(
                "{shown:?} was skipped: the port ranges are too large or differ in length"
            ));
            continue;
        }
        if port.outside.is_none() {
            note(format!(
                "{shown:?} has no host port; vagga uses the same port number instead of a random one"
            ));
        }
        for step in 0..=last - first {
            let (wanted, own) = (outside.0 + step, first + step);
            let mut free = if wanted < FREE { wanted + ABOVE } else { wanted };
            while taken.contains(&free) && free < u16::MAX {
                free += 1;
            }
            if wanted < FREE {
                note(format!(
                    "host port {wanted} was changed to {free}, because ports below {FREE} require root"
                ));
            } else if free != wanted {
                note(format!(
                    "host port {wanted} was changed to {free}, because another service uses {wanted}"
                ));
            }
            taken.insert(free);
            all.push((free, own));
        }
    }
    all
}

/// Parses the short port syntax, `[[HOST_IP:]PUBLISHED:]TARGET[/PROTOCOL]`.
fn short(text: &str) -> Option<Port> {
    let (rest, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (rest, own) = rest
        .rsplit_once(':')
        .map_or((None, rest), |(rest, own)| (Some(rest), own));
    let (host, outside) = match rest {
        None => (None, None),
        Some(rest) => match rest.rsplit_once(':') {
            Some((host, outside)) => (Some(host.trim_matches(['[', ']'])), Some(outside)),
            None if rest.contains('.') => (Some(rest), None),
            None => (None, Some(rest)),
        },
    };
    let outside = match outside.filter(|outside| !outside.is_empty()) {
        Some(outside) => Some(range(outside)?),
        None => None,
    };
    Some(Port {
        host: host.map(str::to_string),
        outside,
        own: range(own)?,
        protocol: protocol.to_ascii_lowercase(),
    })
}

fn long(item: &Item) -> Option<Port> {
    let outside = match item.text_of("published").filter(|text| !text.is_empty()) {
        Some(text) => Some(range(text)?),
        None => None,
    };
    Some(Port {
        host: item.text_of("host_ip").map(str::to_string),
        outside,
        own: range(item.text_of("target")?)?,
        protocol: item.text_of("protocol").unwrap_or("tcp").to_ascii_lowercase(),
    })
}

fn range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    Some((port(first)?, port(last)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_forms() {
        let show = |text| {
            let port = short(text)?;
            Some((
                port.host.unwrap_or_default(),
                port.outside.map(|o| o.0).unwrap_or(0),
                port.own,
                port.protocol,
            ))
        };
        let all = [
            ("80", ("", 0, (80, 80), "tcp")),
            ("8080:80", ("", 8080, (80, 80), "tcp")),
            ("127.0.0.1:8080:80/udp", ("127.0.0.1", 8080, (80, 80), "udp")),
            ("127.0.0.1::80", ("127.0.0.1", 0, (80, 80), "tcp")),
            ("[::1]:1:2", ("::1", 1, (2, 2), "tcp")),
            ("3000-3005:4000-4005", ("", 3000, (4000, 4005), "tcp")),
        ];
        for (text, (host, outside, own, protocol)) in all {
            assert_eq!(
                show(text),
                Some((host.into(), outside, own, protocol.into())),
                "{text}"
            );
        }
        for bad in ["", "x", "80:", "0", "70000"] {
            assert_eq!(show(bad), None, "{bad}");
        }
    }
}
