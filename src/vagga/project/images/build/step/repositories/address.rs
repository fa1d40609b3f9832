//! Parses and validates Git repository URLs from build steps and from `.gitmodules`.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};
use vagga_base::failure::VaggaError;
use vagga_base::fetch;

/// Maximum length of a repository's directory name in the cache. The value leaves space for suffixes within
/// the file system's limit on name length.
const MAX_CACHE_NAME_BYTES: usize = 200;

/// The location of a Git repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GitRepositoryLocation {
    /// The URL as written in the configuration. It determines the repository's name in the cache.
    pub url: String,
    /// The resolved URL or path that is passed to Git.
    pub address: String,
    /// True if the repository is on the host's file system.
    pub is_local: bool,
}

/// Returns the project-relative path if `url` refers to a project directory (`./x` or `/work/x`).
pub fn in_project(url: &str) -> Option<PathBuf> {
    let below = Path::new(url).strip_prefix("/work").ok();
    let below = below.map(|path| Path::new(".").join(path));
    below.or_else(|| url.starts_with("./").then(|| url.into()))
}

impl GitRepositoryLocation {
    /// Resolves the repository URL of a build step: `./x` or `/work/x` in the project, `/volumes/NAME/x`, or
    /// any URL that Git accepts.
    pub fn from_step_url(
        url: &str,
        project: &Path,
        volumes: &BTreeMap<PathBuf, PathBuf>,
    ) -> Result<GitRepositoryLocation, VaggaError> {
        check_git_argument(url)?;
        let normalized = match Path::new(url).strip_prefix("/work") {
            Ok(path) => format!("./{}", path.display()),
            Err(_) => url.to_owned(),
        };
        let address = match fetch::local_path(&normalized, project, volumes) {
            Some(path) => path
                .map_err(|e| VaggaError::new(e.to_string()))?
                .to_string_lossy()
                .into_owned(),
            None => normalized,
        };
        Ok(GitRepositoryLocation {
            url: url.to_owned(),
            is_local: is_local(&address),
            address,
        })
    }

    /// Resolves the URL of a submodule, which may be relative to this repository.
    ///
    /// A submodule may be on the host's file system only if this repository is too. If this repository is in
    /// the project directory, such a submodule must also be in the project directory.
    pub fn submodule(&self, url: &str, project: &Path) -> Result<GitRepositoryLocation, VaggaError> {
        check_git_argument(url)?;
        let relative = url.starts_with("./") || url.starts_with("../");
        let address = if relative {
            join_relative_url(&self.address, url)
        } else {
            Some(url.to_owned())
        };
        let invalid = |reason: &str| VaggaError::new(format!("submodule {url:?} of {} {reason}", self.url));
        let address = address.ok_or_else(|| {
            invalid("is not a valid relative URL; correct it in the repository's .gitmodules")
        })?;
        let local = is_local(&address);
        let allowed = match local {
            false => true,
            true if !relative => false,
            true => {
                !Path::new(&self.address).starts_with(project) || Path::new(&address).starts_with(project)
            }
        };
        if allowed {
            Ok(GitRepositoryLocation {
                url: address.clone(),
                address,
                is_local: local,
            })
        } else {
            Err(invalid(
                "is outside the directories that this build may read; use a remote URL for it in \
                 .gitmodules",
            ))
        }
    }
}

/// Rejects a URL or revision that is empty, contains a newline or NUL, or that Git would parse as an option.
pub fn check_git_argument(word: &str) -> Result<(), VaggaError> {
    if word.is_empty() || word.starts_with('-') || word.contains(['\0', '\n']) {
        Err(VaggaError::new(format!(
            "{word:?} is not a valid repository URL or revision: it must not be empty, start with `-`, or \
             contain a newline or NUL"
        )))
    } else {
        Ok(())
    }
}

/// Returns true for a path or a `file:` URL, and false for `HOST:PATH` and other `SCHEME://…` URLs.
fn is_local(address: &str) -> bool {
    let before_colon = address.split_once(':').map(|(before, _)| before);
    address.starts_with("file:") || before_colon.is_none_or(|before| before.contains('/'))
}

