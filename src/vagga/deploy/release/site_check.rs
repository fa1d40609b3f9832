//! Requests an application's URLs after a deployment, because a service can be ready while its pages fail.

use std::time::{Duration, Instant};

use common::application::process::DeployedApplication;
use regex::Regex;
use vagga_base::failure::VaggaError;
use vagga_base::fetch::{PageClient, ProxySettingsSource};

/// The exit code of `verwalter deploy` for a release that runs, but is unhealthy.
const UNHEALTHY_EXIT_CODE: u8 = 11;
/// The time limit for all URLs. A DNS lookup can exceed it, because only the resolver's own timeout ends a lookup.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

enum SiteProblem {
    ServerError { url: String, status: u16 },
    BadRequest { url: String },
    MissingStyleSheet { url: String },
}

/// Fails if a URL returns a server error. An unreachable URL is ignored, because its DNS record may not exist yet.
pub fn run(
    application: &str,
    deployed: &DeployedApplication,
    proxies: &ProxySettingsSource,
) -> Result<(), VaggaError> {
    let (client, mut errors) = (PageClient::new(proxies), Vec::new());
    let deadline = Instant::now() + CHECK_TIMEOUT;
    for domain in deployed.domains.keys().filter(|domain| !domain.contains('*')) {
        let url = format!("https://{domain}");
        if Instant::now() >= deadline {
            common::report!("{url} was not checked, because the earlier URLs took too long");
            continue;
        }
        let Some(problem) = find_problem(&client, &url, deadline) else {
            continue;
        };
        match problem {
            SiteProblem::ServerError { url, status } => errors.push(format!("{url} returns status {status}")),
            SiteProblem::BadRequest { url } => log::warn!(
                "{url} returns status 400; the application may not accept this host name, so check settings \
                 such as ALLOWED_HOSTS"
            ),
            SiteProblem::MissingStyleSheet { url } => log::warn!(
                "static files are missing: {url} returns status 404; build them into the image, and check that \
                 a service serves them and that no mount hides them"
            ),
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    errors.sort();
    errors.dedup();
    Err(VaggaError::new(format!(
        "{application} is deployed, but {}",
        errors.join(", and ")
    ))
    .with_exit(UNHEALTHY_EXIT_CODE)
    .with_hint(format!("see `vagga --on {application} _logs`")))
}

fn find_problem(client: &PageClient, url: &str, deadline: Instant) -> Option<SiteProblem> {
    let page = client.get(url, deadline)?;
    match page.status {
        // Status 503 is the intended response of the maintenance page and of a stopped service.
        500 | 502 | 504 => Some(SiteProblem::ServerError {
            url: page.url,
            status: page.status,
        }),
        400 => Some(SiteProblem::BadRequest { url: page.url }),
        _ => {
            let url = first_style_sheet(&page.url, &page.html)?;
            (client.get(&url, deadline)?.status == 404).then_some(SiteProblem::MissingStyleSheet { url })
        }
    }
}

/// Returns the URL of the first style sheet that is on the host of the page `url`.
fn first_style_sheet(url: &str, html: &str) -> Option<String> {
    let tags = Regex::new(r"(?s)<!--.*?-->|<((?i-u:link|base))[ \t\r\n][^>]*>").ok()?;
    let attributes = Regex::new(r#"([A-Za-z-]+) *= *("[^"]*"|'[^']*'|[^ \t\r\n>]+)"#).ok()?;
    let mut base = url.to_owned();
    for tag in tags.captures_iter(html) {
        let attribute = |name: &str| {
            let found = attributes
                .captures_iter(&tag[0])
                .find(|found| found[1].eq_ignore_ascii_case(name))?;
            Some(found[2].trim_matches(['"', '\'']).trim().replace("&amp;", "&"))
        };
        let (Some(name), Some(reference)) = (tag.get(1), attribute("href")) else {
            continue;
        };
        let target = PageClient::resolve_on_host(&base, &reference);
        if name.as_str().eq_ignore_ascii_case("base") {
            base = target?;
        } else if target.is_some()
            && attribute("rel").is_some_and(|rel| rel.eq_ignore_ascii_case("stylesheet"))
        {
            return target;
        }
    }
    None
}
