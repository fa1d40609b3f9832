//! Requests the parent's pages from the copy, one at a time. A GET request can change data, so the requests go only to
//! the addresses in the copy's own network.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use common::daemon::http_check::HttpCheckError;
use common::daemon::page_request::{PageRequest, PageResponse, PageUrl};
use sys::poll;
use verwalter_model::application::sites::{checked_routes, example_host, split_route, whole_domains};
use verwalter_model::application::variables::ApplicationNetwork;
use verwalter_model::ssh::rehearsal::{ChangedPage, ProductionLink, RehearsalReport};

use super::links;
use super::pages::{is_build_output, url_pattern};
use super::refusals::{RefusalObserver, without_search_domains};
use crate::data_operations::session::DataSession;
use crate::network::topology::SavedNetworkState;
use crate::probes::responses::routed_service;
use crate::probes::working_pages::{MISSING_STATUS, is_success};
use crate::progress::begin_phase;

/// A slower page, such as an event stream, is left out.
const BASELINE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A page fails only if it takes much longer than it was allowed to before.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, only the first page of each pattern is requested. The verdict must not depend on the node's load.
const FURTHER_PAGES_TIME_LIMIT: Duration = Duration::from_secs(60);
/// A copy whose pages hang ends its baseline after this time.
const BASELINE_TIME_LIMIT: Duration = Duration::from_secs(15 * 60);
/// The comparison ends after this many hanging pages, each of which takes two timeouts and fails the rehearsal.
const MAX_HANGING_PAGES: usize = 3;
/// The number of patterns that are also requested under the copy's own domain.
const MAX_LINK_PAGES: usize = 50;
const STATUS_TIMEOUT: u16 = 504;

/// A database can accept connections while it still recovers the backup. The copy has started once all of these first
/// pages work, or once their number has stopped growing.
const WARM_UP_PAGES: usize = 10;
const WARM_UP_QUIET_PERIOD: Duration = Duration::from_secs(5);
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(30);
const WARM_UP_INTERVAL: Duration = Duration::from_millis(250);

pub struct PageReplay<'a> {
    session: &'a DataSession,
    parent: &'a str,
    networks: CopyNetworks,
    pub refusals: RefusalObserver,
}

struct CopyNetworks {
    copy: ApplicationNetwork,
    parent: ApplicationNetwork,
}

impl CopyNetworks {
    fn load(session: &DataSession, parent: &str) -> Result<CopyNetworks, String> {
        let saved = SavedNetworkState::load(&session.storage)?;
        let find = |name: &str| {
            let mut networks = saved.iter().flat_map(|saved| saved.topology.networks());
            let found = networks
                .find(|(other, ..)| *other == name)
                .map(|(_, _, network)| network.clone());
            found.ok_or_else(|| {
                format!(
                    "{} has no network for {name} yet; see `verwalter status`",
                    session.node
                )
            })
        };
        Ok(CopyNetworks {
            copy: find(&session.directory.application)?,
            parent: find(parent)?,
        })
    }

    fn own_domain(&self) -> Option<&String> {
        whole_domains(&self.copy.domains).next()
    }

    /// Returns the copy's address for the service that has this page in production, or else for that of its own domain.
    fn address(&self, host: &str, path: &str) -> Option<SocketAddr> {
        let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}"));
        let sites = [
            (&self.parent, Some(host)),
            (&self.parent, wildcard.as_deref()),
            (&self.copy, self.own_domain().map(String::as_str)),
        ];
        sites.iter().find_map(|&(network, site)| {
            let service = self.copy.services.get(routed_service(network, site?, path)?)?;
            Some(SocketAddr::new(service.address.into(), service.port?))
        })
    }
}