/// Resolves the relative submodule `url` against `base`, as Git does. Each leading `../` removes the last
/// path component, or the part after a colon.
fn join_relative_url(base: &str, url: &str) -> Option<String> {
    let (mut base, mut rest) = (base.trim_end_matches('/'), url);
    let mut separator = '/';
    loop {
        if let Some(after) = rest.strip_prefix("../") {
            let at = base.rfind(['/', ':'])?;
            separator = if base.get(at..)?.starts_with(':') {
                ':'
            } else {
                '/'
            };
            base = base.get(..at)?;
            if base.ends_with('/') || (separator == ':' && base.contains('/')) {
                return None;
            }
            rest = after;
        } else if let Some(after) = rest.strip_prefix("./") {
            rest = after;
        } else {
            break;
        }
    }
    let is_normalized = Path::new(rest)
        .components()
        .all(|c| matches!(c, Component::Normal(_)));
    (is_normalized && !rest.is_empty()).then(|| format!("{base}{separator}{rest}"))
}

/// Returns the name of a repository's directory in the cache.
pub fn cache_name(url: &str) -> String {
    // Keep credentials out of the directory name.
    let url = if url.starts_with("http") {
        &common::url::split_userinfo(url).0
    } else {
        url
    };
    let name = url.replace('%', "%25").replace('/', "%2F");
    if name.len() <= MAX_CACHE_NAME_BYTES {
        return name;
    }
    let digest = Sha256::digest(url.as_bytes()).to_hex();
    let start: String = name.chars().take(MAX_CACHE_NAME_BYTES / 4).collect();
    format!("{start}-{digest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_names_are_escaped_and_length_limited() {
        assert_eq!(cache_name("https://h/a%b.git"), "https:%2F%2Fh%2Fa%25b.git");
        assert_eq!(cache_name("https://ci:secret@h/a"), "https:%2F%2Fh%2Fa");
        assert_eq!(cache_name("ssh://git@h/a"), "ssh:%2F%2Fgit@h%2Fa");
        assert!(cache_name(&"x/".repeat(500)).len() < MAX_CACHE_NAME_BYTES);
    }

    #[test]
    fn resolves_and_validates_step_urls() {
        let no_volumes = BTreeMap::new();
        let resolve =
            |url: &str| GitRepositoryLocation::from_step_url(url, Path::new("/nonexistent"), &no_volumes);
        for url in ["https://h/r.git", "git@h:r.git", "ssh://h/r"] {
            let source = resolve(url).unwrap();
            assert!(!source.is_local && source.address == url, "{url}");
        }
        assert!(resolve("file:///srv/r").unwrap().is_local);
        for url in ["", "--upload-pack=x", "../r", "./r", "/volumes/v/r", "a\nb"] {
            assert!(resolve(url).is_err(), "{url}");
        }
    }

    #[test]
    fn submodules_are_relative_to_their_repository() {
        let project = Path::new("/p");
        for (base, url, expected) in [
            ("https://h/a/b.git", "../c.git", Some("https://h/a/c.git")),
            ("https://h/a/b.git/", "../../c/d", Some("https://h/c/d")),
            ("https://h/a", "../../../x", None),
            ("git@h:a/b", "../c", Some("git@h:a/c")),
            ("git@h:b", "../c", Some("git@h:c")),
            ("https://h/a", "./sub", Some("https://h/a/sub")),
            ("https://h/a", "https://g/x", Some("https://g/x")),
            ("https://h/a", "git@g:x", Some("git@g:x")),
            ("https://h/a", "file:///etc", None),
            ("https://h/a", "/etc", None),
            ("https://h/a", "../b/../../c", None),
            ("https://h/a", "-x", None),
            ("/p/repos/a", "../b", Some("/p/repos/b")),
            ("/p/a", "../../etc", None),
            ("/srv/a", "../b", Some("/srv/b")),
            ("file:///srv/a", "../b", Some("file:///srv/b")),
        ] {
            let source = GitRepositoryLocation {
                url: base.into(),
                address: base.into(),
                is_local: is_local(base),
            };
            let result = source.submodule(url, project).map(|s| s.address).ok();
            assert_eq!(result.as_deref(), expected, "{base} {url}");
        }
    }
}
