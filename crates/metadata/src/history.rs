//! Tells two histories of the metadata apart in which the same version numbers mean different records (T53).
//!
//! A metadata version counts records. If all controllers are restored from an older copy, counting goes on from that
//! copy, and other records get numbers that brokers have seen before. So each term of an active controller begins with
//! a random id ([`crate::Record::TermBegan`]). A version belongs to the last term that began before it.
//!
//! **Example**:
//! 1. Term A begins after version 0, and term B after version 100. A backup is made at version 200.
//! 2. The cluster goes on to version 250. Then the controllers are restored from the backup.
//! 3. The next active controller begins term C after version 200.
//! 4. A broker has seen version 250 of term B. The controllers do not have that history, not even when they have
//!    reached version 300: the two histories fork at version 200.
//! 5. Another broker has seen version 180 of term B. That is a part of the controllers' history.

use highwater_types::{BrokerId, MetadataVersion};
use serde::{Deserialize, Serialize};

use crate::image::{ClusterImage, JsonError};

/// The number of terms that an image keeps. If a broker knows only older terms, its metadata counts as a part of the
/// history.
const TERMS_MAX: usize = 256;
/// The number of terms in a [`MetadataHistory`], which brokers send and write to their data directories.
const TERMS_STATED_MAX: usize = 64;
/// The number of brokers in a [`MetadataHistory`]. A history has to fit into 4 KiB as JSON, so every
/// [`BROKERS_PER_TERM`] brokers take the place of one term.
const BROKERS_STATED_MAX: usize = 200;
const BROKERS_PER_TERM: usize = 4;

/// The time in which one controller was the active one without interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataTerm {
    /// The version before the first record of the term.
    pub after: MetadataVersion,
    /// Random, and never 0.
    pub id: u64,
}

/// A metadata version, with the newest of the terms that led to it, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MetadataHistory {
    pub version: MetadataVersion,
    /// [`ClusterImage::restorations`] at that version.
    pub restorations: u32,
    pub terms: Vec<MetadataTerm>,
    /// The brokers that were registered at that version; of more than 200, those with the highest ids. After a restore
    /// of the metadata, any of them may have the logs of a partition.
    pub brokers: Vec<BrokerId>,
}

impl MetadataHistory {
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a history serializes")
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, JsonError> {
        serde_json::from_slice(bytes).map_err(|source| JsonError { what: "a metadata history", source })
    }
}

impl ClusterImage {
    /// Returns the history that led to this image, with as many terms as another image needs to find the fork.
    pub fn history(&self) -> MetadataHistory {
        let brokers: Vec<BrokerId> = self.brokers.keys().rev().take(BROKERS_STATED_MAX).copied().collect();
        let skipped = self.terms.len().saturating_sub(TERMS_STATED_MAX - brokers.len() / BROKERS_PER_TERM);
        let terms = self.terms[skipped..].to_vec();
        MetadataHistory { version: self.version, restorations: self.restorations, terms, brokers }
    }

    /// Returns the version at which `known` leaves the history of this image; `None` if `known` is a part of it.
    pub fn fork(&self, known: &MetadataHistory) -> Option<MetadataVersion> {
        let oldest = self.terms.first().map_or(self.version, |term| term.after);
        let is_older_than_kept = self.terms.len() >= TERMS_MAX && known.version <= oldest;
        let common = match (known.terms.iter().rev().find(|term| self.terms.contains(term)), known.terms.first()) {
            // Both histories have this term. They part where the first of them begins another term, or ends.
            (Some(shared), _) => {
                let end = |version, terms: &[MetadataTerm]| {
                    terms.iter().find(|next| next.after > shared.after).map_or(version, |next| next.after)
                };
                end(self.version, &self.terms).min(end(known.version, &known.terms))
            }
            (None, Some(first)) if !is_older_than_kept => first.after.min(oldest),
            // Records from before `oldest` belong to terms that are not known any more. Only the versions can be
            // compared.
            (None, _) => known.version.min(oldest),
        };
        (common < known.version).then_some(common)
    }

    /// Returns the id of the term that this image's version belongs to; 0 if no term is known.
    pub fn term(&self) -> u64 {
        self.terms.last().map_or(0, |term| term.id)
    }

    /// Returns whether `version` of the term `id` is certainly not a part of this history. Returns false if the terms
    /// of that time are not known any more.
    pub fn lacks(&self, version: MetadataVersion, id: u64) -> bool {
        let term = self.terms.iter().rev().find(|term| term.after < version);
        id != 0 && (version > self.version || term.is_some_and(|term| term.id != id))
    }

    /// Notes that a term begins with the next version.
    pub(crate) fn begin_term(&mut self, id: u64) {
        if self.terms.len() >= TERMS_MAX {
            self.terms.remove(0);
        }
        self.terms.push(MetadataTerm { after: self.version, id });
    }
}
