//! Finds the hosts to which a response sends a visitor, other than by an ordinary link, and the variables that name them.

use std::collections::BTreeSet;

use common::daemon::page_request::PageResponse;

use crate::host::containers::processes_by_instance;
use crate::probes::style_sheet::attribute;

/// Returns the host of an absolute URL, in lower case.
fn host(link: &str) -> Option<String> {
    let link = link.to_ascii_lowercase();
    let mut prefixes = ["https://", "http://", "//"].into_iter();
    let rest = prefixes.find_map(|prefix| link.strip_prefix(prefix))?;
    rest.split(['/', ':', '?', '#']).next().map(String::from)
}

pub fn redirect_host(response: &PageResponse) -> Option<String> {
    let location = response.header("location");
    host(location.filter(|_| (300..400).contains(&response.status))?)
}

/// Returns the hosts in the absolute `action` of each form that is posted.
pub fn form_hosts(html: &str) -> impl Iterator<Item = String> {
    html.split('<').filter_map(|tag| {
        let (name, attributes) = tag.split('>').next()?.split_once(char::is_whitespace)?;
        let is_posted = name.eq_ignore_ascii_case("form")
            && attribute(attributes, "method")?.eq_ignore_ascii_case("post");
        host(attribute(attributes, "action").filter(|_| is_posted)?)
    })
}

/// Returns the environment variables of the running `copy` that contain `domain`. The workstation cannot find them,
/// because the values of the production `.env` are encrypted.
pub fn find_variables(copy: &str, domain: &str, own_domain: &str) -> BTreeSet<String> {
    let pids = processes_by_instance(copy).into_values().flatten();
    let environments = pids.filter_map(|pid| std::fs::read(format!("/proc/{pid}/environ")).ok());
    let environment = Vec::from_iter(environments).join(&0);
    matching_names(&String::from_utf8_lossy(&environment), domain, own_domain)
}

fn matching_names(environment: &str, domain: &str, own_domain: &str) -> BTreeSet<String> {
    // A process can overwrite its environment with any text, and that of lithos's init process repeats all variables.
    let is_name = |name: &str| {
        !name.starts_with("LITHOS_")
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let variables = environment.split('\0').filter_map(|entry| entry.split_once('='));
    // The copy's domain may be a subdomain of the parent's.
    let matching =
        variables.filter(|(name, value)| is_name(name) && value.replace(own_domain, "").contains(domain));
    matching.map(|(name, _)| name.into()).collect()
}

#[cfg(test)]
mod tests {
    use common::daemon::page_request::PageUrl;

    use super::*;

    #[test]
    fn only_variables_with_the_domain_of_production_are_named() {
        let environment = "SITE_URL=https://shop.test\0HOST=preview.shop.test\0nginx: worker a=shop.test\0\
                           LITHOS_INSTANCE=[https://shop.test]\0";
        let names = matching_names(environment, "shop.test", "preview.shop.test");
        assert_eq!(Vec::from_iter(names), ["SITE_URL"]);
    }

    #[test]
    fn only_redirects_and_posted_forms_with_an_absolute_url_have_a_host() {
        let response = |status, text: &str| PageResponse {
            url: PageUrl::parse("preview.test").unwrap(),
            status,
            text: format!("HTTP/1.1 {status}\r\n{text}\r\n\r\n"),
        };
        assert_eq!(
            redirect_host(&response(302, "Location: HTTPS://Shop.test:443/a")).unwrap(),
            "shop.test"
        );
        assert_eq!(
            redirect_host(&response(302, "Location: /a?next=https://shop.test")),
            None
        );
        assert_eq!(
            redirect_host(&response(201, "Location: https://shop.test/a")),
            None
        );
        let html = r#"<a href="https://link.test"><form action="https://search.test"><form method=post action="/login">
            <FORM class="a" action='//shop.test/login' METHOD="POST">"#;
        assert_eq!(Vec::from_iter(form_hosts(html)), ["shop.test"]);
    }
}
