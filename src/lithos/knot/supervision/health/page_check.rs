//! Requests the pages of a `start-check`, one at a time, until each of them has worked.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::daemon::page_request::{PageRequest, PageState, PageUrl, describe_status, is_response};
use common::probe::{FailureKind, ProbeResult};
use sys::poll::FdPollCondition;

use crate::config::processes::StartCheckConfig;

/// The first request may run a migration, which a second request would start again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub struct PageCheck {
    address: SocketAddr,
    remaining: VecDeque<PageUrl>,
    served_pages: Vec<PageUrl>,
    accepts_any_status: bool,
    request: Option<PageRequest>,
}

impl PageCheck {
    pub fn new(address: SocketAddr, check: &StartCheckConfig) -> PageCheck {
        PageCheck {
            address,
            remaining: check.urls.iter().filter_map(|url| PageUrl::parse(url)).collect(),
            served_pages: check
                .served_urls
                .iter()
                .filter_map(|url| PageUrl::parse(url))
                .collect(),
            accepts_any_status: check.any_status,
            request: None,
        }
    }

    pub fn poll_condition(&self) -> Option<FdPollCondition<'_>> {
        self.request.as_ref().map(PageRequest::poll_condition)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.request.as_ref().map(PageRequest::deadline)
    }

    /// Describes the request in progress.
    pub fn pending_request(&self) -> Option<String> {
        let url = self.request.as_ref().and(self.remaining.front())?;
        Some(format!("{url} has not responded yet"))
    }

    /// Returns `None` while a request is in progress. Fails at the first page that does not work.
    pub fn poll(&mut self, now: Instant) -> Option<ProbeResult> {
        while let Some(url) = self.remaining.front() {
            let result = match &mut self.request {
                Some(request) => request.poll(now)?,
                None => match PageRequest::begin(self.address, url.clone(), now + REQUEST_TIMEOUT) {
                    Ok(request) => self.request.insert(request).poll(now)?,
                    Err(error) => Err(error),
                },
            };
            self.request = None;
            let (state, reason) = match result {
                Ok(page) => {
                    let state = if self.accepts_any_status && is_response(page.status) {
                        PageState::Working
                    } else if self.served_pages.contains(url) {
                        PageState::after_success(page.status)
                    } else {
                        PageState::of(page.status)
                    };
                    (state, describe_status(&page.url, page.status))
                }
                Err(error) => (PageState::Starting, format!("{url}: {error}")),
            };
            match state {
                PageState::Working => self.remaining.pop_front(),
                PageState::Starting => return Some(Err(FailureKind::NoResponse.because(reason))),
                PageState::Failing => return Some(Err(FailureKind::BrokenPage.because(reason))),
            };
        }
        Some(Ok(()))
    }
}
