//! Checks whether the tags whose digests a release keeps have moved in their registries.
//!
//! Each lookup runs during the build and the rollout.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use sys::deadline;
use sys::process::ChildWaitStatus;
use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaSettings;

use super::background::BackgroundTask;
use super::pulled_images::{KeptImage, look_up};
use crate::interview;

/// Nothing waits for a lookup that is older than this.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const EXIT_UNCHANGED: u8 = 0;
const EXIT_FAILED: u8 = 1;
const EXIT_MOVED: u8 = 2;

enum TagState {
    Pending(BackgroundTask),
    Unchanged,
    Moved,
    /// The tag has moved, and the user keeps the running image.
    Declined,
    Unknown,
}

struct TagLookup {
    service: String,
    started: Instant,
    state: TagState,
}

/// The lookups by image reference.
#[derive(Default)]
pub struct MovedTags(BTreeMap<String, TagLookup>);

impl MovedTags {
    /// Starts the missing lookups for `kept`, and abandons those for other images.
    pub fn watch(&mut self, settings: &VaggaSettings, kept: &BTreeMap<String, KeptImage>) {
        self.0.retain(|reference, _| kept.contains_key(reference));
        for (reference, image) in kept.iter().filter(|(reference, _)| !reference.contains('@')) {
            self.0
                .entry(reference.clone())
                .or_insert_with(|| TagLookup::start(settings, image));
        }
    }

    /// Asks once about each moved tag, and returns the references that the user wants to pull.
    pub fn offer_pulls(&mut self) -> Result<Vec<String>, VaggaError> {
        let mut accepted = Vec::new();
        for (reference, lookup) in &mut self.0 {
            lookup.wait();
            if !matches!(lookup.state, TagState::Moved) {
                continue;
            }
            let question = format!(
                "The tag {reference} has moved. Deploy its current image, as with `--pull {}`?",
                lookup.service
            );
            if interview::confirm(&question)? {
                accepted.push(reference.clone());
            } else {
                lookup.state = TagState::Declined;
            }
        }
        Ok(accepted)
    }

    /// Names the tags that have moved, or that may have.
    pub fn report(&mut self, application: &str) {
        for (reference, lookup) in &mut self.0 {
            lookup.wait();
            let finding = match lookup.state {
                TagState::Unchanged | TagState::Declined => continue,
                TagState::Moved => format!("the tag {reference} has moved"),
                TagState::Pending(_) | TagState::Unknown => {
                    format!("cannot check whether the tag {reference} has moved")
                }
            };
            common::report!(
                "{finding}; the release keeps the running image. To update it, run `vagga deploy --on {application} --pull {}`",
                lookup.service
            );
        }
    }
}

impl TagLookup {
    fn start(settings: &VaggaSettings, image: &KeptImage) -> TagLookup {
        let task = BackgroundTask::start(|| match look_up(settings, &image.step) {
            Ok(current) if current.digest == image.digest => EXIT_UNCHANGED,
            Ok(_) => EXIT_MOVED,
            Err(_) => EXIT_FAILED,
        });
        TagLookup {
            service: image.service.clone(),
            started: Instant::now(),
            state: task.map_or(TagState::Unknown, TagState::Pending),
        }
    }

    /// Updates `state` if the lookup ends in time.
    fn wait(&mut self) {
        let TagState::Pending(task) = &mut self.state else {
            return;
        };
        let timeout = LOOKUP_TIMEOUT.saturating_sub(self.started.elapsed());
        self.state = match deadline::wait_for(timeout, POLL_INTERVAL, || task.poll()) {
            Ok(None) => return,
            Ok(Some(ChildWaitStatus::Exited(EXIT_UNCHANGED))) => TagState::Unchanged,
            Ok(Some(ChildWaitStatus::Exited(EXIT_MOVED))) => TagState::Moved,
            _ => TagState::Unknown,
        };
    }
}