impl<'a> PageReplay<'a> {
    pub fn open(session: &'a DataSession, parent: &'a str) -> Result<PageReplay<'a>, String> {
        let networks = CopyNetworks::load(session, parent)?;
        let subnet = &networks.copy.network;
        let address = subnet.split('/').next().unwrap_or_default().parse();
        let address = address.map_err(|e| format!("invalid network {subnet}: {e}"))?;
        Ok(PageReplay {
            refusals: RefusalObserver::open(address)?,
            session,
            parent,
            networks,
        })
    }

    /// Returns the root of each route of the parent.
    pub fn home_pages(&self) -> Vec<String> {
        let parent = &self.networks.parent;
        let routes = checked_routes(&parent.domains, &parent.sites).map(|(route, _)| example_host(route));
        routes
            .map(|url| if url.contains('/') { url } else { url + "/" })
            .collect()
    }

    /// Returns whether Caddy redirects `url` to another domain, without a request to the parent.
    pub fn is_redirected(&self, url: &str) -> bool {
        let site = self.networks.parent.sites.get(split_route(url).0);
        site.is_some_and(|site| site.redirect.is_some())
    }

    /// Returns the pages that work twice. A link that can be used only once would otherwise fail after the release.
    pub fn find_working(&mut self, pages: &[String]) -> Result<Vec<String>, String> {
        if pages.is_empty() {
            return Ok(Vec::new());
        }
        begin_phase(format!(
            "requesting {} paths of {} before the release",
            pages.len(),
            self.parent
        ));
        self.warm_up(&pages[..pages.len().min(WARM_UP_PAGES)])?;
        let started_at = Instant::now();
        let mut working = Vec::new();
        for url in within_time_limits(pages, || started_at.elapsed()) {
            if is_success(self.request(url, BASELINE_REQUEST_TIMEOUT)?)
                && is_success(self.request(url, BASELINE_REQUEST_TIMEOUT)?)
            {
                working.push(url.clone());
            }
        }
        Ok(working)
    }

    fn warm_up(&mut self, pages: &[String]) -> Result<(), String> {
        let (mut deadline, mut best_count) = (Instant::now() + WARM_UP_TIMEOUT, 0);
        while Instant::now() < deadline {
            self.networks = CopyNetworks::load(self.session, self.parent)?;
            let mut count = 0;
            for url in pages {
                count += usize::from(self.request(url, BASELINE_REQUEST_TIMEOUT)? < 500);
            }
            if count == pages.len() {
                break;
            } else if count > best_count {
                (deadline, best_count) = (Instant::now() + WARM_UP_QUIET_PERIOD, count);
            }
            std::thread::sleep(WARM_UP_INTERVAL);
        }
        Ok(())
    }

    /// Requests the `working` pages from the new release, and records each page that fails twice. Returns the pages that
    /// were compared.
    pub fn compare(
        &mut self,
        working: &[String],
        report: &mut RehearsalReport,
    ) -> Result<Vec<String>, String> {
        if !working.is_empty() {
            begin_phase(format!("requesting {} paths again", working.len()));
        }
        self.networks = CopyNetworks::load(self.session, self.parent)?;
        self.find_rejected_domains(working, report);
        let (mut compared, mut hanging_count) = (Vec::new(), 0);
        for url in working {
            let started_at = Instant::now();
            match self.find_failure(url)? {
                Some(page) if page.status == MISSING_STATUS && is_build_output(url) => continue,
                Some(page) => {
                    hanging_count += usize::from(started_at.elapsed() >= REQUEST_TIMEOUT);
                    report.changes.push(page);
                }
                None => {}
            }
            compared.push(url.clone());
            if hanging_count == MAX_HANGING_PAGES {
                break;
            }
        }
        Ok(compared)
    }

    /// Requests one page of each pattern as a tester does, under the copy's own domain.
    pub fn find_production_link(&self, working: &[String]) -> Option<ProductionLink> {
        let own = example_host(self.networks.own_domain()?);
        let parent = &self.networks.parent;
        let routes = parent.domains.keys().chain(parent.sites.keys());
        let domains = BTreeSet::from_iter(routes.map(|route| split_route(route).0));
        let mut patterns = BTreeSet::new();
        let pages = working
            .iter()
            .filter(|url| !is_build_output(url) && patterns.insert(url_pattern(url)));
        pages.take(MAX_LINK_PAGES).find_map(|page| {
            let path = split_route(page).1;
            let url = PageUrl::parse(&format!("{own}{path}"))?;
            let response = fetch(self.networks.address(&own, path)?, url, BASELINE_REQUEST_TIMEOUT).ok()?;
            let redirect = links::redirect_host(&response);
            let mut hosts = redirect
                .clone()
                .into_iter()
                .chain(links::form_hosts(&response.text));
            let domain = hosts.find(|host| domains.contains(host.as_str()))?;
            Some(ProductionLink {
                variables: links::find_variables(&self.session.directory.application, &domain, &own),
                domain,
                url: format!("{own}{path}"),
                is_form: redirect.is_none(),
            })
        })
    }

    fn find_failure(&mut self, url: &str) -> Result<Option<ChangedPage>, String> {
        let (first_status, first_refused) = self.observe_request(url)?;
        if is_success(first_status) {
            return Ok(None);
        }
        let (status, refused) = self.observe_request(url)?;
        Ok((!is_success(status)).then(|| ChangedPage {
            url: url.into(),
            status,
            // A worker's own attempts rarely coincide with both requests.
            refused: without_search_domains(&(&first_refused & &refused)),
        }))
    }

    /// Requests the first working page of each of the parent's domains under that name and under the copy's.
    fn find_rejected_domains(&self, working: &[String], report: &mut RehearsalReport) {
        let (Some(own), mut seen) = (self.networks.own_domain(), BTreeSet::new()) else {
            return;
        };
        for url in working.iter().filter(|url| seen.insert(split_route(url).0)) {
            let (host, path) = split_route(url);
            let Some(address) = self.networks.address(host, path) else {
                continue;
            };
            let status = |url: &str| get(address, url, BASELINE_REQUEST_TIMEOUT);
            match (status(url), status(&(example_host(own) + path))) {
                (parent, 400..500) if is_success(parent) => report.rejected_domain = Some(own.clone()),
                (400..500, own) if is_success(own) => report.rejected_parent_domain = Some(host.into()),
                _ => {}
            }
        }
    }

    fn observe_request(&mut self, url: &str) -> Result<(u16, BTreeSet<String>), String> {
        self.refusals.read();
        let status = self.request(url, REQUEST_TIMEOUT)?;
        Ok((status, self.refusals.read()))
    }

    /// Returns the status that a visitor would get. Fails if the workstation has disconnected.
    fn request(&self, url: &str, timeout: Duration) -> Result<u16, String> {
        if poll::has_hung_up(io::stderr().as_fd()) {
            return Err("the deployment was interrupted".into());
        }
        let (host, path) = split_route(url);
        let Some(address) = self.networks.address(host, path) else {
            return Ok(503);
        };
        let status = get(address, url, timeout);
        // The copy's deploy file may allow only its own host name, so that the parent's is rejected or redirected.
        let Some(domain) = self
            .networks
            .own_domain()
            .filter(|_| (300..500).contains(&status))
        else {
            return Ok(status);
        };
        Ok(match get(address, &(example_host(domain) + path), timeout) {
            // The application rejects or redirects the copy's host name instead.
            400 | 403 | 421 => status,
            300..400 if status != 400 => status,
            own_status => own_status,
        })
    }
}

