//! Limits on the cost of one metric query request. An expensive query would block the agent, which collects
//! metrics and serves other clients on the same thread.

use std::time::Duration;

use sys::monotonic;

/// Maximum number of samples in one response.
const MAX_SAMPLES: usize = 1_000_000;
/// Maximum CPU time for selecting and processing the samples of one request.
const MAX_CPU_TIME: Duration = Duration::from_millis(500);

/// The samples and CPU time that a query request may still use.
#[derive(Debug)]
pub struct MetricQueryBudget {
    /// Number of samples that may still be returned.
    pub remaining_samples: usize,
    /// CPU time of this thread at which the budget is exhausted.
    pub cpu_deadline: Duration,
}

impl Default for MetricQueryBudget {
    /// Creates the budget for one request.
    fn default() -> MetricQueryBudget {
        MetricQueryBudget {
            remaining_samples: MAX_SAMPLES,
            cpu_deadline: Duration::from_millis(monotonic::thread_cpu_millis()) + MAX_CPU_TIME,
        }
    }
}

impl MetricQueryBudget {
    /// Deducts `series * samples` samples from the budget. Returns an error if not enough remain.
    pub fn consume(&mut self, series: usize, samples: usize) -> Result<(), String> {
        let rest = self.remaining_samples.checked_sub(series.saturating_mul(samples));
        self.remaining_samples = rest.ok_or_else(|| {
            format!("the query is too large ({series} series with {samples} samples each); select fewer series or a shorter time range")
        })?;
        Ok(())
    }

    /// Returns an error if the CPU time is used up. Long computations must call this periodically.
    pub fn check_deadline(&self) -> Result<(), String> {
        if Duration::from_millis(monotonic::thread_cpu_millis()) <= self.cpu_deadline {
            Ok(())
        } else {
            Err(format!(
                "the query timed out after {} ms; select fewer series or use simpler conditions",
                MAX_CPU_TIME.as_millis()
            ))
        }
    }
}
