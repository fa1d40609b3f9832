//! The published archives of this version, which a CI runner downloads.

use sys::host_program;

/// The URL of the directory with the archives. The release workflow sets it, and a local build has none.
pub fn download_url() -> Option<&'static str> {
    option_env!("ORCHESTRATION_DOWNLOAD_URL").filter(|url| !url.is_empty())
}

/// The file name is the one that `make dist` chooses.
pub fn url(download_url: &str, architecture: &str) -> String {
    format!(
        "{}/orchestration-{}-{architecture}-linux.tar.gz",
        download_url.trim_end_matches('/'),
        env!("CARGO_PKG_VERSION")
    )
}

pub fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.chars().all(|c| c.is_ascii_hexdigit())
}

/// Downloads the checksum that is published beside an archive. A program cannot contain the checksum of its own archive.
pub fn fetch_sha256(archive_url: &str) -> Result<String, String> {
    let url = format!("{archive_url}.sha256");
    let explain = |problem: &str| {
        format!("cannot read the checksum from {url}: {problem}; pass the archive's checksum with --sha256")
    };
    let output = host_program::command("curl")
        .args(["--fail", "--silent", "--show-error", "--globoff", "--location"])
        .args(["--proto-redir", "=https", "--max-time", "60", "--url", &url])
        .output()
        .map_err(|e| explain(&format!("cannot run curl: {e}")))?;
    if !output.status.success() {
        return Err(explain(String::from_utf8_lossy(&output.stderr).trim()));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    match text.trim_end().split_once("  ") {
        Some((sha256, name)) if is_sha256(sha256) && archive_url.rsplit('/').next() == Some(name) => {
            Ok(sha256.into())
        }
        _ => Err(explain("the file has no checksum for that archive")),
    }
}
