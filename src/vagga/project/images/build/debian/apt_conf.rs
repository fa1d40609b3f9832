//! Reads the proxy settings and `Acquire::Check-Valid-Until` from the host's apt configuration. See
//! apt.conf(5) and apt-transport-http(1).
//!
//! Nothing in the configuration is executed, so options such as `Proxy-Auto-Detect` have no effect.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use vagga_base::fetch::FallbackProxies;

use super::sources::is_no;

/// Maximum number of bytes read from a configuration file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Returns the proxies configured in `apt.conf.d` and `apt.conf` under the directory `etc` (normally
/// `/etc/apt`). Unreadable files are skipped, because these proxies are only a fallback.
pub fn proxies(etc: &Path) -> FallbackProxies {
    proxies_from_settings(&settings(etc))
}

/// Returns `false` if `Acquire::Check-Valid-Until` is disabled, which is common on hosts that use a snapshot
/// mirror.
pub fn checks_valid_until(etc: &Path) -> bool {
    !last_setting(&settings(etc), "Acquire::Check-Valid-Until").is_some_and(|(_, value)| is_no(value))
}

/// Returns the last setting named `key`, which overrides earlier ones.
fn last_setting<'a>(settings: &'a [(String, String)], key: &str) -> Option<&'a (String, String)> {
    let mut found = settings.iter().rev();
    found.find(|(name, _)| name.eq_ignore_ascii_case(key))
}

fn settings(etc: &Path) -> Vec<(String, String)> {
    let mut settings = Vec::new();
    for file in files(etc) {
        let mut text = String::new();
        let open = fs::File::open(&file);
        if open
            .and_then(|f| f.take(MAX_FILE_BYTES).read_to_string(&mut text))
            .is_ok()
        {
            settings.extend(parse(&text));
        }
    }
    settings
}

/// Lists the configuration files in apt's order: the files in `apt.conf.d` sorted by name, then `apt.conf`,
/// which overrides them.
fn files(etc: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = fs::read_dir(etc.join("apt.conf.d"))
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_none_or(|e| e == "conf"))
        .collect();
    files.sort();
    files.push(etc.join("apt.conf"));
    files
}

/// Extracts the proxies from `settings`. HTTPS uses the HTTP proxy unless it has its own.
fn proxies_from_settings(settings: &[(String, String)]) -> FallbackProxies {
    let is_direct = |value: &str| value.is_empty() || value.eq_ignore_ascii_case("direct");
    let last = |key| last_setting(settings, key);
    let proxy_url = |setting: Option<&(String, String)>| {
        let (_, value) = setting.filter(|(_, value)| !is_direct(value))?;
        safe_proxy_url(value)
    };
    let http = last("Acquire::http::Proxy");
    let direct_host = |(name, value): &(String, String)| {
        let name = name.to_ascii_lowercase();
        let rest = name.strip_prefix("acquire::http")?;
        let host = rest.strip_prefix('s').unwrap_or(rest).strip_prefix("::proxy::")?;
        is_direct(value).then(|| host.to_string())
    };
    FallbackProxies {
        http: proxy_url(http),
        https: proxy_url(last("Acquire::https::Proxy").or(http)),
        direct: settings.iter().filter_map(direct_host).collect(),
    }
}

/// Returns `value` if it can be safely quoted in a generated apt configuration file.
fn safe_proxy_url(value: &str) -> Option<String> {
    let is_safe = value.bytes().all(|b| b.is_ascii_graphic() && b != b'"');
    is_safe.then(|| value.to_string())
}

