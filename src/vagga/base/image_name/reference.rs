//! Parses image references, which are either `HOST[:PORT]/PATH[:TAG][@sha256:…]` or a file.

use super::OciDigest;
use crate::failure::VaggaError;

/// The tag that is used if a reference has none.
const DEFAULT_TAG: &str = "latest";
/// Maximum length of a repository name (OCI distribution specification).
const MAX_REPOSITORY_LEN: usize = 255;

/// The registry for image names without a host, unless the user or the host configures another one.
pub const DOCKER_HUB: &str = "docker.io";
/// Prefix that turns a registry's public host name into the host name of its API server. It is needed for
/// registries such as Docker Hub, whose public host serves only a website.
const API_HOST_PREFIX: &str = "registry-1.";
/// Prefix of the host under which `docker login` stores the credentials for a registry such as Docker Hub.
const LOGIN_HOST_PREFIX: &str = "index.";
/// Repository prefix of official images, whose names have a single component.
pub const OFFICIAL_IMAGE_PREFIX: &str = "library/";

/// Returns `true` if the image reference `text` is a file: a path in the project, a path under `/volumes`
/// (host directories from the user's settings), or the URL of an archive. Otherwise `text` names an image in
/// a registry.
pub fn is_file(text: &str) -> bool {
    ["http://", "https://", ".", "/"]
        .iter()
        .any(|prefix| text.starts_with(prefix))
}

/// Returns `true` if an image name includes its registry.
pub fn has_registry_host(text: &str) -> bool {
    text.split_once('/').is_some_and(|(host, _)| is_host(host))
}

/// A reference to an image in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryImageRef {
    /// The registry's host and optional port, without a scheme. See `base_url`.
    pub registry: String,
    /// The repository path, such as `library/debian`.
    pub repository: String,
    /// The image's tag. Ignored if `digest` is set.
    pub tag: String,
    /// The digest of the image's manifest or index.
    pub digest: Option<OciDigest>,
}

impl RegistryImageRef {
    /// Parses an image reference. `registry` is the default for names without a host.
    ///
    /// Fails if the name is invalid, or if it has no host and `registry` is `None`.
    pub fn parse(text: &str, registry: Option<&str>) -> Result<RegistryImageRef, VaggaError> {
        let invalid = |reason: &str| VaggaError::new(format!("image name {text:?}: {reason}"));
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(OciDigest::parse(digest)?)),
            None => (text, None),
        };
        let (host, rest) =
            match rest.split_once('/') {
                Some((host, rest)) if is_host(host) => (host, rest),
                _ => match registry {
                    Some(registry) => (registry, rest),
                    None => return Err(invalid("no registry specified").with_hint(
                        "start the image name with the registry's host, as in HOST/library/debian, or set a \
                         default with `image-registry: HOST` in ~/.vagga.yaml",
                    )),
                },
            };
        let (repository, tag) = match rest.split_once(':') {
            Some((repository, tag)) => (repository, tag),
            None => (rest, DEFAULT_TAG),
        };
        if !is_repository(repository) {
            return Err(invalid(
                "names may contain only lower-case letters, digits, `.`, `_`, `-` and `/`",
            ));
        }
        if !is_tag(tag) {
            return Err(invalid(
                "a tag may contain up to 128 letters, digits, `.`, `_` and `-`, and must not start with \
                 `.` or `-`",
            ));
        }
        // All spellings of a Docker Hub image get the same name, which rules in `registries.conf` can match.
        let is_docker_hub = matches!(
            host.strip_suffix(DOCKER_HUB),
            Some("" | API_HOST_PREFIX | LOGIN_HOST_PREFIX)
        );
        let is_official = is_docker_hub && !repository.contains('/');
        let prefix = if is_official { OFFICIAL_IMAGE_PREFIX } else { "" };
        Ok(RegistryImageRef {
            registry: if is_docker_hub { DOCKER_HUB } else { host }.to_owned(),
            repository: format!("{prefix}{repository}"),
            tag: tag.to_owned(),
            digest,
        })
    }

    /// Returns the reference to request from the registry: the digest if there is one, otherwise the tag.
    pub fn reference(&self) -> String {
        self.digest
            .as_ref()
            .map_or_else(|| self.tag.clone(), OciDigest::to_string)
    }

    /// Returns the registry's scheme and host. Only registries on the loopback interface use plain HTTP.
    pub fn base_url(&self) -> String {
        if is_loopback(&self.registry) {
            format!("http://{}", self.registry)
        } else {
            format!("https://{}", self.registry)
        }
    }

    /// Returns the reference to the same image on the host `registry-1.HOST`. It applies to Docker Hub, and
    /// to any other `HOST` that is only a website. Returns `None` if the registry's host cannot have such a
    /// subdomain.
    pub fn on_api_host(&self) -> Option<RegistryImageRef> {
        let is_eligible = !self.registry.contains(':') && !is_loopback(&self.registry);
        let prefix = if self.repository.contains('/') {
            ""
        } else {
            OFFICIAL_IMAGE_PREFIX
        };
        let is_api_host = self.registry.starts_with(API_HOST_PREFIX);
        (is_eligible && !is_api_host).then(|| RegistryImageRef {
            registry: format!("{API_HOST_PREFIX}{}", self.registry),
            repository: format!("{prefix}{}", self.repository),
            ..self.clone()
        })
    }

    /// Returns the host names under which a credentials file may list this registry.
    pub fn credential_hosts(&self) -> Vec<String> {
        match self.registry.strip_prefix(API_HOST_PREFIX) {
            Some(host) => vec![
                host.into(),
                format!("{LOGIN_HOST_PREFIX}{host}"),
                self.registry.clone(),
            ],
            None => vec![self.registry.clone()],
        }
    }
}

