//! Cost limits for one query request. The agent collects metrics and serves other clients on the same thread.

use crate::sys::monotonic;

/// Maximum number of samples in one response.
const SAMPLES: usize = 1_000_000;
/// Maximum CPU time for selecting and processing the samples of one request.
const TIME: u64 = 500;

/// The samples and CPU time that a query request may still use.
#[derive(Debug)]
pub struct Budget {
    /// Number of samples that may still be returned.
    pub samples: usize,
    /// CPU time of this thread, in milliseconds, at which the budget is exhausted.
    pub until: u64,
}

impl Budget {
    /// Creates the budget for one request.
    pub fn new() -> Budget {
        Budget {
            samples: SAMPLES,
            until: monotonic::processor_millis() + TIME,
        }
    }

    /// Deducts `series * samples` samples from the budget. Returns an error if not enough remain.
    pub fn take(&mut self, series: usize, samples: usize) -> Result<(), String> {
        let rest = self.samples.checked_sub(series.saturating_mul(samples));
        self.samples = rest.ok_or_else(|| {
            format!("the query is too large ({series} series with {samples} samples each); select fewer series or a shorter time range")
        })?;
        Ok(())
    }

    /// Returns an error if the CPU time is used up. Long computations must call this periodically.
    pub fn check(&self) -> Result<(), String> {
        if monotonic::processor_millis() <= self.until {
            Ok(())
        } else {
            Err(format!(
                "the query timed out after {TIME} ms; select fewer series or use simpler conditions"
            ))
        }
    }
}
