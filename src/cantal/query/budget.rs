//! What one request may cost: the agent measures and answers others with the same processor.

use crate::sys::monotonic;

/// Samples in one answer.
const SAMPLES: usize = 1_000_000;
/// Processor time to find them and to compute with them, milliseconds.
const TIME: u64 = 500;

/// What is left of it.
#[derive(Debug)]
pub struct Budget {
    /// Samples.
    pub samples: usize,
    /// Processor time of this thread when all is used, milliseconds.
    pub until: u64,
}

impl Budget {
    /// For one request.
    pub fn new() -> Budget {
        Budget {
            samples: SAMPLES,
            until: monotonic::processor_millis() + TIME,
        }
    }

    /// Takes the samples of an answer. Errors: there are not so many.
    pub fn take(&mut self, series: usize, samples: usize) -> Result<(), String> {
        let rest = self.samples.checked_sub(series.saturating_mul(samples));
        self.samples = rest.ok_or_else(|| {
            format!("the query is too large ({series} series with {samples} samples each); select fewer series or a shorter time range")
        })?;
        Ok(())
    }

    /// To be asked again and again. Errors: it takes too long.
    pub fn check(&self) -> Result<(), String> {
        match monotonic::processor_millis() <= self.until {
            true => Ok(()),
            false => Err(format!(
                "the query timed out after {TIME} ms; select fewer series or use simpler conditions"
            )),
        }
    }
}
