//! Names of images: `HOST[:PORT]/PATH[:TAG][@sha256:…]`, or a file.

use super::Digest;
use crate::vagga::failure::Failure;

/// Tag of a name that has none.
const LATEST: &str = "latest";
/// Longest name of a repository (distribution specification).
const MAX_NAME: usize = 255;

/// Some registries are known by the name of a web server, `HOST`: they are at this host below it,
/// `docker login` files the password under the other one, and their images whose names have one part are in
/// this folder. Docker and podman know that by heart for the registry that they come with; here it is found
/// out.
const BEHIND: &str = "registry-1.";
pub const FILED: &str = "index.";
pub const OWN: &str = "library/";

/// Whether an image is a file or directory of the project or of an external volume, or an address to fetch an
/// archive from. Otherwise it is the name of one in a registry.
pub fn is_file(text: &str) -> bool {
    ["http://", "https://", ".", "/"]
        .iter()
        .any(|begin| text.starts_with(begin))
}

/// Whether a name says in which registry the image is.
pub fn names_host(text: &str) -> bool {
    text.split_once('/').is_some_and(|(host, _)| is_host(host))
}

/// An image of a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    /// Host with port as names have it, see [`Name::base`].
    pub registry: String,
    /// Path of the repository.
    pub repository: String,
    /// Its tag, unless a digest is given.
    pub tag: String,
    /// Digest of its manifest or index.
    pub digest: Option<Digest>,
}

impl Name {
    /// Reads a name. `registry` is where names without a host are looked up.
    ///
    /// Errors: names that are not right, or that name no host while `registry` is `None`.
    pub fn parse(text: &str, registry: Option<&str>) -> Result<Name, Failure> {
        let bad = |why: &str| Failure::new(format!("image name {text:?}: {why}"));
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(Digest::parse(digest)?)),
            None => (text, None),
        };
        let (host, rest) =
            match rest.split_once('/') {
                Some((host, rest)) if is_host(host) => (host, rest),
                _ => match registry {
                    Some(registry) => (registry, rest),
                    None => return Err(bad("no registry specified").with_hint(
                        "set `image-registry: HOST` in ~/.vagga.yaml, or run `docker login` so that vagga \
                         finds Docker Hub in Docker's configuration",
                    )),
                },
            };
        let (repository, tag) = match rest.split_once(':') {
            Some((repository, tag)) => (repository, tag),
            None => (rest, LATEST),
        };
        if !is_repository(repository) {
            return Err(bad(
                "names may contain only lower-case letters, digits, `.`, `_`, `-` and `/`",
            ));
        }
        if !is_tag(tag) {
            return Err(bad(
                "a tag may contain up to 128 letters, digits, `.`, `_` and `-`, and must not start with \
                 `.` or `-`",
            ));
        }
        Ok(Name {
            registry: host.to_owned(),
            repository: repository.to_owned(),
            tag: tag.to_owned(),
            digest,
        })
    }

    /// What a registry is asked for: the digest, else the tag.
    pub fn reference(&self) -> String {
        self.digest
            .as_ref()
            .map_or_else(|| self.tag.clone(), Digest::to_string)
    }

    /// Scheme and host. Only registries of this machine are asked without encryption.
    pub fn base(&self) -> String {
        match is_loopback(&self.registry) {
            true => format!("http://{}", self.registry),
            false => format!("https://{}", self.registry),
        }
    }

    /// The same image at the registry behind a host that is none itself; `None` where there cannot be one.
    pub fn behind(&self) -> Option<Name> {
        let can_be = !self.registry.contains(':') && !is_loopback(&self.registry);
        let own = if self.repository.contains('/') { "" } else { OWN };
        let is_behind = self.registry.starts_with(BEHIND);
        (can_be && !is_behind).then(|| Name {
            registry: format!("{BEHIND}{}", self.registry),
            repository: format!("{own}{}", self.repository),
            ..self.clone()
        })
    }

    /// Hosts under which files of credentials may have the registry.
    pub fn hosts(&self) -> Vec<String> {
        match self.registry.strip_prefix(BEHIND) {
            Some(host) => vec![host.into(), format!("{FILED}{host}"), self.registry.clone()],
            None => vec![self.registry.clone()],
        }
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}:{}", self.registry, self.repository, self.tag)
    }
}

/// Whether `wanted`, as a user writes it, means the image that an archive calls `there`. Docker leaves out
/// host and `library/` where they are Docker Hub's, others do not; users also write only the end, or only the
/// tag.
pub fn means(wanted: &str, there: &str) -> bool {
    let (wanted, there) = (short(wanted), short(there));
    let ends = |name: &str| {
        let rest = there.strip_suffix(name);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with([':', '/']))
    };
    ends(wanted) || ends(&format!("{wanted}:{LATEST}"))
}