/// Returns the `pages` that the baseline requests, given the time that it has taken so far.
fn within_time_limits(pages: &[String], elapsed: impl Fn() -> Duration) -> impl Iterator<Item = &String> {
    let mut patterns = BTreeSet::new();
    pages.iter().filter(move |url| {
        let is_first = patterns.insert((split_route(url).0.to_string(), url_pattern(url)));
        elapsed()
            < if is_first {
                BASELINE_TIME_LIMIT
            } else {
                FURTHER_PAGES_TIME_LIMIT
            }
    })
}

fn fetch(address: SocketAddr, url: PageUrl, timeout: Duration) -> Result<PageResponse, HttpCheckError> {
    let mut request = PageRequest::begin(address, url, Instant::now() + timeout)?;
    loop {
        if let Some(result) = request.poll(Instant::now()) {
            return result;
        }
        poll::wait_with_conditions(&[], [request.poll_condition()], Some(request.deadline()))
            .map_err(HttpCheckError::Io)?;
    }
}

fn get(address: SocketAddr, url: &str, timeout: Duration) -> u16 {
    let Some(url) = PageUrl::parse(url) else {
        return 400;
    };
    match fetch(address, url, timeout) {
        Ok(response) => response.status,
        Err(HttpCheckError::Io(_)) => 502,
        Err(_) => STATUS_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_copy_still_gets_one_request_for_each_pattern() {
        let pages = ["a.test/orders/1", "a.test/orders/2", "a.test/help"].map(String::from);
        let after = |secs| Vec::from_iter(within_time_limits(&pages, || Duration::from_secs(secs)));
        assert_eq!(after(1).len(), 3);
        assert_eq!(after(100), [&pages[0], &pages[2]]);
        assert!(after(1000).is_empty());
    }
}
