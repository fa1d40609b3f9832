//! Requests the pages of a `start-check`, one at a time, until each of them has worked.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::daemon::page_request::{PageRequest, PageState, PageUrl, describe_status, is_response};
use sys::poll::FdPollCondition;

use crate::knot::planning::spec::StartCheckSpec;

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
    pub fn new(address: SocketAddr, check: &StartCheckSpec) -> PageCheck {
        PageCheck {
            address,
            remaining: check.pages.iter().cloned().collect(),
            served_pages: check.served_pages.clone(),
            accepts_any_status: check.accepts_any_status,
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

    /// Returns `None` while a request is in progress. Otherwise returns the state of the first page that does not work,
    /// with a description, or `Working` if there is no such page.
    pub fn poll(&mut self, now: Instant) -> Option<(PageState, String)> {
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
            if state != PageState::Working {
                return Some((state, reason));
            }
            self.remaining.pop_front();
        }
        Some((PageState::Working, String::new()))
    }
}