/// A name as `docker save` writes it.
fn short(name: &str) -> &str {
    let rest = name.split_once('/').filter(|(host, _)| is_host(host));
    let own = rest.and_then(|(_, rest)| rest.strip_prefix(OWN));
    own.or_else(|| name.strip_prefix(OWN)).unwrap_or(name)
}

/// Like Docker: the first part is a host when it has a dot or a port, or is `localhost`.
fn is_host(text: &str) -> bool {
    let sound = text
        .bytes()
        .all(|c| c.is_ascii_alphanumeric() || b".:-[]".contains(&c));
    sound && (text.contains(['.', ':']) || text == "localhost")
}

/// `localhost`, `127.0.0.0/8`, `::1`, with or without a port.
pub fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name == "localhost" || name.parse().is_ok_and(|a: std::net::IpAddr| a.is_loopback())
}

fn is_repository(text: &str) -> bool {
    let sound = |part: &str| {
        let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
        edge(part.chars().next())
            && edge(part.chars().last())
            && part
                .bytes()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || b"._-".contains(&c))
    };
    text.len() <= MAX_NAME && text.split('/').all(sound)
}

fn is_tag(text: &str) -> bool {
    (1..=128).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text
            .bytes()
            .all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::parse(text, Some("hub.example")).unwrap()
    }

    #[test]
    fn hosts_tags_and_digests() {
        let n = name("quay.example:5000/a/b-c:1.2");
        assert_eq!(
            (n.registry.as_str(), n.repository.as_str(), n.tag.as_str()),
            ("quay.example:5000", "a/b-c", "1.2")
        );
        assert_eq!(n.base(), "https://quay.example:5000");
        let n = name("library/debian");
        assert_eq!(n.to_string(), "hub.example/library/debian:latest");
        let digest = format!("sha256:{}", "ab".repeat(32));
        assert_eq!(name(&format!("h.example/x@{digest}")).reference(), digest);
        assert_eq!(name("localhost:5000/x").base(), "http://localhost:5000");
        assert_eq!(name("127.0.0.1:5000/x:y").base(), "http://127.0.0.1:5000");
        assert_eq!(name("[::1]:5000/x:y").base(), "http://[::1]:5000");
    }

    #[test]
    fn a_registry_may_be_behind_a_web_server() {
        for (text, expected) in [
            (
                "hub.example/debian:12",
                Some("registry-1.hub.example/library/debian:12"),
            ),
            (
                "hub.example/team/app",
                Some("registry-1.hub.example/team/app:latest"),
            ),
            ("registry-1.hub.example/team/app", None),
            ("hub.example:5000/app", None),
            ("localhost/app", None),
        ] {
            let behind = name(text).behind().map(|name| name.to_string());
            assert_eq!(behind.as_deref(), expected, "{text}");
        }
        let hosts = name("hub.example/x").behind().unwrap().hosts();
        assert_eq!(
            hosts,
            ["hub.example", "index.hub.example", "registry-1.hub.example"]
        );
    }

    #[test]
    fn names_in_archives() {
        for (wanted, there, expected) in [
            ("app:x", "example/app:x", true),
            ("x", "example/app:x", true),
            ("hub.example/library/debian:12", "debian:12", true),
            ("debian:12", "hub.example/library/debian:12", true),
            ("library/debian", "debian:latest", true),
            ("one", "one", true),
            ("pp:x", "example/app:x", false),
            ("h.example/debian:12", "debian:12", false),
            ("debian:12", "debian:13", false),
        ] {
            assert_eq!(means(wanted, there), expected, "{wanted} {there}");
        }
    }

    #[test]
    fn files_and_bad_names() {
        for file in ["./x.tar", "/volumes/i/x", "https://x/y.tar", "../x"] {
            assert!(is_file(file), "{file}");
        }
        assert!(!is_file("httpd") && !is_file("h.example/x"));
        for bad in [
            "h.example/X",
            "h.example/",
            "h.example/a//b",
            "h.example/a:",
            "h.example/a:b/c",
            "h.example/a@sha256:12",
            "h.example/a b",
            "h.example/../a",
            "h.example/a?x",
            "",
        ] {
            assert!(Name::parse(bad, Some("hub.example")).is_err(), "{bad}");
        }
        let error = Name::parse("debian", None).unwrap_err();
        assert!(error.hint.unwrap().contains("image-registry"));
    }
}