/// Parses an apt configuration file into `(name, value)` pairs in file order. Names have the form `A::B::C`.
/// Comments and directives are skipped.
fn parse(text: &str) -> Vec<(String, String)> {
    let mut all = Vec::new();
    let mut scopes: Vec<String> = Vec::new();
    let mut words: Vec<&str> = Vec::new();
    for token in (AptConfTokenizer { rest: text }) {
        match token {
            AptConfToken::Word(word) => words.push(word),
            AptConfToken::Open => {
                scopes.push(words.first().copied().unwrap_or_default().to_string());
                words.clear();
            }
            AptConfToken::Close => {
                scopes.pop();
                words.clear();
            }
            AptConfToken::End => {
                if let [name, value] = words.as_slice() {
                    let mut path: Vec<&str> = scopes.iter().map(String::as_str).collect();
                    path.push(name);
                    all.push((path.join("::"), value.to_string()));
                }
                words.clear();
            }
        }
    }
    all
}

enum AptConfToken<'a> {
    /// A name or value, without its surrounding quotes.
    Word(&'a str),
    Open,
    Close,
    End,
}

struct AptConfTokenizer<'a> {
    rest: &'a str,
}

impl<'a> AptConfTokenizer<'a> {
    fn take(&mut self, length: usize) -> &'a str {
        let (token, rest) = self.rest.split_at_checked(length).unwrap_or((self.rest, ""));
        self.rest = rest;
        token
    }

    /// Advances past the next occurrence of `end`.
    fn skip_past(&mut self, end: &str) {
        self.rest = self.rest.split_once(end).map_or("", |(_, after)| after);
    }
}

impl<'a> Iterator for AptConfTokenizer<'a> {
    type Item = AptConfToken<'a>;

    fn next(&mut self) -> Option<AptConfToken<'a>> {
        loop {
            self.rest = self.rest.trim_start();
            match self.rest.as_bytes() {
                [] => return None,
                [b'#', ..] | [b'/', b'/', ..] => self.skip_past("\n"),
                [b'/', b'*', ..] => self.skip_past("*/"),
                _ => break,
            }
        }
        let special = match self.rest.as_bytes().first() {
            Some(b'{') => Some(AptConfToken::Open),
            Some(b'}') => Some(AptConfToken::Close),
            Some(b';') => Some(AptConfToken::End),
            _ => None,
        };
        if let Some(token) = special {
            self.take(1);
            return Some(token);
        }
        if self.rest.starts_with('"') {
            self.take(1);
            let value = self.take(self.rest.find('"').unwrap_or(self.rest.len()));
            self.take(1);
            return Some(AptConfToken::Word(value));
        }
        let is_delimiter = |c: char| c.is_whitespace() || "\"{};".contains(c);
        let length = self.rest.find(is_delimiter).unwrap_or(self.rest.len());
        Some(AptConfToken::Word(self.take(length)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> FallbackProxies {
        proxies_from_settings(&parse(text))
    }

    #[test]
    fn parses_flat_and_nested_syntax() {
        let flat = read("Acquire::http::Proxy \"http://p:3142\"; // c\n");
        assert_eq!(flat.http.as_deref(), Some("http://p:3142"));
        assert_eq!(flat.https, flat.http);
        let nested = read(
            "/* a { */ # b\nAPT { x { }; };\nAcquire\n{\n HTTP { Proxy \"http://p/\"; Proxy::Local.Example \"DIRECT\"; };\n \
             https::proxy \"http://q:1\";\n};\nAcquire::ftp::Proxy \"ftp://z\";",
        );
        assert_eq!(nested.http.as_deref(), Some("http://p/"));
        assert_eq!(nested.https.as_deref(), Some("http://q:1"));
        assert_eq!(nested.direct, ["local.example"]);
    }

    #[test]
    fn last_setting_wins_and_direct_disables_proxy() {
        assert_eq!(
            read("Acquire::http::Proxy \"http://p\"; Acquire::http::Proxy \"false\"; Acquire::http::Proxy \"DIRECT\";")
                .http,
            None
        );
        assert_eq!(read("Acquire::http::Proxy \"a\nb\";").http, None);
    }

    proptest! {
        #[test]
        fn never_panics(text in "[a-zé:/*#\"{}; \n]{0,120}") {
            let _ = read(&text);
        }
    }
}