impl std::fmt::Display for RegistryImageRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}:{}", self.registry, self.repository, self.tag)
    }
}

/// Returns `true` if the image name `requested` refers to the image named `stored`. `requested` is written by
/// the user, and `stored` comes from an image archive.
///
/// Docker omits the host and `library/` for Docker Hub images, but other tools do not. Users may also write
/// only the end of the name, or only the tag.
pub fn matches_archive_name(requested: &str, stored: &str) -> bool {
    let (requested, stored) = (short_name(requested), short_name(stored));
    let ends = |name: &str| {
        let rest = stored.strip_suffix(name);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with([':', '/']))
    };
    ends(requested) || ends(&format!("{requested}:{DEFAULT_TAG}"))
}

/// Shortens the name of an official image as `docker save` does, by removing the host and `library/`.
fn short_name(name: &str) -> &str {
    let rest = name.split_once('/').filter(|(host, _)| is_host(host));
    let official = rest.and_then(|(_, rest)| rest.strip_prefix(OFFICIAL_IMAGE_PREFIX));
    official
        .or_else(|| name.strip_prefix(OFFICIAL_IMAGE_PREFIX))
        .unwrap_or(name)
}

/// Returns `true` if the first component of a name is a host. As in Docker, a host has a dot or a port, or is
/// `localhost`.
fn is_host(text: &str) -> bool {
    let is_valid = text
        .bytes()
        .all(|c| c.is_ascii_alphanumeric() || b".:-[]".contains(&c));
    is_valid && (text.contains(['.', ':']) || text == "localhost")
}

/// Returns `true` for `localhost`, `127.0.0.0/8` and `::1`, with or without a port.
pub fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name == "localhost" || name.parse().is_ok_and(|a: std::net::IpAddr| a.is_loopback())
}

fn is_repository(text: &str) -> bool {
    let is_valid = |part: &str| {
        let is_valid_edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
        is_valid_edge(part.chars().next())
            && is_valid_edge(part.chars().last())
            && part
                .bytes()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || b"._-".contains(&c))
    };
    text.len() <= MAX_REPOSITORY_LEN && text.split('/').all(is_valid)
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

    fn name(text: &str) -> RegistryImageRef {
        RegistryImageRef::parse(text, Some("hub.example")).unwrap()
    }

    #[test]
    fn parses_hosts_tags_and_digests() {
        let n = name("quay.example:5000/a/b-c:1.2");
        assert_eq!(
            (n.registry.as_str(), n.repository.as_str(), n.tag.as_str()),
            ("quay.example:5000", "a/b-c", "1.2")
        );
        assert_eq!(n.base_url(), "https://quay.example:5000");
        let n = name("library/debian");
        assert_eq!(n.to_string(), "hub.example/library/debian:latest");
        let digest = format!("sha256:{}", "ab".repeat(32));
        assert_eq!(name(&format!("h.example/x@{digest}")).reference(), digest);
        assert_eq!(name("localhost:5000/x").base_url(), "http://localhost:5000");
        assert_eq!(name("127.0.0.1:5000/x:y").base_url(), "http://127.0.0.1:5000");
        assert_eq!(name("[::1]:5000/x:y").base_url(), "http://[::1]:5000");
    }

    #[test]
    fn derives_api_host_from_web_server_name() {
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
            let api_name = name(text).on_api_host().map(|name| name.to_string());
            assert_eq!(api_name.as_deref(), expected, "{text}");
        }
        let hosts = name("hub.example/x").on_api_host().unwrap().credential_hosts();
        assert_eq!(
            hosts,
            ["hub.example", "index.hub.example", "registry-1.hub.example"]
        );
    }

    #[test]
    fn matches_names_in_archives() {
        for (requested, stored, expected) in [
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
            assert_eq!(
                matches_archive_name(requested, stored),
                expected,
                "{requested} {stored}"
            );
        }
    }

    #[test]
    fn recognizes_files_and_rejects_invalid_names() {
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
            assert!(
                RegistryImageRef::parse(bad, Some("hub.example")).is_err(),
                "{bad}"
            );
        }
        let error = RegistryImageRef::parse("debian", None).unwrap_err();
        assert!(error.hint.unwrap().contains("image-registry"));
    }
}
