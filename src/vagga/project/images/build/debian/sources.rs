//! Reads and writes apt source lists, of the host or of an image, in both formats of sources.list(5).

use std::io::Read;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;

use super::deb822;

/// Maximum number of bytes read from a sources file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// An apt source for one suite of binary packages, with its verification options.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AptSourceEntry {
    /// Base URL without a trailing slash.
    pub url: String,
    pub suite: String,
    pub components: Vec<String>,
    /// The `signed-by` value, which is a keyring path or inline keys. If it is `None`, apt accepts all keys
    /// in `trusted.gpg.d`.
    pub signed_by: Option<String>,
    /// Whether signature verification is disabled.
    pub trusted: bool,
    /// Whether expired `Release` files are accepted, as snapshot mirrors require.
    pub frozen: bool,
}

/// Reads `/etc/apt/sources.list` and `sources.list.d` under `root`, which may be the host or an image.
/// Missing, unreadable, malformed or oversized files are skipped, because the result is only used to find
/// defaults.
pub fn read(root: &ConfinedRootDir) -> Vec<AptSourceEntry> {
    let dir = Path::new("/etc/apt/sources.list.d");
    let mut files: Vec<_> = root
        .read_dir(dir)
        .into_iter()
        .flatten()
        .map(|entry| dir.join(entry.name))
        .collect();
    files.sort();
    files.insert(0, PathBuf::from("/etc/apt/sources.list"));
    files.iter().flat_map(|file| read_file(root, file)).collect()
}

