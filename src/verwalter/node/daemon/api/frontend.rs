//! Serves the operator's custom web UIs. The directory `frontend/NAME` of the configuration is available at
//! `/~NAME/`.
//!
//! With `--default-frontend NAME`, it is also served at `/`. A page may run WebAssembly and the `<script>` elements
//! in its own file, but no dynamically inserted scripts.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use cluster::http::{HttpRequest, HttpResponse};
use regex::Regex;
use rustc_serialize::base64::{STANDARD, ToBase64};
use sha2::{Digest, Sha256};
use sys::path::ConfinedRootDir;

/// The subdirectories of a custom web UI whose files are served as static assets. All other paths return
/// `index.html`, for client-side routing.
const ASSET_DIRECTORIES: [&str; 5] = ["js", "css", "fonts", "img", "files"];
/// Maximum length of the part of an HTML page that is scanned for inline scripts.
const MAX_SCANNED_HTML_BYTES: u64 = 4 << 20;

/// Serves the files of the operator's custom web UIs, at `/~NAME/…` and `/common/…`. Returns `None` for any
/// other path.
pub fn serve(config: &Path, request: &HttpRequest) -> Option<HttpResponse> {
    if !request.method.is_safe() {
        return None;
    }
    if let Some(rest) = request.path.strip_prefix("/common/") {
        return Some(serve_file(config, "common", rest));
    }
    let (name, rest) = request
        .path
        .strip_prefix("/~")?
        .split_once('/')
        .unwrap_or_else(|| {
            let name = request.path.get(2..).unwrap_or_default();
            (name, "")
        });
    let folder = rest.split('/').next().unwrap_or_default();
    Some(if ASSET_DIRECTORIES.contains(&folder) {
        serve_file(config, name, rest)
    } else {
        index(config, name)
    })
}

/// Serves the `index.html` of the operator's custom web UI called `name`.
pub fn index(config: &Path, name: &str) -> HttpResponse {
    serve_file(config, name, "index.html")
}

fn serve_file(config: &Path, name: &str, path: &str) -> HttpResponse {
    let is_name = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
    let found = if is_name {
        Some(config.join("frontend").join(name))
    } else {
        None
    };
    let file = found.and_then(|folder| ConfinedRootDir::open(folder).ok()?.open_read(path).ok());
    let file = file.filter(|file| file.metadata().is_ok_and(|m| m.is_file()));
    let response = file.and_then(|file| file_response(content_type(path), file).ok());
    response.unwrap_or_else(|| HttpResponse::error(404, &format!("frontend/{name} has no file {path}")))
}

fn file_response(mime_type: &str, file: File) -> io::Result<HttpResponse> {
    if !mime_type.starts_with("text/html") {
        return HttpResponse::file(mime_type, file);
    }
    let mut page = Vec::new();
    (&file).take(MAX_SCANNED_HTML_BYTES).read_to_end(&mut page)?;
    let policy = content_security_policy(&String::from_utf8_lossy(&page));
    Ok(HttpResponse::file(mime_type, file)?.header("Content-Security-Policy", policy))
}

/// Builds a Content Security Policy that allows WebAssembly, fonts, styles and the inline scripts of `page`.
///
/// The policy blocks scripts that an attacker injects later, for example through a name or a log line. Such
/// scripts could steal the login token.
fn content_security_policy(page: &str) -> String {
    // Normalize line endings as browsers do before they hash a script.
    let page = page.replace("\r\n", "\n").replace('\r', "\n");
    let scripts = Regex::new(r"(?i-u:<script)[^>]*>((?s:.*?))(?i-u:</script)");
    let scripts = scripts.iter().flat_map(|script| script.captures_iter(&page));
    let texts = scripts
        .map(|found| found.extract::<1>().1)
        .filter(|[text]| !text.is_empty());
    let digest = |[text]: [&str; 1]| {
        format!(
            " 'sha256-{}'",
            Sha256::digest(text).as_slice().to_base64(STANDARD)
        )
    };
    format!(
        "default-src 'self'; script-src 'self' 'wasm-unsafe-eval'{}; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
         object-src 'none'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
        texts.map(digest).collect::<String>()
    )
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit_once('.').map_or("", |(_, end)| end) {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "json" | "map" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "jpg" | "jpeg" => "image/jpeg",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        "woff" => "font/woff",
        "wasm" => "application/wasm",
        "txt" | "md" => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use cluster::http::{HttpHeaders, HttpMethod};
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn serves_only_assets_and_deep_links() {
        let t = TestTempDir::new();
        for path in [
            "alt/index.html",
            "alt/css/a.css",
            "alt/secret",
            "common/css/main.css",
        ] {
            let path = t.0.join("frontend").join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "x").unwrap();
        }
        std::os::unix::fs::symlink("/etc/passwd", t.0.join("frontend/alt/css/p.css")).unwrap();
        let status = |path: &str| {
            let request = HttpRequest {
                method: HttpMethod::Get,
                path: path.into(),
                query: String::new(),
                headers: HttpHeaders::default(),
                body: Vec::new(),
            };
            serve(&t.0, &request).map(|response| response.status())
        };
        for path in [
            "/~alt",
            "/~alt/",
            "/~alt/deep/link",
            "/~alt/secret",
            "/~alt/css/a.css",
            "/common/css/main.css",
        ] {
            assert_eq!(status(path), Some(200), "{path}");
        }
        for path in [
            "/~none/",
            "/~/",
            "/~../",
            "/~alt/css/p.css",
            "/~alt/css",
            "/common/../alt/secret",
        ] {
            assert_eq!(status(path), Some(404), "{path}");
        }
        assert_eq!((status("/"), status("/v1/status")), (None, None));
    }
}
