//! Warns about processes that use Docker's DNS server, which exists in development but not in production.

use std::io::Read;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_project::config::{VaggaProject, VaggaVolumeConfig};
use vagga_run::network::dns_server::DNS_ADDRESS;

use super::processes::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::notes::warn_once;

/// The directories of an image that hold the configuration of common proxies.
const PROXY_CONFIG_DIRS: [&str; 5] = [
    "/etc/nginx",
    "/etc/haproxy",
    "/etc/caddy",
    "/usr/local/etc/haproxy",
    "/usr/local/openresty/nginx/conf",
];
/// The search is limited, because a mount can contain the whole project.
const MAX_PATHS: usize = 200;
const MAX_FILE_BYTES: u64 = 64 << 10;

pub fn warn(project: &VaggaProject, context: &DeploymentContext, processes: &[PlannedReleaseProcess]) {
    for process in processes.iter().filter(|process| process.is_service()) {
        let info = &process.info;
        let mounted = info.volumes.iter().filter_map(|(point, volume)| match volume {
            VaggaVolumeConfig::BindRO(source) | VaggaVolumeConfig::BindRW(source)
                if point.iter().any(|part| part == "etc" || part == "conf") =>
            {
                source.strip_prefix("/work").ok()
            }
            _ => None,
        });
        let in_image = || {
            search(
                &context.images.get(&info.container)?.root(),
                PROXY_CONFIG_DIRS.iter().map(Path::new),
            )
        };
        let in_settings = || {
            let is_used = mentions_server(&format!("{:?}", info.run))
                || info.environ.values().any(|value| mentions_server(value));
            is_used.then(|| "its command or environment".into())
        };
        if let Some(place) = search(&project.root, mounted)
            .or_else(in_image)
            .or_else(in_settings)
        {
            warn_once!(
                "{}: {place} uses the DNS server {DNS_ADDRESS}, which production does not have; service names are in \
                 /etc/hosts there, so in nginx, write the name directly in `proxy_pass` or `upstream`",
                process.name
            );
        }
    }
}

/// Returns the first file at or below `paths` that mentions the server.
fn search<'a>(root: &Path, paths: impl Iterator<Item = &'a Path>) -> Option<String> {
    let root = ConfinedRootDir::open(root).ok()?;
    let mut paths: Vec<PathBuf> = paths.map(Path::to_path_buf).collect();
    for index in 0..MAX_PATHS {
        let (path, mut text) = (paths.get(index)?.clone(), String::new());
        match root.lstat(&path).map(|stat| stat.kind()) {
            Ok(FileKind::Dir) => paths.extend(
                root.read_dir(&path)
                    .into_iter()
                    .flatten()
                    .map(|entry| path.join(entry.name)),
            ),
            Ok(FileKind::File) => drop(
                root.open_read(&path)
                    .and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text)),
            ),
            _ => {}
        }
        if mentions_server(&text) {
            return Some(path.display().to_string());
        }
    }
    None
}

fn mentions_server(text: &str) -> bool {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines
        .flat_map(|line| line.split(|c: char| !c.is_ascii_digit() && c != '.'))
        .any(|word| word.parse() == Ok(DNS_ADDRESS))
}