/// Reads one sources file, choosing the format by its extension. Returns an empty list if the file cannot be
/// read.
pub fn read_file(root: &ConfinedRootDir, file: &Path) -> Vec<AptSourceEntry> {
    let mut bytes = Vec::new();
    let open = root.open_read(file);
    if open
        .and_then(|f| f.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
        .is_err()
    {
        return Vec::new();
    }
    match file.extension().and_then(|e| e.to_str()) {
        Some("list") => parse_lines(&String::from_utf8_lossy(&bytes)),
        Some("sources") => parse_deb822(&bytes),
        _ => Vec::new(),
    }
}

/// Parses the one-line format: `deb [option=value …] URI suite component…`.
pub fn parse_lines(text: &str) -> Vec<AptSourceEntry> {
    text.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<AptSourceEntry> {
    let line = line.split_once('#').map_or(line, |(before, _)| before).trim();
    let mut rest = line.strip_prefix("deb")?.strip_prefix([' ', '\t'])?.trim_start();
    let mut options = "";
    if let Some(bracket) = rest.strip_prefix('[') {
        (options, rest) = bracket.split_once(']')?;
    }
    let option = |name: &str| {
        let mut all = options.split_whitespace().filter_map(|o| o.split_once('='));
        all.find_map(|(key, value)| (key == name).then_some(value))
    };
    let mut words = rest.split_whitespace();
    let (url, suite) = (words.next()?, words.next()?);
    Some(AptSourceEntry {
        url: url.trim_end_matches('/').to_string(),
        suite: suite.to_string(),
        components: words.map(str::to_string).collect(),
        signed_by: option("signed-by").map(str::to_string),
        trusted: option("trusted").is_some_and(is_yes),
        frozen: option("check-valid-until").is_some_and(is_no),
    })
}

/// Parses sources in the deb822 format.
pub fn parse_deb822(bytes: &[u8]) -> Vec<AptSourceEntry> {
    let mut all = Vec::new();
    for stanza in deb822::parse(bytes).unwrap_or_default() {
        let words = |name: &str| stanza.get(name).unwrap_or_default().split_whitespace();
        let disabled = stanza.get("Enabled").is_some_and(is_no);
        if disabled || !words("Types").any(|t| t == "deb") {
            continue;
        }
        for url in words("URIs") {
            for suite in words("Suites") {
                all.push(AptSourceEntry {
                    url: url.trim_end_matches('/').to_string(),
                    suite: suite.to_string(),
                    components: words("Components").map(str::to_string).collect(),
                    signed_by: stanza.get("Signed-By").map(str::to_string),
                    trusted: stanza.get("Trusted").is_some_and(is_yes),
                    frozen: stanza.get("Check-Valid-Until").is_some_and(is_no),
                });
            }
        }
    }
    all
}

/// Returns whether apt interprets `value` as true.
fn is_yes(value: &str) -> bool {
    let value = value.trim().to_ascii_lowercase();
    matches!(value.as_str(), "yes" | "true" | "with" | "on" | "enable" | "1")
}

/// Returns whether apt interprets `value` as false.
pub(super) fn is_no(value: &str) -> bool {
    let value = value.trim().to_ascii_lowercase();
    matches!(
        value.as_str(),
        "no" | "false" | "without" | "off" | "disable" | "0"
    )
}

/// Formats a source in the one-line format, without a trailing newline.
pub fn format_line(source: &AptSourceEntry) -> String {
    let mut options = Vec::new();
    if source.trusted {
        options.push("trusted=yes".to_string());
    }
    options.extend(source.signed_by.iter().map(|path| format!("signed-by={path}")));
    if source.frozen {
        options.push("check-valid-until=no".to_string());
    }
    let options = if options.is_empty() {
        String::new()
    } else {
        format!(" [{}]", options.join(" "))
    };
    let components = source.components.join(" ");
    format!("deb{options} {} {} {components}", source.url, source.suite)
        .trim_end()
        .to_string()
}

/// Formats `sources` as the contents of a `*.list` file.
pub fn format_lines(sources: &[AptSourceEntry]) -> String {
    sources.iter().map(|source| format_line(source) + "\n").collect()
}

/// Formats `sources` as the contents of a `*.sources` file. Sources that differ only in their suite share one
/// paragraph.
pub fn format_deb822(sources: &[AptSourceEntry]) -> String {
    let mut groups: Vec<(AptSourceEntry, Vec<&str>)> = Vec::new();
    for source in sources {
        let without_suite = AptSourceEntry {
            suite: String::new(),
            ..source.clone()
        };
        match groups.iter_mut().find(|(key, _)| *key == without_suite) {
            Some((_, suites)) => suites.push(&source.suite),
            None => groups.push((without_suite, vec![&source.suite])),
        }
    }
    let paragraph = |(source, suites): &(AptSourceEntry, Vec<&str>)| {
        let mut text = format!(
            "Types: deb\nURIs: {}\nSuites: {}\nComponents: {}\n",
            source.url,
            suites.join(" "),
            source.components.join(" ")
        );
        if source.trusted {
            text.push_str("Trusted: yes\n");
        }
        if let Some(path) = &source.signed_by {
            text.push_str(&format!("Signed-By: {path}\n"));
        }
        if source.frozen {
            text.push_str("Check-Valid-Until: no\n");
        }
        text
    };
    groups.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reads_both_formats() {
        let lines = parse_lines(
            "# c\ndeb http://m/debian/ bookworm main contrib # x\ndeb-src http://m/debian bookworm main\n\
             deb [arch=amd64 signed-by=/k.gpg] https://s/debian-security bookworm-security main\ndeb\ndebris a b\n",
        );
        assert_eq!(lines.len(), 2);
        assert_eq!(lines[0].url, "http://m/debian");
        assert_eq!(lines[0].components, ["main", "contrib"]);
        assert_eq!(lines[1].signed_by.as_deref(), Some("/k.gpg"));
        let stanzas = parse_deb822(
            b"Types: deb deb-src\nURIs: http://m/debian/\nSuites: trixie trixie-updates\nComponents: main\n\n\
              Types: deb\nEnabled: no\nURIs: x\nSuites: y\n",
        );
        assert_eq!(stanzas.len(), 2);
        assert_eq!(stanzas[1].suite, "trixie-updates");
    }

    #[test]
    fn formatted_sources_round_trip() {
        let source = |url: &str, suite: &str| AptSourceEntry {
            url: url.into(),
            suite: suite.into(),
            components: vec!["main".into(), "extra".into()],
            ..AptSourceEntry::default()
        };
        let signed = |suite: &str| AptSourceEntry {
            signed_by: Some("/k".into()),
            ..source("http://m/debian", suite)
        };
        let list = [
            signed("a"),
            signed("a-updates"),
            AptSourceEntry {
                frozen: true,
                ..source("http://s", "b")
            },
            AptSourceEntry {
                trusted: true,
                ..source("file:/x", "./")
            },
        ];
        assert_eq!(
            format_lines(&list),
            "deb [signed-by=/k] http://m/debian a main extra\ndeb [signed-by=/k] http://m/debian a-updates main extra\n\
             deb [check-valid-until=no] http://s b main extra\ndeb [trusted=yes] file:/x ./ main extra\n"
        );
        assert_eq!(
            format_deb822(&list[..3]),
            "Types: deb\nURIs: http://m/debian\nSuites: a a-updates\nComponents: main extra\nSigned-By: /k\n\n\
             Types: deb\nURIs: http://s\nSuites: b\nComponents: main extra\nCheck-Valid-Until: no\n"
        );
        assert_eq!(parse_lines(&format_lines(&list)), list);
        assert_eq!(parse_deb822(format_deb822(&list).as_bytes()), list);
        let flat = AptSourceEntry {
            components: Vec::new(),
            ..source("http://x", "./")
        };
        assert_eq!(format_line(&flat), "deb http://x ./");
    }

    proptest! {
        #[test]
        fn never_panics(text in "[a-z:/\\[\\]# =\n-]{0,120}") {
            let _ = parse_lines(&text);
            let _ = parse_deb822(text.as_bytes());
        }
    }
}
